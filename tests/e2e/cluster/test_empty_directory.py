"""With `rejoin_if_empty`, a member returns from a lost disk, and begins no second cluster."""

import shutil
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from quorker_core.errors import ConfigurationError
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_core.raft import election
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


async def lose_disks(cluster, *numbers, **changes):
    await cluster.stop(*numbers)
    for number in numbers:
        shutil.rmtree(cluster.configs[number].data_dir)
        cluster.configs[number] = replace(cluster.configs[number], **{"rejoin_if_empty": True, **changes})


async def wait_logged(caplog, text):
    await wait_until(lambda: text in caplog.text, f"the log says {text!r}")


@pytest.mark.parametrize("given", ["members", "another address", "its own address", "join and rejoin"])
async def test_member_that_lost_its_data_rejoins_automatically(tmp_path, given):
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        jobs, addresses = await enqueue(cluster[1]), cluster.configs[3].members
        changes = {
            "members": {},
            "another address": {"members": {}, "join": [addresses[2]]},
            "its own address": {"members": {}, "join": [addresses[3]]},
            "join and rejoin": {
                "members": {},
                "join": [addresses[3]],
                "rejoin": True,
                "rejoin_if_empty": False,
            },
        }
        await lose_disks(cluster, 3, **changes[given])
        await cluster.start(3)
        await wait_until(lambda: not cluster[3].status_now().rejoining, "node 3 votes again")
        await cluster.wait_equal()
        cluster.configs[3] = replace(cluster.configs[3], rejoin=False)
        await cluster.stop(1)
        await cluster.restart(3)
        assert not cluster[3].status_now().rejoining
        await cluster.wait_leader()
        jobs += await enqueue(cluster[3])
        assert set(jobs) <= set(cluster[3].replica.store.jobs)


async def test_member_that_founded_the_cluster_alone_rejoins_after_losing_its_data(tmp_path):
    """All members get the same options, as the pods of a StatefulSet do."""
    async with local_cluster(tmp_path, start=False, rejoin_if_empty=True) as cluster:
        addresses = cluster.configs[1].members
        cluster.configs[1] = replace(cluster.configs[1], members={})
        await cluster.start(1)
        jobs = await enqueue(cluster[1])
        for number in addresses:
            cluster.configs[number] = replace(cluster.configs[number], members={}, join=[addresses[1]])
        for number in (2, 3):
            await cluster.start(number)
            await cluster[1].membership.change(MemberChange(Action.ADD, number, addresses[number]), 60)
            await wait_until(lambda n=number: n in cluster[1].status_now().members, f"node {number} votes")
        await cluster.wait_equal()
        await lose_disks(cluster, 1)
        await cluster.start(1)
        await wait_until(lambda: not cluster[1].status_now().rejoining, "node 1 votes again")
        await cluster.wait_equal()
        assert cluster[1].status_now().members == (1, 2, 3)
        assert set(jobs) <= set(cluster[1].replica.store.jobs)


async def test_two_empty_members_wait_for_the_third_and_found_a_cluster_only_if_it_is_empty_too(
    tmp_path, caplog
):
    async with local_cluster(tmp_path) as cluster, trio.open_nursery() as nursery:
        await lose_disks(cluster, 1, 2, 3, rejoin_if_empty=NodeConfig(data_dir=tmp_path).rejoin_if_empty)
        nursery.start_soon(cluster.start, 1, 2)
        for number in (1, 2):
            waits = f"node {number} has no data, and waits to learn whether its cluster exists"
            await wait_logged(
                caplog,
                f"{waits}: no answer from node 3 at {cluster.configs[1].members[3]}. A new cluster begins",
            )
        assert not list(tmp_path.glob("*/IDENT"))
        await cluster.start(3)
        await wait_until(lambda: len(cluster.nodes) == 3, "all have started")
        await cluster.wait_leader()
        assert await enqueue(cluster[1])


async def wait_until_waiting(caplog, *numbers):
    for number in numbers:
        await wait_logged(caplog, f"node {number} waits before it rejoins, because the others must be")


