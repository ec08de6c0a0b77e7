"""A healthy worker is not left waiting, and the oracle notices if it is."""

from dataclasses import replace

import pytest

from quorker_sim import run
from quorker_sim.campaigns.score.runs_of_verify import runs_of_verify
from quorker_sim.deployment.run import DeploymentRun
from quorker_sim.runner.any_case import run_case
from quorker_sim.stack_engine.oracles import promptness
from quorker_sim.stack_engine.oracles.conditions import Conditions
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.verification.mutants.waits import WAITS
from quorker_sim.workloads.trials import waits as wait_trials
from quorker_sim.world.process_ids import client_id
from quorker_transport.fetch_waits import FetchWaits
from quorker_transport.lock_waits import LockWaits
from tests.sim.cluster.files.test_deployments import case_of, file
from tests.sim.deployment.test_runs import at
from tests.support.changed_cases import changed
from tests.support.plain_words import assert_plain

pytestmark = pytest.mark.slow

LEADERLESS = MUTANTS["real-worker-stays-with-a-leaderless-member"]
CUT_OFF = at(1, "partition", member=1, from_="members")


def wait_ms_of_last_job(result, enqueued_s):
    return result.check().leases()[-1]["from_ms"] - 1000 * enqueued_s


# ---------------------------------------------------------------------- the product


def test_job_starts_at_once_after_a_short_freeze_of_the_leader():
    result = run(file(at(1, "freeze", target="leader", for_="4s"), at(20, "enqueue"), lease="3m"))
    assert 0 <= wait_ms_of_last_job(result, 20) < 100


def test_idle_worker_leaves_a_member_that_is_cut_off_from_the_others():
    result = run(file(CUT_OFF, at(2, "write"), at(10, "enqueue"), lease="3m"))
    assert 0 <= wait_ms_of_last_job(result, 10) < 100


@pytest.mark.parametrize("seed", range(2))
def test_healthy_cluster_with_a_long_lease_runs_its_job(seed):
    assert 0 <= wait_ms_of_last_job(run(file({"kind": "enqueue"}, lease="3m"), seed), 1) < 100


def test_cluster_that_does_not_start_says_so(monkeypatch):
    monkeypatch.setattr(DeploymentRun, "_is_ready", lambda *_: False)
    assert str(run(file(members=1)).violation) == "liveness: the cluster does not start"


# ---------------------------------------------------------------------- the oracle


@pytest.mark.parametrize("bug", WAITS, ids=lambda bug: bug.name)
def test_default_verify_finds_the_bug(bug):
    (runs,) = (each for each in runs_of_verify() if each.source == f"case {bug.case.__name__}")
    with planted(bug):
        failed = next(report for seed in runs.seeds if (report := run_case(bug.case(seed))).violation)
    assert failed.violation.oracle == "nobody is left waiting [A4]"
    assert_plain(str(failed.violation))
    assert run_case(failed.case).violation is None


def test_idle_worker_is_noticed_in_a_deployment():
    with planted(LEADERLESS):
        found = run(file(CUT_OFF, at(10, "enqueue"), lease="3m")).violation
    assert found.oracle == promptness.ORACLE
    assert "waits beside a free slot of c1" in str(found)


def test_lost_grant_of_a_lock_is_noticed_unless_a_timer_repairs_it(monkeypatch):
    """A search with a long lease stretches that timer, and a deployment does not."""
    monkeypatch.setattr(LockWaits, "on_granted", lambda *_: None)
    lines = at(1, "lock", work="2s"), at(2, "lock", worker=2)
    case = case_of(*lines, members=1, workers=2, lease="1m")
    assert run_case(case).violation is None
    ops = tuple(replace(op, wait_for_ms=40_000) for op in case.subject.ops)
    search = changed(wait_trials.replaced_connections(0), plan=(), ops=ops)
    assert "c2 waits for the lock" in str(run_case(search).violation)


def test_waiter_that_is_not_given_its_fetch_is_noticed(monkeypatch):
    monkeypatch.setattr(FetchWaits, "_wake_watchers", lambda _: None)
    assert "c1 waits to fetch" in str(run(file(at(1, "fetch"), at(31, "offer"), members=1)).violation)


