"""Members, clients and workers tell a cluster from another one of the same name."""

import shutil
from dataclasses import replace

import pytest
import trio

from quorker import App
from quorker.admin import declared_schedules
from quorker_core.errors import ConfigurationError, IdentityMismatch
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member import empty_directory
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from tests.support.calls import enqueue, ignore_cancel, receive
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


async def replace_members(cluster, *numbers, **changes):
    await cluster.stop(*numbers)
    for number in numbers:
        shutil.rmtree(cluster.configs[number].data_dir)
        cluster.configs[number] = replace(cluster.configs[number], **changes)
    await cluster.start(*numbers)


async def identity_of(cluster):
    def shown():
        return {node.links._party.cluster_identity for node in cluster.nodes}

    await wait_until(lambda: len(shown()) == 1 and all(shown()), "all members show one identity")
    return cluster.nodes[0].status_now().cluster_identity


async def grow(cluster, size):
    """Found the cluster with member 1 alone, and add the others."""
    addresses = cluster.configs[1].members
    for number in range(1, size + 1):
        join = [addresses[1]] if number > 1 else []
        cluster.configs[number] = replace(cluster.configs[number], members={}, join=join)
        await cluster.start(number)
        if join:
            await cluster[1].membership.change(MemberChange(Action.ADD, number, addresses[number]), 60)
        await wait_until(lambda n=number: n in cluster[1].status_now().members, f"node {number} votes")
    await cluster.wait_equal()


async def test_identity_outlasts_a_restart_and_is_shown_from_the_first_handshake(tmp_path):
    async with local_cluster(tmp_path) as cluster:
        identity = await identity_of(cluster)
        await enqueue(cluster[1])
        await cluster.stop(1, 2, 3)
        await cluster.start(2)
        assert cluster[2].links._party.cluster_identity == identity
        await cluster.start(1, 3)
        await cluster.wait_leader()
        assert await identity_of(cluster) == identity


async def test_client_of_a_replaced_cluster_says_so_and_gets_larger_ids_and_tokens(tmp_path, caplog):
    async with (
        local_cluster(tmp_path, 1) as cluster,
        open_client([cluster[1].address]) as client,
        client.worker(["default"], 5, ignore_cancel) as worker,
    ):
        (first,) = await enqueue(client)
        (old,), before, session = await receive(worker, 1), client.cluster_identity, client.session_id
        assert client.seen_index <= cluster[1].replica.store_index
        await replace_members(cluster, 1)
        await wait_until(lambda: client.session_id not in (0, session), "the client has a new session")
        (second,) = await enqueue(client)
        (new,) = await receive(worker, 1)
        assert (second > first, new.token > old.token) == (True, True)
        assert (await client.query("state", {"job_id": first})).value is None
        assert f"identity {await identity_of(cluster)}, but was connected to {before} before" in caplog.text


async def test_replaced_cluster_gets_the_schedules_and_task_descriptions_again(tmp_path, monkeypatch):
    monkeypatch.setattr(declared_schedules, "CHECK_SECONDS", 0.05)
    app = App("shop")

    @app.recurring("0 3 * * *", id="report")
    async def report(): ...

    def is_declared():
        store = cluster[1].replica.store
        return "report" in store.recurring and bool(store.collections.hashes.entries("quorker:tasks"))

    async with (
        local_cluster(tmp_path, 1) as cluster,
        open_client([cluster[1].address]) as client,
        declared_schedules.declaring(app, client),
    ):
        for supports in (7, 6, 6, 7):  # A cluster of level 6 has no identity.
            await wait_until(is_declared, "the app has declared everything")
            await replace_members(cluster, 1, supports=supports)
        await wait_until(is_declared, "the app has declared everything")


async def test_first_member_of_a_grown_cluster_rejoins_when_the_others_dial_it(tmp_path):
    async with local_cluster(tmp_path, start=False) as cluster:
        await grow(cluster, 3)
        jobs, identity = await enqueue(cluster[1]), await identity_of(cluster)
        await replace_members(cluster, 1, rejoin_if_empty=True)
        await wait_until(lambda: not cluster[1].status_now().rejoining, "node 1 votes again")
        await cluster.wait_equal()
        assert await identity_of(cluster) == identity
        assert set(jobs) <= set(cluster[1].replica.store.jobs)


async def test_option_says_what_it_cannot_do_while_the_cluster_grows(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(empty_directory, "ALONE_SECONDS", 0.1)
    async with local_cluster(tmp_path, start=False, rejoin_if_empty=True) as cluster:
        await grow(cluster, 3)
        await wait_until(lambda: "does not fully protect node 1" in caplog.text, "node 1 warns")
        assert "cannot bring back the data of node 1" in caplog.text
        assert "does not fully protect node 2" not in caplog.text


async def test_first_of_two_members_refuses_to_start_on_an_empty_directory(tmp_path):
    async with local_cluster(tmp_path, start=False) as cluster:
        await grow(cluster, 2)
        await cluster.stop(1)
        config = replace(cluster.configs[1], data_dir=tmp_path / "empty", rejoin_if_empty=True)
        with pytest.raises(ConfigurationError, match="rejoin with 2 members"):
            async with open_node(config):
                pass


async def test_member_of_the_former_cluster_is_refused_and_stops(tmp_path):
    async with local_cluster(tmp_path) as cluster:
        before = await identity_of(cluster)
        await enqueue(cluster[3])
        await cluster.stop(1, 2, 3)
        shutil.copytree(tmp_path / "n3", tmp_path / "former")
        await replace_members(cluster, 1, 2, 3)
        after = await identity_of(cluster)
        await cluster.stop(3)
        cluster.configs[3] = replace(cluster.configs[3], data_dir=tmp_path / "former")
        with pytest.raises(IdentityMismatch, match=f"two clusters have this name: .*{before}.*{after}"):
            async with open_node(cluster.configs[3]):
                await trio.sleep_forever()
        assert await enqueue(cluster[1])


@pytest.mark.parametrize(
    ("options", "asks"),
    [
        ({"listen": "192.0.2.1:7701"}, True),
        ({"listen": "a.example.org:7701"}, True),
        ({"listen": "0.0.0.0:7701"}, True),
        ({"listen": "192.0.2.1:7701", "rejoin_if_empty": False}, False),
        ({"listen": "192.0.2.1:7701", "join": ("192.0.2.2:7701",)}, False),
        ({"listen": "127.0.0.1:7701"}, False),
    ],
)
async def test_first_member_that_other_machines_can_reach_listens_for_them_by_default(
    tmp_path, options, asks
):
    config = NodeConfig(data_dir=tmp_path, **options)
    assert config.asks_if_empty is asks
    assert ("does not fully protect" in empty_directory.rejoin_warning(config, [1, 2, 3])) is asks
    assert empty_directory.rejoin_warning(config, [1]) == ""
