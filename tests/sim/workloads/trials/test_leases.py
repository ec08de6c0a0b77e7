"""Runs of the stack engine notice a lease that ends too early, lasts too long or is left behind."""

import re
from dataclasses import replace
from itertools import count, islice
from unittest.mock import AsyncMock

import pytest

from quorker.client import lock_requests
from quorker.locks import HeldLock
from quorker.worker.worker import Worker
from quorker_core import session as sessions
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import LogClock
from quorker_core.session import ClientSession
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.broken_guarantees import guarantee_of
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.lease_situations import (
    OF_LEASES,
    ROUND,
    Disruption,
    Stake,
    name_of,
    situation_of,
)
from quorker_sim.cluster.cases.operations import (
    DrawnOp,
    EnqueueOp,
    FetchOp,
    LockOp,
    MemberOp,
    OpKind,
    PlainOp,
    SendOp,
    UseOp,
)
from quorker_sim.cluster.cases.oracle_names import LOSSES
from quorker_sim.cluster.cases.subjects import BuiltInApp, JobsOnStack
from quorker_sim.cluster.cases.variants import turned_into, with_jobs
from quorker_sim.cluster.generators.on_stack import AROUND_CLIENTS
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.stack_engine.oracles.holdings import OpenCalls
from quorker_sim.stack_engine.oracles.lease_bounds import LeaderDelays
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt
from quorker_sim.verification.mutants.mutant import after, always, around, bug, instead, planted
from quorker_sim.workloads.profiles import API, LEASES, PRODUCT, REAL, expand
from quorker_sim.workloads.trials.leases import TIMINGS as DRAWN_TIMINGS
from quorker_sim.workloads.wanted_situations import never_seen
from quorker_sim.world.units import MS, SECOND
from quorker_transport.client.client import Client
from quorker_transport.client.session_driver import JobReceiver
from quorker_transport.member import driver
from quorker_transport.member.config import TIMINGS
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.test_runs import at

pytestmark = pytest.mark.slow

ALONE = Case(
    JobsOnStack(voters=1, jobs=JobsKnobs(clients=1, colocated=0, endless_ppm=1_000_000)),
    chaos_ns=3 * SECOND,
    calm_ns=30 * SECOND,
)
CUT_OFF = Fault(SECOND, FaultKind.CLIENT_ISOLATE, 1_800 * MS, client=1)
LATE_CRASH = Fault(2_900 * MS, FaultKind.CRASH, 50 * MS, node=1)  # It excuses nothing before it.
JOB, LOCK = EnqueueOp(800 * MS, 1), LockOp(800 * MS, 1, hold_ms=2_000)


def of_app(case, action, draws=3):
    ops = tuple(UseOp(800 * MS, 1, action=action, draw=draw) for draw in range(draws))
    case = turned_into(case, BuiltInApp)
    return case.with_subject(replace(case.subject, ops=ops))


def verdict(case, *changes):
    """Return the violation that these changes of the product cause in a run that passes."""
    check_case(case, "case")
    assert run_case(case).violation is None
    with planted(bug("planted", "", *changes)):
        return run_case(case).violation


def test_seeds_have_each_fault_around_clients_and_the_leases_of_real_timing_profiles():
    assert {*DRAWN_TIMINGS} == {(name, each.session_ttl_ms) for name, each in TIMINGS.items()}
    for profile in (REAL, PRODUCT, API, LEASES):
        cases = [expand(seed, profile) for seed in range(60)]
        for case in cases:
            check_case(case, f"seed {case.seed}")
        assert {fault.kind for case in cases for fault in case.plan} >= {*AROUND_CLIENTS}
    assert {expand(seed, LEASES).subject.jobs.timing for seed in range(4 * ROUND)} == {*TIMINGS}


def test_any_round_of_seeds_plans_each_situation_once():
    for first in (0, 17, 10**9):
        assert len({*map(situation_of, range(first, first + ROUND))}) == ROUND


def test_run_lasts_for_two_more_leases_after_a_holder_was_cut_off():
    cases = [expand(seed, LEASES) for seed in range(10 * ROUND) if Disruption.CUT_OFF in situation_of(seed)]
    assert len({case.subject.jobs.ttl_ms for case in cases}) > 1
    for case in cases:
        cut = case.plan[0]
        assert case.chaos_ns >= cut.at_ns + cut.for_ns + 2 * case.subject.jobs.ttl_ms * MS


