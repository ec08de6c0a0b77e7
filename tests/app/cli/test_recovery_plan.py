"""The plan of `quorker doctor`. test_member_advice.py carries its steps out on real members."""

import json
import shutil
from dataclasses import replace

import pytest
import trio

from quorker.cli import main
from quorker.cli.check_results import print_results
from quorker.cli.doctor import _plan_rows
from quorker.cli.recovery_plan import CHECK_AGAIN, MemberState, make_plan
from quorker.members.loopback_addresses import free_addresses
from quorker_core.raft import rejoin
from quorker_core.wire.handshake import Reason, Refusal
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.connection import Status
from quorker_transport.network.handshake import ConnectionRefused
from tests.support.local_cluster import local_cluster
from tests.support.manual import assert_excerpt, outputs_of

LEADERLESS = Status(1, "shop", "follower", 7, 0, (1, 2, 3), 50, 50, 60, None, None, "", last_term=5)


def up(node, **changes):
    return MemberState(node, f"m{node}:7701", replace(LEADERLESS, node_id=node, **changes))


def down(node, **changes):
    return MemberState(node, f"m{node}:7701", **changes)


def plan_of(*members):
    return make_plan([each.node for each in members], members)


def test_cluster_with_a_leader_needs_no_plan():
    assert plan_of(up(1, leader=1), up(2, leader=1), down(3)) is None


@pytest.mark.parametrize(
    ("first", "second", "newest"),
    [
        ({"last_index": 90}, {"last_term": 6}, 2),
        ({"last_index": 90}, {}, 1),
        ({"last_index": 0, "last_term": 0, "rejoining": "promises"}, {}, 2),
    ],
    ids=["later term", "longer log", "empty"],
)
def test_backup_is_taken_from_the_member_with_the_newest_log(first, second, newest):
    plan = plan_of(up(1, **first), up(2, **second), down(3), down(4), down(5))
    (backup,) = (step for step in plan.steps if "--stale" in step)
    assert f"--address m{newest}:7701`" in backup
    assert plan.steps[-2].count(f"NEW_DIRECTORY --id {newest}`") == 2
    assert ["the newest" in fact for fact in plan.facts[1:3]] == [newest == 1, newest == 2]


def test_plan_names_the_full_disks_that_prevent_an_election():
    plan = plan_of(up(1, is_log_blocked=True), up(2), up(3, leader=1, is_log_blocked=True, lacks_inodes=True))
    assert plan.facts[-1] == "Waiting alone will not help."
    assert plan.steps == (
        "Member 1 cannot vote, because its disk is full: free space on that disk.",
        "Member 3 cannot vote, because its disk is full: remove other files from that disk.",
    )


def test_steps_that_can_be_undone_come_before_the_restore():
    plan = plan_of(up(1), down(2), down(3, is_waiting=True))
    assert plan.facts[0] == "There is no leader, because only 1 of 3 members can vote (1), and 2 are needed."
    assert plan.facts[-1] == "Waiting alone will not help."
    beginnings = ["Start member 2 ", "If the data of member 3 ", "Stop here if 2 ", "Save the newest log "]
    assert all(map(str.startswith, plan.steps, beginnings, strict=False))


def test_members_that_have_given_up_their_votes_leave_only_the_restore():
    plan = plan_of(up(1, rejoining="promises"), up(2, rejoining="promises"), up(3, last_index=61))
    assert plan.steps[0].endswith("--stale --address m3:7701`.")


def test_plan_asks_for_a_backup_file_if_no_member_that_answers_has_data():
    plan = plan_of(up(1, last_index=0, rejoining="promises"), down(2), down(3))
    assert "--stale" not in str(plan)
    assert "Find your newest backup" in plan.steps[2]


@pytest.mark.parametrize(
    ("members", "step"),
    [
        ((up(1), up(2), down(3)), "Stop no member. Wait"),
        ((up(1, unreachable=((2, "no route"),)), up(2), down(3)), "Repair the network from member 1 to member 2."),
        ((up(1, leader=1), up(2, leader=1), up(3, unreachable=((1, "no route"),))), "Repair the network between"),
        ((up(1, leader=1), up(2, leader=1), up(3, leader=1, rejoining="promises")), "Stop no member. Wait"),
        ((up(1, leader=1), up(2, leader=1, rejoining="promises", unreachable=((3, "refused"),)), down(3)), "Start member 3,"),
    ],
)  # fmt: skip
def test_no_restore_is_advised_while_a_majority_can_vote(members, step):
    plan = plan_of(*members)
    assert [each[: len(step)] for each in plan.steps] == [step]
    assert (plan.facts[-1] == "Waiting should help.") == ("Wait" in step)


def dialling(node, host, missed=(), **changes):
    """Return a member that dials member N at the address `host`N, and cannot reach `missed`."""
    addresses = tuple((each, f"{host}{each}:7701") for each in (1, 2, 3))
    return up(node, addresses=addresses, unreachable=tuple((each, "refused") for each in missed), **changes)


