"""A story of a deployment says only what is true, and names what its run could not check."""

import re

import pytest

from quorker_sim import run
from quorker_sim.cluster.files.real_processes import obstacles
from quorker_sim.cluster.stories.holders import ledger_of
from quorker_sim.deployment.run import DeploymentRun
from quorker_sim.runner import any_case as runs
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.stack_engine import disk_contents
from quorker_sim.world.text import fill, lane
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.conclusion_checks import checked
from tests.sim.deployment.test_runs import at


def test_verdict_names_what_was_not_checked(monkeypatch):
    one_write = file(at(1, "write"), workers=0)
    assert run(one_write).tell().endswith("\nEvery guarantee held.")
    start = DeploymentRun.run

    def run_without_a_check(cluster):
        cluster.world.leave_unchecked("T3", fill("{} has a slow clock", lane("n2")))
        cluster.world.leave_unchecked("T3", "of a later reason")
        start(cluster)

    monkeypatch.setattr(DeploymentRun, "run", run_without_a_check)
    assert run(one_write).tell().splitlines()[-3:] == [
        "Every guarantee held that this run could check.",
        "Not checked:",
        "  T3, because member 2 has a slow clock.",
    ]


@pytest.mark.parametrize(
    ("cluster", "leases_ms"),
    [
        ({}, {"node-1": 10_000, "node-2": 10_000, "node-3": 10_000, "c1": 60_000, "c2": 10_000}),
        ({"embedded": True}, {"node-1": 60_000, "node-2": 10_000, "node-3": 10_000, "c2": 10_000}),
    ],
)
def test_only_workers_have_the_lease_of_the_file(cluster, leases_ms):
    sessions = ledger_of(run(file(at(1, "write"), lease="1m", **cluster)).story).sessions
    assert {each.name: each.ttl_ms for each in sessions.values()} == leases_ms


def test_story_and_all_tables_share_one_more_simulation(monkeypatch):
    simulations = []
    report = runs._report
    monkeypatch.setattr(runs, "_report", lambda *given: simulations.append(1) or report(*given))
    result = run(file(at(1, "enqueue"), members=1))
    story = result.tell()
    assert all([result.jobs(), result.calls(), result.leases(), result.table(), result.outline()])
    assert result.tell() == story
    assert len(simulations) == 2


# ---------------------------------------------------------------------- lost disks

WAITING_JOB = at(0.5, "enqueue", delay="5s")
SHRINK = at(0.1, "remove-member", member=3), at(0.3, "remove-member", member=2)


def lost_disk(seconds, member):
    return at(seconds, "lost-disk", member=member, for_="1s")


def not_checked(result):
    return [what.split()[0] for what in result.report.unchecked]


@pytest.mark.slow
@pytest.mark.parametrize(("changes", "members"), [(SHRINK, 3), ((), 1)])
def test_job_is_lost_with_the_only_disk(changes, members):
    lines = *changes, WAITING_JOB, at(0.6, "enqueue"), lost_disk(1, 1), at(5, "enqueue")
    result = run(file(*lines, members=members)).check()
    story = result.tell()
    assert [job["state"] for job in result.jobs()] == ["Lost", "Succeeded"]
    assert "2000 ms  Member 1 begins a new, empty cluster, so the simulation stops." in story
    assert "Of 2 jobs, 1 is lost (on no member's disk) and 1 succeeded.\n" in story
    assert "D1 and D2 (no acknowledged job is lost), because the only voting member has lost" in story
    assert "The recovery after all faults, because member 1 has lost its data" in story
    assert [*obstacles(result.scenario)] == ["a lost or damaged disk among fewer than three members"]


@pytest.mark.slow
def test_lost_job_is_not_said_to_wait():
    _, problems, story = checked(file(WAITING_JOB, at(1, "lost-disk", member=1), members=1))
    assert problems == [], story
    assert "Scheduled" not in story
    assert "1 is lost" in story


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "member"), [(2, 1), (0.12, 3)], ids=["voter", "learner"])
def test_cluster_that_has_grown_to_three_survives_a_lost_disk(seconds, member):
    grown = file(at(0.1, "add-member"), WAITING_JOB, lost_disk(seconds, member), members=2)
    story = run(grown).check().tell()
    assert "The cluster now has voters 1 2 3." in story
    assert "1 succeeded. The cluster lost none." in story
    assert story.endswith("\nEvery guarantee held.")
    assert obstacles(parse(grown)) == {}


@pytest.mark.slow
@pytest.mark.parametrize(("members", "told"), [(1, "1 is lost"), (2, "1 is still Scheduled")])
def test_damaged_member_of_a_small_cluster_does_not_start(members, told):
    result = run(file(WAITING_JOB, at(3, "damaged-disk", member=1, for_="1s"), members=members)).check()
    assert "Member 1 cannot start, because it has lost its data" in result.tell()
    assert told in result.tell()