def test_profile_leases_reaches_each_situation_and_breaks_no_guarantee():
    """One whole round runs. A situation that it has missed gets its next turns."""
    seen = set()
    for seed in range(5 * ROUND):
        if seed < ROUND or name_of(*situation_of(seed)) not in seen:
            report = run_case(expand(seed, LEASES))
            assert report.violation is None, f"seed {seed}"
            seen.update(report.sometimes)
    assert never_seen([LEASES.name], seen) == {}


def test_trouble_counts_only_for_what_is_held_when_it_comes():
    def noted(*ops):
        return {
            *run_case(replace(ALONE, subject=replace(ALONE.subject, ops=ops), plan=(CUT_OFF,))).sometimes
        } & {*OF_LEASES}

    assert noted(replace(LOCK, hold_ms=20)) == set()
    assert noted(JOB) - {"running job: reconnected"} == {"running job: cut off", Stake.T2, Stake.T3, Stake.T5}


@pytest.mark.parametrize(
    "case",
    [ALONE.with_subject(replace(ALONE.subject, ops=(JOB,))), of_app(ALONE, "enqueue")],
    ids=["plain", "app"],
)
def test_task_that_outlives_its_lease_is_noticed_even_if_the_client_trusts_that_lease(case):
    trusting = property(lambda session: session._renewed_ms + 3 * session.config.ttl_ms)
    found = verdict(replace(case, plan=(CUT_OFF,)), instead(ClientSession, "lease_deadline_ms", trusting))
    assert found.oracle == "no overlap [T3]"


@pytest.mark.parametrize(
    "case",
    [ALONE.with_subject(replace(ALONE.subject, ops=(LOCK,))), of_app(ALONE, "lock")],
    ids=["plain", "app"],
)
def test_holder_that_is_not_told_of_its_lost_lock_is_noticed(case):
    found = verdict(replace(case, plan=(CUT_OFF,)), instead(lock_requests, "notify_lost", always(None)))
    assert found.oracle == "no overlap [T3]"


def test_holder_that_is_slightly_late_for_the_ttl_of_its_lock_is_noticed_on_a_lone_member():
    late = instead(lock_requests, "local_deadline_ms", lambda sent_ms, ttl_ms: sent_ms + ttl_ms * 11 // 10)
    assert verdict(of_app(ALONE, "free-lock"), late).oracle == "no overlap [T3]"


def test_worker_that_ignores_its_lease_during_a_shutdown_is_noticed():
    case = replace(
        ALONE, subject=replace(ALONE.subject, ops=(JOB, PlainOp(900 * MS, OpKind.CLOSE, 1))), plan=(CUT_OFF,)
    )
    deaf = around(
        Worker, "on_cancel", lambda cancel, worker, *why: worker._shutdown.is_set() or cancel(worker, *why)
    )
    assert verdict(with_jobs(case, grace_ms=3_000), deaf).oracle == "no overlap [T3]"


def test_holder_that_continues_after_a_pause_is_noticed():
    case = replace(
        ALONE,
        subject=replace(ALONE.subject, ops=(JOB,)),
        plan=(Fault(SECOND, FaultKind.CLIENT_PAUSE, 1_300 * MS, client=1),),
    )
    assert verdict(case, instead(Worker, "on_cancel", always(None))).oracle == "no overlap [T3]"


def test_client_that_waits_for_a_silent_leader_is_noticed():
    silence = Fault(5 * SECOND, FaultKind.SILENT_CRASH, 9 * SECOND, Target.LEADER)
    case = replace(
        ALONE,
        subject=replace(ALONE.subject, voters=3, ops=2 * (replace(JOB, at_ns=4 * SECOND),)),
        chaos_ns=14 * SECOND,
        plan=(silence,),
    )
    case = with_jobs(case, clients=2, slots=1, timing="default", ttl_ms=10_000)
    found = verdict(case, *MUTANTS["real-client-redials-a-silent-member"].changes)
    assert found.oracle == "one failure costs no lease"


@pytest.mark.parametrize(
    "name", ["real-members-keep-dropped-connections", "real-leader-keeps-a-dropped-connection"]
)
def test_member_that_keeps_a_dropped_connection_is_noticed(name):
    mutant = MUTANTS[name]
    assert verdict(mutant.case(0), *mutant.changes).oracle == "one failure costs no lease"


def test_lock_of_a_caller_that_is_cancelled_as_the_reply_arrives_is_noticed():
    case = replace(
        ALONE,
        subject=replace(ALONE.subject, ops=(LOCK,)),
        chaos_ns=SECOND,
        plan=(Fault(0, FaultKind.CLIENT_CANCEL, SECOND, client=1, amount=2),),
    )
    found = verdict(case, *MUTANTS["real-cancelled-caller-keeps-its-lock"].changes)
    assert found.oracle == "calls leave nothing behind"


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("real-late-lock-is-kept", "of the lock"),
        ("real-late-fetch-is-kept", "of the fetched job"),
        ("real-requeue-is-given-up", "of the fetched job"),
        ("real-storage-lock-is-never-lost", "lock hatch"),
    ],
)
def test_mistake_of_a_holder_in_a_long_outage_is_noticed(name, words):
    search = hunt(MUTANTS[name])
    assert search.is_right
    assert words in search.violation.detail
    assert run_case(search.report.case).violation is None


