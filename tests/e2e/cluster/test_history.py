"""What members remember of themselves, and the transfer of leadership by an operator."""

from typing import Any

import pytest

from quorker_core.errors import Rejected
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member.node import Node
from tests.support.local_cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]


async def events(node: Node, kind: str) -> list[dict[str, Any]]:
    async with open_client([node.address], observer=True) as client:
        found = (await client.query("member_history", {})).value
    return [event for event in found["events"] if event["kind"] == kind]


async def test_event_history_of_a_new_leader_says_why_the_leadership_changed(cluster: LocalCluster) -> None:
    await cluster.stop(1)
    leader = await cluster.wait_leader(1)
    last = (await events(leader, "leader"))[-1]
    assert (last["node"], last["other"], last["why"]) == (leader.node_id, 1, "handed over")
    await wait_until(lambda: not leader.is_connected(1), "the connection ends")
    assert [event["node"] for event in await events(leader, "lost")] == [1]


async def test_any_member_can_transfer_the_leadership_to_another(cluster: LocalCluster) -> None:
    await cluster[3].change_member(MemberChange(Action.LEAD, 2))
    assert cluster[3].replica.raft.leader == 2
    assert cluster[2].is_leader
    (stepped_down,) = [event["why"] for event in await events(cluster[1], "role") if event["why"]]
    assert stepped_down == "an operator made member 2 the leader"
    await cluster[2].change_member(MemberChange(Action.LEAD, 2))  # it leads already
    assert cluster[2].is_leader


async def test_leadership_cannot_be_transferred_to_an_unknown_or_unreachable_member(
    cluster: LocalCluster,
) -> None:
    with pytest.raises(Rejected, match="node 9 is not among the members"):
        await cluster[1].change_member(MemberChange(Action.LEAD, 9))
    await cluster.stop(3)
    await wait_until(lambda: not cluster[1].is_connected(3), "the connection ends")
    with pytest.raises(Rejected, match="the leader cannot reach node 3"):
        await cluster[2].change_member(MemberChange(Action.LEAD, 3))
    assert cluster[1].is_leader


async def test_time_without_a_leader_is_counted_from_the_last_known_leader(cluster: LocalCluster) -> None:
    """This also holds at a member that led before, and has heard from no leader since."""
    await cluster[1].change_member(MemberChange(Action.LEAD, 2))
    began = (await events(cluster[1], "start"))[0]["at_wt"]
    await cluster[2].change_member(MemberChange(Action.LEAD, 1))
    last = (await events(cluster[1], "leader"))[-1]
    assert (last["node"], last["other"]) == (1, 2)
    assert last["at_wt"] - last["lasted_ms"] > began
