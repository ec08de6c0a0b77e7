"""What is said about a deployment comes from its run, and not from the lines of its file."""

import pytest

from quorker_sim import run
from quorker_sim.cluster.cases.lease_situations import Stake
from quorker_sim.stack_engine.operator import Operator
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.conclusion_checks import checked
from tests.sim.deployment.test_runs import JOB, at

pytestmark = pytest.mark.slow

ZONES = {"zones": ["a", "b", "c"]}
LONG_JOBS = at(1, "enqueue", work="15s", every="100ms", times=2)
REPLACE = at(5, "replace-member", member=3)


def last_sentence(result):
    return [line for line in result.tell().splitlines() if " ms  " in line or " s  " in line][-1]


def changes_ms(result):
    return [row["at_ms"] for row in result.table("config") if row["at_ms"]]


# ---------------------------------------------------------------------- the ending


@pytest.mark.parametrize(
    ("lines", "cluster", "cause"),
    [
        ([JOB, at(2, "kill", member=[1, 2])], {}, "because no majority"),
        ([at(1, "stalled-disk", member=[2, 3]), at(2, "remove-member", member=3)], {}, "because no majority"),
        ([at(0, "partition", worker=1), JOB], {}, "no worker is up and connected"),
        (
            [at(0, "partition", member=1, from_=[2, 3]), JOB | {"at": "5s"}],
            {"embedded": True},
            "no worker is up",
        ),
        ([at(0, "slow-link", worker=1, delay="10s"), at(30, "lock")], {}, "with slow links"),
    ],
)
def test_work_that_cannot_go_on_does_not_progress_if_the_run_continues(lines, cluster, cause):
    ending, problems, story = checked(file(*lines, **cluster))
    assert problems == [], story
    assert "cannot go on" in ending
    assert cause in ending


def test_new_member_that_knows_no_voters_is_no_majority():
    ending, problems, story = checked(file(JOB, at(2, "kill", member=[1, 2, 3]), at(3, "add-member")))
    assert problems == [], story
    assert "because no majority" in ending


def test_ending_names_the_members_that_are_up_but_do_not_count():
    lines = at(2, "lost-disk", member=2, for_="1s"), at(2.5, "stalled-disk", member=3)
    ending = last_sentence(run(file(*lines)))
    assert "connected, not counting member 2 (no vote yet) and member 3 (stalled disk)" in ending


def test_leader_steps_down_for_the_majority_of_its_present_voters():
    lines = at(1, "add-member"), at(3, "kill", member=[2, 3])
    assert "Member 1 steps down as the leader, because it hears no majority." in run(file(*lines)).tell()


@pytest.mark.parametrize(
    ("fault", "excuse"),
    [
        (at(0, "full-disk", member=3), "a full disk"),
        (at(0, "slow-disk", member=3, delay="60s"), "a slow disk"),
    ],
)
def test_member_that_does_not_catch_up_is_excused_by_its_own_disk(monkeypatch, fault, excuse):
    monkeypatch.setattr("quorker_sim.deployment.run.SPACE_SCALE", 8_192)  # A few writes fill the log.
    ending, problems, story = checked(file(fault, at(1, "write", every="10ms", times=150), lease="5s"))
    assert problems == [], story
    assert f"cannot go on with {excuse}" in ending
    assert "does not catch up" in ending


def test_one_of_two_members_cannot_rejoin_after_it_loses_its_disk():
    lost = at(3, "lost-disk", member=2) | {"for": "1s"}
    ending, problems, story = checked(file(JOB, at(2, "remove-member", member=3), lost))
    assert problems == [], story
    assert "no majority" in ending
    assert "not counting member 2 (lost data, and too few members to rejoin)" in story


def test_learner_does_not_count_against_the_majority():
    lines = at(2, "kill", member=3), at(4, "add-member"), at(4.001, "partition", member=4)
    result = run(file(*lines, at(6, "enqueue", delay="8s"))).check()
    assert "All work has ended." in last_sentence(result)
    assert len(result.leases()) == 1