def test_lost_grant_is_noticed_while_the_worker_starts_other_jobs():
    lines = (
        at(1, "partition", worker=1, for_="20s"),
        at(2, "enqueue"),
        at(40, "enqueue", every="1s", times=20),
    )
    with planted(MUTANTS["real-lost-job-is-not-granted-again"]):
        found = run(file(*lines, at(70, "sigterm", worker=1, for_="100ms"), lease="5m")).violation
    assert "waits beside a free slot of c1" in str(found)


def test_backlog_and_busy_slots_are_no_violation():
    lines = at(31, "enqueue", work="3s", times=2, every="1ms"), at(32, "enqueue", times=60, every="1ms")
    run(file(*lines, members=1, slots=1, round_trip="60ms")).check()


# ---------------------------------------------------------------------- the premise


@pytest.fixture
def ask_at(monkeypatch):
    """Return a function that runs a file, and asks `Conditions` a question five seconds into it."""

    def ask(scenario, question):
        answers, observe = [], Conditions.observe

        def observe_and_ask(conditions):
            observe(conditions)
            if not answers and conditions._world.run_ns() >= 5e9:
                answers.append(question(conditions))

        monkeypatch.setattr(Conditions, "observe", observe_and_ask)
        run(scenario)
        return answers[0]

    return ask


@pytest.mark.parametrize(
    ("lines", "majority", "is_reached"),
    [
        ([CUT_OFF], {"n2", "n3"}, True),
        ([at(1, "freeze", member=[2, 3])], set(), False),
        ([at(1, "partition", member=1, from_=[3])], {"n1", "n2"}, True),
        ([at(1, "partition", worker=1, from_=[1, 2])], {"n1", "n2", "n3"}, False),
        ([at(1, "freeze", worker=1)], {"n1", "n2", "n3"}, False),
        ([at(1, "remove-member", member=3), at(3, "kill", member=2)], set(), False),
    ],
)
def test_majority_is_that_of_the_run(ask_at, lines, majority, is_reached):
    scenario = file(*lines, at(6, "read"))
    answer = ask_at(scenario, lambda now: ({*now.majority()}, now.reaches_majority(client_id(1))))
    assert answer == (majority, is_reached)


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        (at(1, "slow-link", worker=1, delay="80ms"), 0.08),
        (at(1, "slow-link", worker=2, delay="80ms"), 0),
        (at(1, "slow-disk", member=3, delay="200ms"), 0.2),
        (at(1, "stalled-disk", member=3), float("inf")),
        (at(1, "kill", member=3), 0),
    ],
)
def test_slowest_time_is_that_of_the_links_and_disks_that_a_worker_may_use(ask_at, line, seconds):
    answer = ask_at(file(line, at(6, "read"), workers=2), lambda now: now.slowest_seconds(client_id(1)))
    assert answer == pytest.approx(seconds, abs=0.015)


def test_steady_time_begins_at_the_last_change_of_a_member_or_of_the_worker_itself(ask_at):
    lines = at(1, "freeze", member=3, for_="1s"), at(3, "partition", worker=2, for_="1s"), at(6, "read")
    answer = ask_at(file(*lines, workers=2), lambda now: [now.steady_seconds(client_id(n)) for n in (1, 2)])
    assert answer == pytest.approx([3, 1], abs=0.25)


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        (at(1, "kill", member=3), float("inf")),
        (at(1, "freeze", member=3, for_="1s"), float("inf")),
        (at(1, "partition", worker=2, for_="1s"), float("inf")),
        (at(1, "freeze", member=3), 4),
        (at(1, "partition", worker=1, for_="1s"), 3),
        (at(1, "partition", member=3), 4),
    ],
)
def test_only_a_silent_connection_needs_the_longer_time(ask_at, line, seconds):
    answer = ask_at(file(line, at(6, "read"), workers=2), lambda now: now.seconds_since_silence(client_id(1)))
    assert answer == pytest.approx(seconds, abs=0.25)
