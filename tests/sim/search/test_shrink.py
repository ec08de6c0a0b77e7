"""Failing cases become small and keep their violation. The bugs are planted."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind, Point, Trap
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import LockOp, MemberOp, OpKind, PlainOp, ProposeOp
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnCore
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.search.shrink import NothingToShrink, ShrinkStep, describe, reductions_of, shrink
from quorker_sim.workloads.profiles import expand
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow

SLOW_CLOCK = ClockKnobs(-20_000, 1_000)
Judge = Callable[[Case], str]


def judged(judge: Judge) -> Callable[[Case], RunReport]:
    """Replace the simulation by `judge`, which returns the name of the broken guarantee, or ""."""

    def run(case: Case) -> RunReport:
        oracle = judge(case)
        return RunReport(case, "", Violation(oracle, "as planted") if oracle else None, 100, case.chaos_ns, 0)

    return run


def fault(kind: FaultKind, at_ms: int = 10, for_ms: int = 37, node: int = 1) -> Fault:
    return Fault(at_ms * MS, kind, for_ms * MS, node=node)


def big_case(seed: int = 5) -> Case:
    plan = tuple(fault(kind, at) for at, kind in enumerate(FaultKind))
    traps = (Trap(Point.DURABLE, 3, MS), Trap(Point.VOTED, 1, MS))
    ops = tuple(ProposeOp(at * MS, 1 + at % 5) for at in range(40))
    return Case(
        BareRaft(voters=5, spares=1, ops=ops),
        seed,
        traps=traps,
        plan=plan,
        network=NetworkKnobs(loss_ppm=500),
    )


def has(case: Case, *kinds: FaultKind) -> bool:
    return {*kinds} <= {each.kind for each in case.plan}


def test_shrinking_leaves_only_the_parts_that_the_failure_needs() -> None:
    needs = (FaultKind.POWER_CUT, FaultKind.WALL_JUMP)
    found = shrink(
        big_case(), judged(lambda case: "lost" if has(case, *needs) and len(case.subject.ops) >= 2 else "")
    )
    assert {each.kind for each in found.case.plan} == {*needs}
    assert len(found.case.plan) == found.faults == 2
    assert len(found.case.subject.ops) == 2
    assert (found.case.subject.voters, found.case.subject.spares) == (1, 0)
    assert found.case.network == NetworkKnobs()
    assert all(each.for_ns == MS for each in found.case.plan)


def test_shrinking_keeps_a_setting_that_the_failure_needs() -> None:
    found = shrink(big_case(), judged(lambda case: "slow" if case.network.loss_ppm else ""))
    assert found.case == Case(
        BareRaft(voters=1), 5, chaos_ns=MS, network=NetworkKnobs(loss_ppm=1), events_max=2_000
    )


def test_shrinking_does_not_accept_a_different_violation() -> None:
    def judge(case: Case) -> str:
        return "first" if has(case, FaultKind.CRASH, FaultKind.PAUSE) else "second"

    found = shrink(big_case(), judged(judge))
    assert {each.kind for each in found.case.plan} == {FaultKind.CRASH, FaultKind.PAUSE}
    assert found.report.violation is not None
    assert found.report.violation.oracle == "first"


def test_other_seeds_are_tried_before_a_candidate_is_rejected() -> None:
    """With fewer faults only one seed in three fails."""
    full = big_case()

    def judge(case: Case) -> str:
        lucky = case.seed % 3 == 0 or case.plan == full.plan
        return "rare" if lucky and has(case, FaultKind.DEAF) else ""

    assert shrink(full, judged(judge), reseeds=8).faults == 1
    assert shrink(full, judged(judge), reseeds=0).faults > 1


def test_shrinking_away_a_member_leaves_no_fault_or_operation_that_names_it() -> None:
    def judge(case: Case) -> str:
        nodes = [fault.node for fault in case.plan] + [op.node for op in case.subject.ops]
        assert max(nodes, default=0) <= case.subject.voters + case.subject.spares
        return "big" if case.subject.voters >= 3 and has(case, FaultKind.MUTE) else ""

    case = replace(big_case(), plan=(fault(FaultKind.MUTE, node=6),))
    found = shrink(case, judged(judge)).case
    assert (found.subject.voters, found.subject.spares, found.plan[0].node) == (3, 0, 3)


def test_election_timeout_of_a_deployment_is_kept_if_the_failure_needs_it():
    case = parse('cluster = { election_timeout = "2s" }').case
    found = shrink(case, judged(lambda each: "slow" if each.subject.election_ms >= 2_000 else "")).case
    assert found.subject.election_ms == 2_000


def test_members_and_clients_are_removed_separately() -> None:
    """Only membership changes belong to members here."""

    def judge(case: Case) -> str:
        assert isinstance(case.subject, JobsOnCore)
        kinds = [op.kind for op in case.subject.ops]
        return "held" if case.subject.jobs.clients >= 2 and {OpKind.LOCK, OpKind.REMOVE} <= {*kinds} else ""

    ops = (LockOp(MS, 4), MemberOp(MS, OpKind.REMOVE, 6), PlainOp(MS, OpKind.CLOSE, 1))
    case = turned_into(big_case(), JobsOnCore)
    case = case.with_subject(replace(case.subject, jobs=JobsKnobs(clients=4, colocated=3), ops=ops))
    case = replace(case, clocks=(SLOW_CLOCK,) * 10)
    found = shrink(case, judged(judge)).case
    assert found.subject.jobs == JobsKnobs(clients=2, colocated=0)
    assert (found.subject.voters, [op.node for op in found.subject.ops]) == (1, [2, 1])


def one(case: Case) -> Fault:
    return case.plan[0]


PLANTED: dict[str, tuple[Case, Callable[[Case], bool], Callable[[Case], object], object]] = {
    "a fault lasts no longer than it must": (
        Case(BareRaft(), 1, plan=(fault(FaultKind.PAUSE, for_ms=900),)),
        lambda case: bool(case.plan) and one(case).for_ns >= 30 * MS,
        lambda case: one(case).for_ns,
        32 * MS,
    ),
    "a power of two is made shorter too": (
        Case(BareRaft(), 1, plan=(fault(FaultKind.PAUSE, for_ms=512),)),
        lambda case: bool(case.plan),
        lambda case: one(case).for_ns,
        MS,
    ),
    "what a fault does is milder": (
        Case(BareRaft(), 1, plan=(replace(fault(FaultKind.WALL_JUMP), amount=-3_000_000),)),
        lambda case: bool(case.plan) and one(case).amount <= -100,
        lambda case: -200 < one(case).amount <= -100,
        True,
    ),
    "what a fault does stays within the limits": (
        Case(BareRaft(), 1, plan=(replace(fault(FaultKind.DISK_SLOW), amount=80),)),
        lambda case: bool(case.plan),
        lambda case: one(case).amount,
        1,
    ),
    "a trap waits for no later passage than it must": (
        Case(BareRaft(), 1, traps=(Trap(Point.DURABLE, 57, MS),)),
        lambda case: any(trap.nth >= 11 for trap in case.traps),
        lambda case: case.traps[0].nth,
        11,
    ),
    "a trap keeps its member away for less": (
        Case(BareRaft(), 1, traps=(Trap(Point.DURABLE, 1, 200 * MS),)),
        lambda case: bool(case.traps),
        lambda case: case.traps[0].for_ns,
        MS,
    ),
    "operations are plain, at whole milliseconds": (
        Case(BareRaft(ops=(ProposeOp(7_654_321, 1, count=4),)), 1),
        lambda case: bool(case.subject.ops),
        lambda case: case.subject.ops[0].count == 1 and not case.subject.ops[0].at_ns % MS,
        True,
    ),
    "fewer clients, none of them in a member": (
        Case(JobsOnCore(jobs=JobsKnobs(clients=5, colocated=2)), 1),
        lambda case: isinstance(case.subject, JobsOnCore),
        lambda case: case.subject.jobs,
        JobsKnobs(clients=1, colocated=0),
    ),
    "latencies come near to the usual ones": (
        Case(BareRaft(), 1, network=NetworkKnobs(median_ns=40 * MS)),
        lambda case: case.network.median_ns >= 3 * MS,
        lambda case: case.network.median_ns < 6 * MS,
        True,
    ),
    "losses are rarer": (
        Case(BareRaft(), 1, network=NetworkKnobs(loss_ppm=150_000)),
        lambda case: case.network.loss_ppm >= 1_000,
        lambda case: case.network.loss_ppm < 2_000,
        True,
    ),
    "of all clocks one is wrong, and less": (
        Case(BareRaft(), 1, clocks=(SLOW_CLOCK,) * 3),
        lambda case: any(clock.rate_ppm <= -500 for clock in case.clocks),
        lambda case: [clock.rate_ppm > -1_000 for clock in case.clocks if clock != ClockKnobs()],
        [True],
    ),
    "the chaos is short": (
        Case(BareRaft(ops=(ProposeOp(640 * MS, 1),)), 1),
        lambda case: any(op.at_ns >= 100 * MS for op in case.subject.ops),
        lambda case: case.chaos_ns < 202 * MS,
        True,
    ),
    "nothing is checked that need not be": (
        Case(BareRaft(thorough=True, steady=True), 1),
        lambda case: case.subject.thorough,
        lambda case: (case.subject.thorough, case.subject.steady),
        (True, False),
    ),
}


@pytest.mark.parametrize("what", PLANTED)
def test_shrinking_reduces_each_measure_of_a_test_case_to_its_minimum(what: str) -> None:
    case, fails, measure, smallest = PLANTED[what]
    assert measure(case) != smallest
    found = shrink(case, judged(lambda case: "planted" if fails(case) else "")).case
    assert fails(found)
    assert measure(found) == smallest


def test_shrinking_keeps_the_length_of_the_recovery_phase() -> None:
    """Without the recovery time, every run would fail for lack of progress."""
    assert shrink(big_case(), judged(lambda _: "liveness")).case.calm_ns == big_case().calm_ns


def test_shrinking_reserves_some_runs_for_shortening_the_remaining_faults() -> None:
    """Shortening the list could use up all runs."""
    case = replace(big_case(), plan=tuple(fault(kind, at, for_ms=512) for at, kind in enumerate(FaultKind)))

    def judge(case: Case) -> str:
        return "many" if len(case.plan) >= 20 else ""

    found = shrink(case, judged(judge), runs_max=200)
    assert found.runs == 200
    assert any(each.for_ns == MS for each in found.case.plan)


def test_shrinking_tries_no_case_twice() -> None:
    tried: list[Case] = []

    def run(case: Case) -> RunReport:
        tried.append(case)
        return judged(lambda case: "planted" if len(case.plan) > 3 and case.subject.ops else "")(case)

    shrink(big_case(), run)
    assert len({*tried}) == len(tried)


def test_shrinking_is_refused_for_a_case_without_a_violation() -> None:
    with pytest.raises(NothingToShrink, match="seed 7 breaks no guarantee"):
        shrink(expand(7), run_case)


def test_number_of_runs_is_bounded() -> None:
    runs: list[Case] = []

    def run(case: Case) -> RunReport:
        runs.append(case)
        return judged(lambda _: "always")(case)

    assert shrink(big_case(), run, runs_max=4).runs == len(runs) == 4


def test_each_shrinking_step_describes_its_change() -> None:
    heard: list[ShrinkStep] = []
    found = shrink(big_case(), judged(lambda _: "always"), on_step=heard.append)
    assert list(found.steps) == heard
    sizes = [step.size for step in heard]
    assert sizes == sorted(sizes, reverse=True)
    assert sizes[-1] == reductions_of(found.case).size_of(found.case)
    assert describe(found.case) == "0 operations"


def test_failure_from_a_vote_that_is_not_saved_shrinks_to_a_few_faults(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This test uses real runs, and the smallest case fails every time."""

    def keep_nothing(*_: object) -> None:
        return None

    monkeypatch.setattr(DurableLog, "_keep", keep_nothing)
    seed = next(seed for seed in range(60) if run_case(expand(seed)).violation is not None)
    found = shrink(expand(seed), run_case, runs_max=200)
    assert found.faults <= 3
    again = run_case(found.case)
    assert again.digest == found.report.digest
    assert str(again.violation) == str(found.report.violation)


def test_description_names_no_target_for_a_fault_that_strikes_all_members() -> None:
    plan = Fault(MS, FaultKind.CRASH, MS, node=2), Fault(MS, FaultKind.POWER_CUT, MS, node=2)
    assert describe(Case(BareRaft(voters=(1, 2, 3)), 0, plan=plan)).startswith(
        "crash of n2 at 1 ms for 1 ms, power-cut at 1 ms"
    )
