"""A member loads the snapshot of a leader that runs the other build."""

import json
import subprocess
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker.cli import upgrades
from quorker.cli.members import seen_by_leader
from quorker.cli.options import ClientOptions
from quorker_core.errors import EXIT_REFUSED, Rejected
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.changes import Action, MemberChange
from quorker_core.member.snapshot_plan import SNAPSHOTS_HELD_BACK
from quorker_core.wire.recording import InputKind, read_recording
from quorker_jepsen_like.waiting import wait_until
from quorker_sim.stories.recordings.replay import replay
from quorker_transport.client.client import open_client
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]

MEMBER = Path(__file__).with_name("member.py")
ENTRIES = 8
SETTINGS = {"snapshot_after_entries": ENTRIES, "keep_entries": 2}
TOLD = ("node_id", "listen", "cluster", "profile", "reserve_bytes", "segment_bytes", *SETTINGS)


@pytest.fixture
async def cluster(tmp_path):
    """Return a cluster that has not started yet, whose members will record their inputs."""
    async with local_cluster(tmp_path, start=False, **SETTINGS) as cluster:
        for node, config in cluster.configs.items():
            cluster.configs[node] = replace(config, record=tmp_path / f"{node}.recording")
        yield cluster


@asynccontextmanager
async def released_members(python, *configs):
    """Run members of 0.1.0 during the block."""
    async with trio.open_nursery() as nursery:
        processes = []
        for config in configs:
            settings = {name: getattr(config, name) for name in TOLD} | {"members": dict(config.members)}
            paths = {name: str(getattr(config, name)) for name in ("data_dir", "record")}
            command = [python, MEMBER, json.dumps(settings | paths)]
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


async def has_caught_up(client):
    assert (await client.query("queues", {}, consistency="linearizable")).value
    return (await client.status()).contradiction == ""


async def check(cluster, loads=1):
    """The third member was sent snapshots, and all have the same state."""
    await cluster.stop(*cluster.running)
    recordings = [
        read_recording(path.read_bytes(), path.name)
        for path in cluster.configs[3].record.parent.glob("3.recording*")
    ]
    assert sum(is_loaded(recording) for recording in recordings) == loads
    assert {replay(recording) for recording in recordings} == {None}
    await cluster.start()
    await cluster.wait_equal()


def is_loaded(recording):
    return InputKind.SNAPSHOT_LOADED in {each.kind for each in recording.inputs}


async def test_new_member_joins_and_loads_a_snapshot_of_0_1_0(cluster, released_python, capsys):
    first, second, third = cluster.configs.values()
    founders = {1: first.listen, 2: second.listen}
    first, second = (replace(config, members=founders) for config in (first, second))
    cluster.configs |= {1: first, 2: second, 3: replace(third, members={}, join=(first.listen,))}
    async with released_members(released_python, first, second), open_client([first.listen]) as client:
        await fill(client, first, second)
        await cluster.start(3)
        await client.change_member(MemberChange(Action.ADD, 3, third.listen))
        await wait_until(lambda: 3 in cluster[3].replica.raft.conf_state.voters, "the new member votes")
        assert await has_caught_up(cluster[3])
        await check_shown_upgrade(third.listen, capsys)
    await check(cluster)


async def check_shown_upgrade(address, capsys):
    """The leader runs 0.1.0, which knows no levels."""
    client = ClientOptions(address=(address,))
    leader = (await seen_by_leader(client)).node_id
    await upgrades.status(client=client)
    assert await upgrades.finish(client=client) == EXIT_REFUSED
    shown = capsys.readouterr()
    supported = [f"{'level 3 by' if node == leader else 'unknown of'} {node}" for node in (1, 2, 3)]
    assert shown.out.splitlines() == [
        "level       3",
        f"supported   {', '.join(supported)}",
        f"next level  waits for node {leader}, the leader",
    ]
    assert f"the cluster stays at level 3: waits for node {leader}, the leader" in shown.err


async def test_member_catches_up_from_snapshots_before_and_after_its_upgrade_from_0_1_0(
    cluster, released_python
):
    first, second, third = cluster.configs.values()
    await cluster.start(1, 2)
    await fill(cluster[1], first, second)
    opening = open_client([third.listen], cluster=third.cluster)
    async with released_members(released_python, third), opening as client:
        assert await has_caught_up(client)
        with pytest.raises(Rejected, match="older version"):
            await anext(client.copy_store())

    leader = await cluster.wait_leader()
    assert leader.replica.raise_level(NEWEST)  # as if the third member had supported the level before it left
    leader.driver.wake()
    await fill(cluster[1], first, second)
    await cluster.start(3)
    assert await has_caught_up(cluster[3])
    assert cluster[3].replica.store.level == NEWEST
    await check(cluster, loads=2)