def test_outage_is_long_only_if_it_outlasts_a_call_and_not_the_session():
    def is_noted(seconds, ttl_ms):
        plan = (replace(CUT_OFF, for_ns=seconds * SECOND),)
        case = with_jobs(
            replace(ALONE, subject=replace(ALONE.subject, ops=(JOB,)), chaos_ns=7 * SECOND, plan=plan),
            ttl_ms=ttl_ms,
        )
        return "running job: long outage" in run_case(case).sometimes

    assert [is_noted(5, 8_000), is_noted(2, 8_000), is_noted(5, 1_000)] == [True, False, False]


def test_open_call_explains_only_one_token_or_ticket():
    calls, held = OpenCalls(), {1: "door", 2: "door", 3: "never asked for"}
    with calls("door"):
        assert [*calls.unexplained(held)] == [1]
    assert [*calls.unexplained(held)] == [2, 1]


def test_job_that_has_run_and_is_never_reported_is_noticed():
    silent = instead("quorker.worker.reports.Reports", "send_successes", always(None))
    found = verdict(of_app(with_jobs(ALONE, audit=False), "work", 1), silent)
    assert found.oracle == "calls leave nothing behind"


def test_caller_that_is_cancelled_at_any_moment_hands_its_lock_on_without_an_overlap():
    ops = (replace(LOCK, hold_ms=200, wait=True), replace(LOCK, at_ns=900 * MS, hold_ms=10, node=2))
    case = with_jobs(
        replace(ALONE, subject=replace(ALONE.subject, ops=ops), chaos_ns=SECOND), clients=2, colocated=1
    )
    for moment in range(1, 9):
        cancel = Fault(0, FaultKind.CLIENT_CANCEL, SECOND, client=1, amount=moment)
        assert run_case(replace(case, plan=(cancel,))).violation is None


def test_slot_that_a_waiting_job_never_returns_is_noticed():
    case = of_app(with_jobs(ALONE, endless_ppm=0), "enqueue", 12)
    with planted(bug("planted", "", instead(JobReceiver, "take_back", always(None)))):
        verdicts = (run_case(replace(case, seed=seed)).violation for seed in range(10))
        assert "keeps slot" in next(filter(None, verdicts)).detail


@pytest.mark.parametrize(
    ("name", "lease_ms", "plan", "oracle"),
    [
        ("real-fetch-outlives-its-limit", 300, (CUT_OFF,), "no overlap [T3]"),
        ("real-fetch-outlives-its-session", 4_000, (CUT_OFF,), "no overlap [T3]"),
        ("real-fetch-renewal-is-not-sent", 500, (), "no overlap [T3]"),
        ("real-fetch-is-renewed-too-late", 500, (), "renewals keep a fetch"),
    ],
)
def test_wrong_deadline_or_renewal_of_a_fetch_is_noticed(name, lease_ms, plan, oracle):
    case = with_jobs(of_app(replace(ALONE, plan=plan), "renewed-fetch", 1), invisibility_ms=lease_ms)
    assert verdict(case, *MUTANTS[name].changes).oracle == oracle


def test_holder_that_is_late_for_its_deadline_is_noticed_before_its_lease_ends():
    found = verdict(
        replace(ALONE, subject=replace(ALONE.subject, ops=(JOB,)), plan=(CUT_OFF,)),
        instead(sessions, "LEASE_SHARE", 0.82),
    )
    assert "beyond its local deadline" in found.detail
    assert [kind for kind, _ in found.subjects] == ["token"]