@pytest.mark.slow
def test_new_member_of_a_cluster_of_one_cannot_rejoin():
    lines = at(1, "add-member"), lost_disk(1.02, 2), at(3, "add-member")
    assert not_checked(run(file(*lines, members=1)).check()) == ["The"]


@pytest.mark.slow
def test_survivor_must_have_all_entries_if_no_recovery_shows_that(monkeypatch):
    one_of_two = file(WAITING_JOB, lost_disk(1, 1), members=2)
    assert "1 is still Scheduled. The cluster lost none." in run(one_of_two).check().tell()
    monkeypatch.setattr(disk_contents, "read_disk", lambda _: None)
    assert "no member's disk has the committed entry" in str(run(one_of_two).violation)


# ---------------------------------------------------------------------- premises


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "guarantees"),
    [
        (at(1, "kill", target="leader", for_="2s"), []),
        (at(1, "kill", member=[1, 2], for_="2s"), ["A1"]),
        (at(1, "power-cut", for_="2s"), ["A1"]),
        (at(1, "slow-disk", member=3, delay="1s", for_="2s"), ["A4"]),
        (at(1, "slow-disk", member=[2, 3], delay="700ms", for_="2s"), ["A1", "A4"]),
        (at(1, "wrong-clock", target="follower", by="1h", for_="2s"), []),
        (at(1, "wrong-clock", target="leader", by="-1h", for_="2s"), ["T6"]),
    ],
)
def test_verdict_names_the_premises_that_did_not_hold(fault, guarantees):
    assert not_checked(run(file(fault)).check()) == guarantees


@pytest.mark.slow
def test_elections_that_keep_failing_are_told():
    slow = at(1, "slow-disk", target="members", delay="1200ms", for_="15s")
    result = run(file(slow, at(2, "kill", target="leader", for_="1s"), workers=0)).check()
    story = result.tell()
    count, first, last = map(
        int, re.findall(r"(\d+) elections in a row fail .* terms (\d+) to (\d+) ", story)[0]
    )
    assert count == last - first + 1
    assert {each["term"] for each in result.leaders()} & {*range(first - 1, last + 2)} == {
        first - 1,
        last + 1,
    }
    assert (
        "A1 (writes continue), because for some time, every majority of the members had a slow disk." in story
    )


# ---------------------------------------------------------------------- calls and jobs


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        [at(1, "enqueue", wait_for="2s")],
        [at(1, "enqueue", worker=1), at(2.6, "kill", worker=1)],
    ],
    ids=["caller gives up", "caller dies"],
)
def test_unanswered_enqueue_is_not_called_acknowledged(lines):
    slow = at(0.9, "slow-link", member=1, from_="clients", delay="1500ms", for_="4s")
    result = run(file(at(0.1, "write"), slow, *lines, members=1))
    assert [call["outcome"] for call in result.calls("enqueue")] == ["unknown"]
    assert "Job A is committed, but its caller never learns that." in result.tell()


@pytest.mark.slow
def test_failed_calls_are_counted_with_the_reason_of_the_first():
    calls = at(2, "enqueue", wait_for="1s", every="1s", times=3)
    story = run(file(at(1, "full-disk", member=1), calls, members=1)).tell()
    assert re.search(
        r"A first `enqueue` call of the client fails .*nearly full”\)\. In all, 3 calls fail\.", story
    )


@pytest.mark.slow
def test_jobs_that_start_early_are_told():
    jobs = at(1, "enqueue", delay="10m", every="100ms", times=2)
    result = run(file(jobs, at(3, "wrong-clock", target="leader", by="1h"), members=1))
    story = result.tell()
    for job, call in zip(result.jobs(), result.calls(), strict=True):
        assert job["wait_ms"] == pytest.approx(job["starts_ms"][0] - call["called_ms"] - 600_000, abs=5)
    assert "Job A is leased to worker 1 with token 1, 9.97 min before its delay has passed." in story
    assert "2 jobs started early" in story
    assert "longest wait for a first start" not in story


@pytest.mark.slow
def test_slow_commit_makes_no_job_look_early():
    slow = at(0.5, "slow-disk", member=1, delay="400ms", for_="1s")
    result = run(file(slow, at(1, "enqueue", delay="3s"), members=1))
    assert 0 <= result.jobs()[0]["wait_ms"] < 500
    assert " started early" not in result.tell()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        (at(2, "sigterm", worker=1, for_="1s"), "a worker shut down before the job had ended"),
        (at(2, "freeze", worker=1, for_="6.5s"), "a worker could not renew its lease in time"),
    ],
)
def test_deploy_and_short_lease_are_different_reasons(fault, reason):
    result = run(file(at(1, "enqueue", work="12s"), fault, members=1, shutdown_timeout="1s"))
    assert "gives job A back" in result.tell()
    assert result.jobs()[0]["reasons"] == [reason]
