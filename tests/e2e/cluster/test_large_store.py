"""A store of 8,000 jobs survives a snapshot, a restart and the transfer to a new member.

What it costs in time is measured by `bench/large_store.py`.
"""

from pathlib import Path

import pytest
import trio

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.node import Node
from tests.support.calls import count_up, read_counter
from tests.support.local_cluster import LocalCluster, local_cluster

pytestmark = pytest.mark.trio

JOBS = 8_000
BULK = 250
LONG_SECONDS = 120.0


async def fill(node: Node) -> None:
    for first in range(0, JOBS, BULK):
        numbered = range(first, first + BULK)
        await node.submit(EnqueueJobs(tuple(NewJob("send", b"%200d" % number) for number in numbered)))


async def take_snapshot(node: Node) -> None:
    node.replica.request_snapshot()
    node.driver.wake()
    await wait_until(lambda: node.replica.saving is None, "the snapshot is on disk", LONG_SECONDS)


async def wait_equal(cluster: LocalCluster) -> None:
    def agree() -> bool:
        return len({node.replica.store_index for node in cluster.nodes}) == 1

    await wait_until(agree, "all members have applied the same", LONG_SECONDS)
    await cluster.wait_equal()


@pytest.mark.slow
async def test_large_store_survives_snapshot_restart_and_transfer(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, start=False, keep_entries=5) as cluster:
        await cluster.start(1, 2)
        await cluster.elect(1)
        await fill(cluster[1])
        jobs = dict(cluster[1].replica.store.jobs)
        assert len(jobs) == JOBS
        async with trio.open_nursery() as nursery:
            for node in cluster.nodes:
                nursery.start_soon(take_snapshot, node)
            for _ in range(20):  # the store changes while it is copied
                await count_up(cluster[2])
        await cluster.restart(2)
        await cluster.wait_leader()
        await wait_equal(cluster)
        await cluster.start(3)
        for _ in range(20):
            await count_up(cluster[1])
        await wait_until(lambda: cluster[3].replica.store.jobs, "the snapshot is installed", LONG_SECONDS)
        assert cluster[3].replica.raft.first_index > 2, "it did not come out of the log"
        await wait_equal(cluster)
        assert dict(cluster[3].replica.store.jobs) == jobs
        await cluster.restart(1, 3)
        await cluster.wait_leader()
        await wait_equal(cluster)
        assert await read_counter(cluster[3], consistency="linearizable") == 40
        assert dict(cluster[1].replica.store.jobs) == jobs


@pytest.fixture
def small_limits(monkeypatch):
    """Take a snapshot every 64 KiB of log, and keep 16 KiB of log in memory."""
    monkeypatch.setattr("quorker_transport.member.config.SNAPSHOT_BYTES", 64 << 10)
    monkeypatch.setattr("quorker_transport.member.start.KEEP_BYTES", 16 << 10)
    return {"snapshot_after_bytes": 64 << 10}


async def store_jobs(node: Node, entries: int) -> None:
    for _ in range(entries):
        await node.submit(EnqueueJobs((NewJob("send", bytes(2000)),) * 10))


def count_snapshots(node: Node) -> int:
    return sum(node.snapshots.save_seconds.counts)


@pytest.mark.slow
async def test_snapshots_become_rarer_as_the_store_grows(tmp_path, small_limits):
    async with local_cluster(tmp_path, 1, **small_limits) as cluster:
        await store_jobs(cluster[1], 200)
        await wait_until(lambda: cluster[1].replica.saving is None, "the snapshot is on disk")
        assert 3 <= count_snapshots(cluster[1]) <= 7, "not one for each 64 KiB of 4 MB"
        raft = cluster[1].replica.raft
        assert raft.last_index - raft.first_index < 10
        assert raft.last_index - raft.snapshot.index > 10
        await cluster.restart(1)
        assert len(cluster[1].replica.store.jobs) == 2000, "it saved a snapshot when it stopped"


@pytest.mark.slow
async def test_slowly_growing_log_gets_a_snapshot_after_a_time_limit(tmp_path, small_limits, monkeypatch):
    async with local_cluster(tmp_path, 1, **small_limits) as cluster:
        await store_jobs(cluster[1], 50)
        await wait_until(lambda: cluster[1].replica.saving is None, "the snapshot is on disk")
        await take_snapshot(cluster[1])
        await store_jobs(cluster[1], 5)
        raft = cluster[1].replica.raft
        last = raft.last_index
        assert raft.snapshot.index <= last - 5
        monkeypatch.setattr("quorker_transport.directory.snapshots.SPACED_MS_MAX", 100)
        await wait_until(lambda: raft.snapshot.index >= last, "a snapshot has those jobs")


@pytest.mark.slow
async def test_new_member_catches_up_between_two_distant_snapshots(tmp_path, small_limits):
    async with local_cluster(tmp_path, start=False, **small_limits) as cluster:
        await cluster.start(1, 2)
        leader = await cluster.elect(1)
        await store_jobs(leader, 10)
        await take_snapshot(leader)
        await cluster.wait_compacted()
        leader.replica.space_snapshots(1 << 30)
        await store_jobs(leader, 100)
        assert leader.replica.raft.first_index > leader.replica.raft.snapshot.index + 1
        await cluster.start(3)
        await wait_equal(cluster)
        assert len(cluster[3].replica.store.jobs) == 1100