def test_lender_whose_wait_has_timed_out_stops_at_its_deadline():
    """The shield of its wait is dropped by a callback, which trio runs only after a jump."""
    cut = replace(CUT_OFF, at_ns=1_500 * MS)
    case = replace(of_app(with_jobs(ALONE, audit=False), "lend", 1), plan=(cut,))
    found = verdict(case, instead("quorker.worker.prefetch_backlog.GrantedJob", "lose_lease", always(None)))
    assert found.oracle == "no overlap [T3]"


@pytest.mark.parametrize(
    ("what", "case"),
    [
        ("session", ALONE),
        ("the lock", of_app(ALONE, "free-lock")),
        ("the fetch", with_jobs(of_app(ALONE, "renewed-fetch", 1), invisibility_ms=500)),
    ],
)
def test_leader_that_ends_a_lease_20_ms_late_is_noticed(what, case):
    late = around(JobStore, "due", lambda due, store, lt, wt, **how: due(store, lt - 20, wt, **how))
    found = verdict(replace(case, plan=(replace(CUT_OFF, at_ns=900 * MS),)), late)
    assert found.oracle == "leases end in time [T5]"
    assert f"waits to end {what}" in found.detail


def test_new_leader_that_prolongs_a_session_is_noticed():
    case = replace(ALONE, plan=(CUT_OFF, Fault(1_500 * MS, FaultKind.CRASH, 100 * MS)))
    found = verdict(with_jobs(case, clients=2), *MUTANTS["real-new-leader-extends-sessions"].changes)
    assert found.oracle == "leases end in time [T5]"


def test_busy_new_leader_that_does_not_end_an_inherited_lease_is_noticed(monkeypatch):
    monkeypatch.setattr(LeaderDelays, "check", lambda *_: None)  # It excuses a leader that is never idle.
    writes = at(6, "write", every="100ms", times=30)
    lines = at(1, "enqueue", work="9s"), at(2, "kill", worker=1), at(6, "sigterm", member=1), writes
    found = verdict(parse(file(*lines, lease="5s")).case, instead(JobStore, "due", always([])))
    assert "the leader has not ended session" in found.detail


@pytest.mark.parametrize("seed", range(4))
def test_leader_is_not_blamed_for_entries_that_it_made_before_it_knew_of_a_session(seed):
    stall = at(1, "stalled-disk", target="members", **{"for": "8s"})
    lines = stall, at(1, "add-worker"), at(9, "write", every="3ms", times=40)
    assert run_case(replace(parse(file(*lines, lease="5s")).case, seed=seed)).violation is None