@asynccontextmanager
async def waiting_members(*configs):
    """Run members that must not get past the wait for a majority."""

    async def run(config):
        async with open_node(config):
            pytest.fail(f"node {config.node_id} has started")

    async with trio.open_nursery() as nursery:
        for config in configs:
            nursery.start_soon(run, config)
        yield
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("mistake", ["volumes are not mounted", "--rejoin on intact data"])
async def test_two_members_do_not_give_up_their_votes_and_return_on_their_data(tmp_path, caplog, mistake):
    async with local_cluster(tmp_path, rejoin_if_empty=True) as cluster:
        await cluster.elect(3)
        jobs = await enqueue(cluster[3])
        await wait_until(lambda: not any(node.status_now().rejoining for node in cluster.nodes), "all vote")
        await cluster.stop(1, 2)
        wrong = [
            replace(cluster.configs[number], rejoin=True)
            if "--rejoin" in mistake
            else replace(cluster.configs[number], data_dir=tmp_path / f"mount point {number}")
            for number in (1, 2)
        ]
        async with waiting_members(*wrong):
            await wait_until_waiting(caplog, 1, 2)
        assert "1 of 3 members can vote (3), and 2 are needed" in caplog.text
        assert not list(tmp_path.glob("mount*/IDENT"))
        await cluster.start(1, 2)
        await cluster.wait_leader()
        await cluster.wait_equal()
        assert set(jobs) <= set(cluster[1].replica.store.jobs)


async def test_members_that_wait_to_rejoin_do_not_let_an_empty_member_found_a_cluster(tmp_path, caplog):
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        await cluster.stop(1, 2)
        await lose_disks(cluster, 3)
        async with waiting_members(*(replace(cluster.configs[number], rejoin=True) for number in (1, 2))):
            await wait_until_waiting(caplog, 1, 2)
            async with waiting_members(cluster.configs[3]):
                await wait_logged(caplog, "node 3 has no data, and waits to learn")


async def test_empty_member_rejoins_as_soon_as_the_others_are_a_majority(tmp_path, caplog):
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        jobs = await enqueue(cluster[1])
        await cluster.stop(2)
        await lose_disks(cluster, 3)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.start, 3)
            await wait_until_waiting(caplog, 3)
            await cluster.start(2)
        await wait_until(lambda: not cluster[3].status_now().rejoining, "node 3 votes again")
        assert set(jobs) <= set(cluster[3].replica.store.jobs)


@pytest.fixture
def allow_elections(monkeypatch):
    """No member stands for election until the test calls this fixture."""
    monkeypatch.setattr(election, "_may_stand", lambda raft: False)
    return monkeypatch.undo


async def wait_connected(cluster):
    others = len(cluster.running) - 1
    await wait_until(
        lambda: all(len(node.status_now().connected) == others for node in cluster.nodes), "all are connected"
    )


async def test_member_that_lost_its_data_before_the_first_election_rejoins(tmp_path, allow_elections):
    """The others remember its former directory, and would refuse it as a first member."""
    async with local_cluster(tmp_path) as cluster:
        await wait_connected(cluster)
        await lose_disks(cluster, 3)
        await cluster.start(3)
        assert cluster[3].status_now().rejoining
        allow_elections()
        await wait_until(lambda: not cluster[3].status_now().rejoining, "node 3 votes again")
        assert await enqueue(cluster[3])


async def test_member_that_lost_its_data_early_lets_a_late_first_member_start(
    tmp_path, caplog, allow_elections
):
    async with local_cluster(tmp_path, start=False) as cluster:
        await cluster.start(2, 3)
        await wait_connected(cluster)
        await lose_disks(cluster, 3)
        cluster.configs[1] = replace(cluster.configs[1], rejoin_if_empty=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.start, 3)
            await wait_logged(caplog, "node 3 has no data, and waits to learn")
            await cluster.start(1)
        allow_elections()
        await wait_until(lambda: not cluster[3].status_now().rejoining, "node 3 votes again")
        assert await enqueue(cluster[3])


@pytest.mark.parametrize("has_run", [True, False], ids=["later", "before the first election"])
async def test_second_process_with_the_same_node_id_does_not_replace_the_running_member(
    tmp_path, caplog, allow_elections, has_run
):
    async with local_cluster(tmp_path) as cluster:
        await wait_connected(cluster)
        if has_run:
            allow_elections()
            await cluster.elect(1)
            await cluster.wait_equal()
        changes = {"data_dir": tmp_path / "second", "listen": "127.0.0.1:0", "rejoin_if_empty": True}
        async with waiting_members(replace(cluster.configs[3], **changes)):
            await wait_logged(caplog, "another process runs as node 3")


async def test_node_that_the_cluster_does_not_know_is_told_to_use_join_instead_of_members(tmp_path):
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        members = {**cluster.configs[1].members, 4: "127.0.0.1:1"}
        changes = {"data_dir": tmp_path / "4", "listen": "127.0.0.1:0", "rejoin_if_empty": True}
        with pytest.raises(ConfigurationError, match=r"node 4 is not among its members \[1, 2, 3\]"):
            async with open_node(replace(cluster.configs[1], node_id=4, members=members, **changes)):
                pass
