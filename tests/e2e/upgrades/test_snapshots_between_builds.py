"""A member loads the snapshot of a leader that runs the previous release, and the reverse."""

import json
import subprocess
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker_core.member.snapshot_plan import SNAPSHOTS_HELD_BACK
from quorker_transport.client.client import open_client
from tests.e2e.upgrades.releases import PREVIOUS, python_of
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

MEMBER = Path(__file__).with_name("member.py")
SETTINGS = {"snapshot_after_entries": 8, "keep_entries": 2, "insecure_no_auth": True}
PASSED = ("node_id", "listen", "cluster", "profile", "reserve_bytes", "segment_bytes", *SETTINGS)


@asynccontextmanager
async def members_of(release, *configs):
    async with trio.open_nursery() as nursery:
        processes = []
        for config in configs:
            settings = {name: getattr(config, name) for name in PASSED}
            settings |= {"members": dict(config.members), "data_dir": str(config.data_dir)}
            command = [python_of(release), MEMBER, json.dumps(settings)]
            run = partial(trio.run_process, command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            processes.append(await nursery.start(run))
            assert await processes[-1].stdout.receive_some()  # the member prints a line once it listens
        yield
        for process in processes:
            await process.stdin.aclose()


async def fill(connection, *configs):
    """Write until snapshots have replaced the logs of these members, including what a leader keeps
    for a slow follower."""
    last = (await connection.status()).last_index
    made = {config.data_dir: set() for config in configs}
    while min(len(each) for each in made.values()) <= SNAPSHOTS_HELD_BACK:
        await enqueue(connection, args=bytes(10_000))
        for data_dir, indexes in made.items():
            found = (int(path.name[:20]) for path in data_dir.glob("snap/*.snap"))
            indexes.update(index for index in found if index > last)


@pytest.mark.parametrize(("sender", "receiver"), [(PREVIOUS, None), (None, PREVIOUS)])
async def test_member_catches_up_from_a_snapshot_of_the_other_version(tmp_path, sender, receiver):
    async with local_cluster(tmp_path, start=False, **SETTINGS) as cluster:
        first, second, third = cluster.configs.values()
        # This version would begin the cluster at a level that the previous one cannot join.
        async with members_of(PREVIOUS, first, second), open_client([first.listen]) as client:
            await enqueue(client)
        async with members_of(sender, first, second), open_client([first.listen]) as client:
            await fill(client, first, second)
            expected = (await client.query("statistics", {}, consistency="linearizable")).value
            async with members_of(receiver, third), open_client([third.listen]) as late:
                found = (await late.query("statistics", {}, consistency="linearizable")).value
                assert found["enqueued"] == expected["enqueued"] > 0
                assert (await late.status()).contradiction == ""
        await cluster.start()
        await cluster.wait_equal()