def test_leader_may_be_only_25_ms_later_after_a_burst_of_commands():
    offers = (DrawnOp(600 * MS, OpKind.OFFER, 1, draw=draw) for draw in range(6))
    burst = (SendOp(800 * MS + step * 3 * MS // 10, 1) for step in range(10))
    case = with_jobs(ALONE, invisibility_ms=3)
    case = replace(
        case,
        subject=replace(case.subject, ops=(*offers, *burst, FetchOp(804 * MS, 1, draw=5))),
        chaos_ns=SECOND,
        network=NetworkKnobs(median_ns=MS // 10),
        disk=DiskKnobs(median_ns=MS // 10),
    )
    assert verdict(case, instead(driver, "DEFER_MS", 70)).oracle == "leases end in time [T5]"


def test_session_that_outlasts_the_restart_of_its_process_is_noticed():
    case = replace(ALONE, plan=(Fault(SECOND, FaultKind.CLIENT_CRASH, 100 * MS, client=1),))
    forgetful = after(ClientSession, "open", lambda session, *_: setattr(session.config, "replaces", False))
    assert "has restarted" in verdict(case, forgetful).detail


def test_session_that_outlasts_the_shutdown_of_its_process_is_noticed():
    case = ALONE.with_subject(replace(ALONE.subject, ops=(PlainOp(SECOND, OpKind.CLOSE, 1),)))
    assert "has shut down" in verdict(case, instead(Client, "close", AsyncMock())).detail


@pytest.mark.parametrize("plan", [(), (LATE_CRASH,)])
def test_session_that_is_closed_as_idle_while_it_has_a_fetch_is_noticed(plan):
    ops = (UseOp(800 * MS, 1, action=action) for action in ("stop-worker", "fetch"))
    case = with_jobs(
        turned_into(replace(ALONE, subject=replace(ALONE.subject, ops=tuple(ops)), plan=plan), BuiltInApp),
        idle_ms=100,
        audit=False,
    )
    unused = around(
        ClientSession, "_on_renewed", lambda handle, session, _, error: handle(session, False, error)
    )
    assert verdict(case, unused).oracle == "leases last [T2]"


@pytest.mark.parametrize(("second_at_ms", "is_short"), [(1_000, True), (2_000, False)])
def test_outage_excuses_a_lost_lease_by_how_long_the_holder_was_really_cut_off(second_at_ms, is_short):
    """Two outages of 200 ms are short for a lease of 3 s only if they overlap."""
    first = replace(CUT_OFF, for_ns=200 * MS)
    case = replace(
        ALONE,
        subject=replace(ALONE.subject, ops=(JOB,)),
        plan=(first, replace(first, at_ns=second_at_ms * MS)),
    )
    case = with_jobs(replace(case, chaos_ns=5 * SECOND), ttl_ms=3_000)
    violation = verdict(case, instead(ClientSession, "_renew", always(None)))
    assert (violation is not None and violation.oracle == "leases last [T2]") == is_short


def test_fetch_that_nobody_takes_back_is_noticed():
    cases = (expand(seed, LEASES) for seed in count())
    fetches = islice((case for case in cases if case.subject.jobs.invisibility_ms < 1_000), 5)
    with planted(bug("planted", "", instead(JobStore, "reclaim_lt", always(None)))):
        found = next(filter(None, (run_case(case).violation for case in fetches)))
    assert found.oracle == "leases end in time [T5]"


@pytest.mark.parametrize(
    ("rate", "oracle"), [(1.1, "log time is slow enough [T1]"), (0.9, "log time is fast enough [T5]")]
)
def test_log_time_at_a_wrong_rate_is_noticed(rate, oracle):
    wrong = instead(
        LogClock, "lt", lambda clock, now_ms: clock.base_lt + int(rate * (now_ms - clock.since_ms))
    )
    assert verdict(ALONE, wrong).oracle == oracle


def test_promotion_of_a_learner_has_the_current_log_time():
    case = ALONE.with_subject(replace(ALONE.subject, spares=1, ops=(MemberOp(SECOND, OpKind.ADD_MEMBER, 2),)))
    assert [run_case(replace(case, seed=seed)).violation for seed in range(3)] == 3 * [None]


def test_holder_that_is_not_told_of_a_refused_acknowledgement_is_noticed():
    found = hunt(MUTANTS["real-refused-acknowledgement-is-no-loss"]).violation
    assert found.oracle == "lost leases are reported"
    assert guarantee_of(found.oracle) == "T3"
    assert "one job, or hold one lock" in LOSSES[found.oracle]


def test_lost_lock_that_passes_its_check_is_noticed_by_the_same_oracle():
    case = of_app(replace(ALONE, plan=(CUT_OFF,)), "session-lock")
    assert verdict(case, instead(HeldLock, "check", always(None))).oracle == "lost leases are reported"


@pytest.mark.parametrize("trusts_its_lease", [False, True])
def test_job_that_starts_after_its_deadline_is_noticed_although_it_takes_no_time(trusts_its_lease):
    """A grant waits in the network. After some of these outages, the worker's deadline has passed,
    but its lease has not ended."""
    case = with_jobs(
        ALONE.with_subject(replace(ALONE.subject, ops=(EnqueueOp(1_010 * MS, 2),))),
        clients=2,
        visitors=1,
        endless_ppm=0,
    )
    changes = MUTANTS["real-late-job-is-started"].changes
    if trusts_its_lease:
        trusting = property(lambda session: session._renewed_ms + 3 * session.config.ttl_ms)
        changes = [instead(ClientSession, "lease_deadline_ms", trusting)]
    outages = (replace(CUT_OFF, for_ns=ms * MS) for ms in range(500, 1_000, 100))
    found = next(filter(None, (verdict(replace(case, plan=(each,)), *changes) for each in outages)))
    assert found.oracle == "no overlap [T3]"
    assert re.fullmatch("c1 starts .* after its local deadline", found.detail)