def test_members_that_answer_where_they_are_dialled_have_not_moved():
    members = [
        replace(dialling(node, "old", {1, 2} - {node}), aliases=(f"old{node}:7701",)) for node in (1, 2)
    ]
    assert plan_of(*members, down(3)).steps[0].startswith("Repair the network")


@pytest.mark.parametrize("address", ["127.0.0.1:7701", "unix:/data"])
def test_address_that_only_this_machine_reaches_is_not_proposed_for_a_move(address):
    plan = plan_of(replace(dialling(1, "old", (2, 3)), address=address), dialling(2, "old", (1, 3)), down(3))
    assert "`--moved 1=HOST:PORT,2=m2:7701,3=HOST:PORT`" in plan.steps[1]
    assert "quorker restore" not in str(plan)


def test_address_of_a_forgotten_moved_option_is_not_stored():
    stale = dialling(1, "old", (2, 3), moved=(1, 2, 3))
    plan = plan_of(stale, dialling(2, "m", leader=2), dialling(3, "m", leader=2))
    assert plan.steps == ("Restart member 1 with `--moved 1=m1:7701,2=m2:7701,3=m3:7701`.", CHECK_AGAIN)


def test_wrong_address_in_moved_is_corrected_and_the_others_are_kept():
    typed = ((1, "m1:7701"), (2, "m2:7701"), (3, "typo:7701"))
    plan = plan_of(*(up(node, leader=1, addresses=typed, moved=(1, 2, 3)) for node in (1, 2, 3)))
    assert plan.steps[0] == "Restart member 1 with `--moved 1=m1:7701,2=m2:7701,3=m3:7701`."
    assert "typo" not in str(plan.steps)


def test_moved_stays_until_the_address_of_a_missing_member_is_stored():
    plan = plan_of(*(dialling(node, "m", (3,), leader=1, moved=(1, 2, 3)) for node in (1, 2)), down(3))
    start, *updates, last = plan.steps
    assert start.startswith("Start member 3 at m3:7701")
    assert "certificate" in start
    assert [step.split()[4] for step in updates] == ["1=m1:7701", "2=m2:7701"]
    assert last == CHECK_AGAIN


@pytest.mark.parametrize("leader", [0, 1])
def test_refused_certificate_is_not_blamed_on_the_network(leader):
    why = str(ConnectionRefused(Refusal(Reason.WRONG_CERTIFICATE, "the certificate names quorker-node-2")))
    (step,) = plan_of(up(1, leader=leader, unreachable=((3, why),)), up(3)).steps
    assert step.startswith("Give member 1 a TLS certificate")


async def run(capsys, *words):
    code = await trio.to_thread.run_sync(main, words)
    return code, capsys.readouterr().out


@pytest.mark.trio
@pytest.mark.slow
async def test_doctor_asks_every_given_address(tmp_path, capsys):
    async with (
        local_cluster(tmp_path / "a", 1) as shop,
        local_cluster(tmp_path / "b", 1, cluster="blog") as blog,
    ):
        given = [shop[1].address, blog[1].address, *free_addresses(1)]
        code, out = await run(capsys, "doctor", *(f"--address={each}" for each in given), "-o", "json")
    other, silent = (each for each in json.loads(out) if each["check"] == "members")
    assert (code, other["found"]) == (1, f"{given[1]} belongs to cluster 'blog', not to 'default'")
    assert (silent["result"], silent["found"].startswith(given[2])) == ("warning", True)


@pytest.mark.trio
@pytest.mark.slow
async def test_member_without_data_names_the_members_that_it_misses(tmp_path, capsys, monkeypatch):
    async with local_cluster(tmp_path) as cluster:
        await cluster.elect(1)
        await cluster.stop(3)
        shutil.rmtree(cluster.configs[3].data_dir)
        cluster.configs[3] = replace(cluster.configs[3], rejoin=True)
        with monkeypatch.context() as slow:
            slow.setattr("quorker_transport.network.peers.PeerLinks.send", lambda *_: None)
            slow.setattr(rejoin, "_is_complete", lambda *_: False)
            await cluster.start(3)
            await cluster.stop(2)
            await wait_until(lambda: not cluster[1].is_leader and cluster[3].is_connected(1), "1 steps down")
            _, status = await run(capsys, "status", "--address", cluster[3].address)
            _, doctor = await run(capsys, "doctor", "--address", cluster[3].address)
        assert "1, 2, 3: 3 vote" in status
        assert f"1 of 3 members cannot be reached: 2 at {cluster[2].address}" in status
        assert f"--address {cluster[3].address}" in status
        assert "has no data. It rejoins, and has no vote. It waits for a leader and member 2." in doctor
        assert "\n  step 1: Start member 2 on the same data" in doctor
        assert f"--stale --address {cluster[1].address}`" in doctor


def test_runbook_shows_a_real_plan(capsys):
    plan = plan_of(up(1, last_index=5_120), down(2), down(3, is_waiting=True))
    print_results("table", [*_plan_rows(plan)])
    assert_excerpt(outputs_of("runbook.md")[0], capsys.readouterr().out)