@pytest.mark.parametrize(
    "bystander",
    [
        at(0, "slow-link", member=3, delay="2s"),
        at(0, "slow-disk", member=3, delay="2s"),
        at(0, "full-disk", member=3),
    ],
)
def test_fault_of_a_bystander_does_not_excuse_a_stuck_job(monkeypatch, bystander):
    monkeypatch.setattr("quorker_sim.deployment.jobs.ScenarioRunner.queues", ("other",))
    violation = run(file(JOB, bystander, workers=2)).violation
    assert violation.oracle == "liveness"
    assert "a majority is up and connected" in violation.detail


def test_lasting_fault_does_not_excuse_a_stuck_change_of_the_members(monkeypatch):
    monkeypatch.setattr(Operator, "is_busy", True)
    violation = run(file(at(2, "partition", member=3))).violation
    assert violation.oracle == "liveness"
    assert "a change of the members is not made" in violation.detail


# ---------------------------------------------------------------------- the premise of A1


@pytest.mark.parametrize(
    ("line", "cluster"),
    [
        (
            at(3, "partition", zone="a", from_="b", for_="20s"),
            {"zones": ["a", "a", "b"], "worker_zones": ["a", "b"]},
        ),
        (at(3, "partition", zone="a", from_="b", for_="20s"), ZONES),
        (at(2, "partition", target="members", for_="20s"), {}),
        (at(2, "partition", member=[1, 2], for_="20s"), {}),
        (at(2, "partition", member=1, from_=[2], for_="20s"), {"embedded": True}),
        (at(2.6, "mute", target="leader"), {"round_trip": "450ms"}),
    ],
)
def test_more_than_one_failure_or_a_slow_network_may_cost_a_lease(line, cluster):
    assert Stake.A1.value not in run(file(LONG_JOBS, line, workers=2, **cluster)).check().sometimes


def test_slow_network_without_a_fault_breaks_no_guarantee():
    assert run(file(LONG_JOBS, members=1, round_trip="5s")).violation is None


@pytest.mark.parametrize(
    "line",
    [
        *(at(2, kind, member=1) for kind in ("kill", "sigterm", "freeze", "power-cut", "stalled-disk")),
        *(at(2, kind, member=1) for kind in ("partition", "deaf", "mute")),
        at(2, "partition", member=1, from_="clients"),
        at(2, "partition", zone="c"),
    ],
)
def test_failure_of_one_member_tests_that_the_workers_keep_their_leases(line):
    assert Stake.A1.value in run(file(JOB, line, **ZONES, worker_zones=["b"])).check().sometimes


# ---------------------------------------------------------------------- zones and the operator


@pytest.mark.parametrize("kind", ["partition", "power-cut", "deaf", "stalled-disk"])
def test_fault_of_a_zone_holds_for_a_member_that_joins_it(kind):
    result = run(file(at(2, kind, zone="c", for_="10s"), REPLACE, **ZONES)).check()
    assert "no effect" not in result.tell()
    assert changes_ms(result)[0] < 6_000
    votes_ms = [row["at_ms"] for row in result.table("config") if "voters 1 2 4" in row["text"]]
    assert min(votes_ms) >= 12_000
    _, after_its_start = result.tell().split("An operator makes the request to add member 4.")
    assert "the future member" not in after_its_start


@pytest.mark.parametrize("fault", [at(2, "kill"), at(2, "slow-disk", delay="1s", for_="1s"), at(8, "kill")])
def test_fault_of_a_zone_is_not_called_idle_for_an_earlier_or_later_member(fault):
    result = run(file(fault | {"zone": "c"}, REPLACE, **ZONES)).check()
    assert "no effect" not in result.tell()
    assert not result.report.missed


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("member", "cut_off_at"), [(3, 2), (1, 2), (1, 4.99)])
def test_member_that_is_cut_off_can_be_removed(member, cut_off_at, seed):
    lines = at(cut_off_at, "partition", member=member), at(5, "remove-member", member=member)
    result = run(file(*lines), seed).check()
    assert changes_ms(result)[0] < 10_000
    assert "All work has ended." in last_sentence(result)
    assert "refuses the request" not in result.tell()


def test_story_does_not_end_before_the_slow_sync_of_its_last_report():
    lines = at(1, "enqueue", work="2s"), at(2, "slow-disk", target="members", delay="150ms")
    result = run(file(*lines, members=1, embedded=True)).check()
    assert [job["state"] for job in result.jobs()] == ["Succeeded"]
