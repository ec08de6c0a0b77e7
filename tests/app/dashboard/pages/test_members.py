"""The page about the members."""

from dataclasses import replace

import pytest

from quorker.dashboard.pages.quorum import survives
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_transport.connection import Status
from tests.support.local_cluster import local_cluster

OWN = {"Sec-Fetch-Site": "same-origin"}


@pytest.mark.slow
@pytest.mark.trio
async def test_members_page_says_who_led_and_why_it_changed(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, other) = await cluster.wait_followers()
        async with open_dashboard_of(asked.address, other.address) as browser:
            shown = see((await browser.get("/cluster")).text).text
            assert "Survives one more loss" in shown
            assert "The leader has not changed." in shown
            assert f"as member {leader.node_id} sees it" in shown
            await cluster.stop(leader.node_id)
            after = await cluster.wait_leader(leader.node_id)

            async def is_shown() -> bool | None:
                told = see((await browser.get("/cluster")).text).text
                change = f"{leader.node_id} → {after.node_id}"
                why = f"Member {leader.node_id} handed over"
                return (change in told and why in told and "Not reachable" in told) or None

            await poll(is_shown, "the page tells the change")


def test_status_text_distinguishes_no_leader_from_no_majority():
    leaderless = Status(1, "shop", "follower", 5, 0, (1, 2, 3), 9, 9, 9, None, None, "", connected=(2,))
    assert survives(leaderless) == "No leader: nothing is accepted"
    assert survives(replace(leaderless, connected=())) == "No majority: nothing is accepted"


@pytest.mark.trio
async def test_members_page_describes_a_cluster_of_one_member(open_dashboard, see):
    async with open_dashboard() as browser:
        shown = see((await browser.get("/cluster")).text).text
        for text in ("Survives no loss", "member 1", "Leader", "reference", "No snapshots since"):
            assert text in shown


@pytest.mark.slow
@pytest.mark.trio
async def test_leadership_is_transferred_and_a_member_removed(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, other) = await cluster.wait_followers()
        async with open_dashboard_of(asked.address, leader.address) as browser:
            asks = see((await browser.get(f"/cluster/remove?member={other.node_id}")).text).text
            assert "Now2 of 31 loss" in asks.replace(" Now", "Now")
            assert "After2 of 2no loss" in asks.replace(" After", "After")
            assert "Any loss would stop the cluster." in asks
            for path, node, told in (
                ("/cluster/lead", other.node_id, f"Member {other.node_id} was made the leader."),
                ("/cluster/remove", leader.node_id, f"Member {leader.node_id} was removed."),
            ):
                answer = await browser.post(path, data={"member": str(node)}, headers=OWN)
                assert answer.status_code == 303, answer.text
                shown = see((await browser.get(answer.headers["location"])).text).text
                assert told in shown
            assert asked.replica.raft.leader == other.node_id
            assert asked.replica.raft.conf_state.voters == tuple(sorted((asked.node_id, other.node_id)))
            audit = see((await browser.get("/audit")).text).text
            assert f"browser at 127.0.0.1Remove member {leader.node_id}" in audit
        await cluster.wait_failed(leader.node_id)


@pytest.mark.slow
@pytest.mark.trio
async def test_membership_change_that_loses_the_quorum_is_refused(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, other) = await cluster.wait_followers()
        await cluster.stop(other.node_id)
        await wait_until(lambda: not leader.is_connected(other.node_id), "the connection ends")
        async with open_dashboard_of(asked.address) as browser:
            path, fields = "/cluster/remove", {"member": str(asked.node_id)}
            asks = see((await browser.get(path, params=fields)).text)
            assert "The other members could not reach a majority." in asks.text
            assert "button" not in [tag for tag, attrs in asks.tags if attrs.get("class") == "bad"]
            answer = await browser.post(path, data=fields, headers=OWN)
            assert (answer.status_code, "no majority is left" in see(answer.text).text) == (409, True)
            for wrong, text in (("4x", "is no id of a member"), ("0", "outside 1.."), ("9", "no member 9")):
                answer = await browser.get(path, params={"member": wrong})
                assert (answer.status_code, text in see(answer.text).text) == (400, True)
