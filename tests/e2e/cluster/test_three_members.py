"""Three members in one event loop, with real sockets and disks."""

from importlib.metadata import version

import pytest

from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from tests.support.calls import count_up, enqueue, read_counter
from tests.support.local_cluster import LocalCluster

pytestmark = pytest.mark.trio


async def test_write_through_any_member_is_visible_on_all(cluster: LocalCluster) -> None:
    ids = [(await enqueue(node))[0] for node in cluster.nodes]
    await cluster.wait_equal()
    for node in cluster.nodes:
        for job_id in ids:
            assert (await node.query("job", {"job_id": job_id})).value["state"] == "Enqueued"


@pytest.mark.slow
async def test_follower_sees_its_own_writes_at_once(cluster: LocalCluster) -> None:
    for round_number in range(1, 11):
        for node in cluster.nodes[1:]:
            await count_up(node, f"of node {node.node_id}")
            assert await read_counter(node, f"of node {node.node_id}") == round_number


async def test_linearizable_read_sees_every_acknowledged_write(cluster: LocalCluster) -> None:
    for round_number in range(1, 11):
        writer = cluster.nodes[round_number % 3]
        await count_up(writer)
        for reader in cluster.nodes:
            assert await read_counter(reader, consistency="linearizable") == round_number


async def test_status_names_roles_leader_and_members(cluster: LocalCluster) -> None:
    await enqueue(cluster[2])
    index = await cluster.wait_equal()
    leader, follower = await cluster[1].status(), await cluster[2].status()
    assert (leader.node_id, leader.role, leader.leader) == (1, "leader", 1)
    assert (follower.node_id, follower.role, follower.leader) == (2, "follower", 1)
    for status in (leader, follower):
        assert (status.cluster_id, status.members, status.faulted) == ("default", (1, 2, 3), "")
        assert (status.applied_index, status.commit_index, status.last_index) == (index, index, index)
        assert (status.term, status.lag) == (cluster[1].replica.raft.term, 0)
        assert (status.version, status.learners) == (version("quorker"), ())
    assert (leader.followers, follower.followers) == (((2, 0), (3, 0)), ())
    assert leader.leader_contact_age_ms is None
    assert follower.leader_contact_age_ms is not None


async def test_leader_reports_the_lag_of_each_member(
    cluster: LocalCluster,
) -> None:
    await cluster.wait_equal()
    await cluster.stop(3)
    held = cluster[1].replica.raft.progress[3].match_index
    for _ in range(5):
        await count_up(cluster[1])
    async with open_client([cluster[1].address]) as client:
        status = await client.status()
    lacks = dict(status.followers)
    assert lacks[3] == status.last_index - held
    assert lacks[3] >= 5
    await cluster.stop(1)
    await wait_until(lambda: cluster[2].replica.raft.leader == 0, "node 2 has noticed")
    alone = await cluster[2].status()
    assert (alone.lag, alone.leader_contact_age_ms, alone.followers) == (None, None, ())


@pytest.mark.parametrize("number", [1, 2], ids=["the leader", "a follower"])
async def test_local_read_reports_how_stale_it_may_be(cluster: LocalCluster, number: int) -> None:
    """Without a majority the age grows, even at a leader that has not noticed the loss."""
    node = cluster[number]
    await node.query("clock", {}, consistency="linearizable")
    assert (await node.query("clock", {})).age_ms >= 0
    await cluster.stop(*(other for other in (1, 2, 3) if other != number))
    await wait_until(lambda: node.query_now("clock", {}).age_ms > 500, "its age grows")
