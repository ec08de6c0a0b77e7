"""A member that keeps falling behind must not fill its disk with the snapshots that it receives."""

from dataclasses import replace

import pytest

from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]


async def test_member_that_only_receives_snapshots_keeps_the_last_two(tmp_path):
    async with local_cluster(tmp_path, snapshot_after_entries=8, keep_entries=2) as cluster:
        await cluster.elect(1)
        config = cluster.configs[3] = replace(cluster.configs[3], snapshot_after_entries=100_000)
        seen = set()
        for _ in range(4):
            await cluster.wait_equal()
            await cluster.stop(3)
            missed = max(node.replica.raft.last_index for node in cluster.nodes) + 1
            while min(node.replica.raft.log.first_index for node in cluster.nodes) <= missed:
                await enqueue(cluster[1])
            await cluster.start(3)
            await cluster.wait_equal()
            await cluster.wait_compacted()
            kept = sorted(config.data_dir.glob("snap/*.snap"))
            assert kept[-1] not in seen
            seen.update(kept)
        assert kept == sorted(seen)[-2:]
        await cluster.restart(3)
        assert cluster[3].replica.raft.rejoining is None
        await cluster.wait_equal()
