"""Cases drawn by Hypothesis keep all promises, and a planted bug ends in a small counterexample.

Hypothesis profiles set the number of examples: `make hypothesis` runs thousands.
"""

from contextlib import suppress
from dataclasses import fields
from typing import Any, Final

import pytest
from hypothesis import HealthCheck, Phase, find, given, settings
from hypothesis.errors import NoSuchExample
from hypothesis.strategies import SearchStrategy, integers

from quorker_sim import run
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs, DiskKnobs
from quorker_sim.cases.fault_table import On, kinds_on
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.stack_limits import OF_REAL_PROCESSES
from quorker_sim.cluster.generators.faults import kinds_of_faults
from quorker_sim.cluster.generators.on_stack import AROUND_CLIENTS
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.generators.strategies import bounds_of, faults
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.search.reductions import has_part, part_of
from quorker_sim.workloads.profiles import PROFILES, expand
from tests.support.case_strategies import (
    CHANGES,
    CHOICES,
    CLIENT_OP_KINDS,
    MEMBER_OP_KINDS,
    client_ops,
    details_of,
    jobs_cases,
    member_ops,
    parts_of,
    raft_cases,
)

SLOW = (HealthCheck.too_slow, HealthCheck.data_too_large)


@pytest.mark.slow
@settings(suppress_health_check=SLOW)
@given(raft_cases())
def test_raft_members_keep_their_guarantees(case: Case) -> None:
    finished = run(case)
    assert finished.violation is None, finished.tell()


@pytest.mark.slow
@settings(suppress_health_check=SLOW, max_examples=settings().max_examples // 4)
@given(jobs_cases())
def test_members_with_jobs_keep_their_guarantees(case: Case) -> None:
    finished = run(case)
    assert finished.violation is None, finished.tell()


def test_planted_bug_shrinks_to_a_case_with_at_most_three_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    def keep_nothing(*_: object) -> None:
        return None

    monkeypatch.setattr(DurableLog, "_keep", keep_nothing)
    found = find(
        raft_cases(),
        lambda case: run_case(case).violation is not None,
        settings=settings(
            max_examples=200,
            deadline=None,
            database=None,
            derandomize=True,
            phases=(Phase.generate, Phase.shrink),
        ),
    )
    assert len(found.plan) + len(found.traps) <= 3
    assert not found.subject.ops


# ---------------------------------------------------------------------- everything is drawn

GROUPS: Final = {"raft", "network", "disk", "machine", "sizes"}
FLAGS: Final = {"dead_in_calm", "thorough", "steady", "spares", "voters", "jobs"}
OTHERS: Final = {
    "store",
    "moves",
    "seed",
    "chaos_ns",
    "calm_ns",
    "events_max",
    "plan",
    "traps",
    "ops",
    "clocks",
    "real",
    "restores",
    "application",
    "prompt",
    "simulation",
    "cold_start",
    "resets_clocks",
    "monotonic_restarts",
    "waits_for_servers",
    "counts_calls",
    "loses_commits",
    "fast_periods",
    "keep_going",
    "rejoin_if_empty",
    "disk_trial",
    "timing",
    "custom",
    "deployment",
    "round_trips",
}


@pytest.fixture(scope="module")
def expanded() -> list[Case]:
    return [expand(seed, profile) for profile in PROFILES.values() for seed in range(150)]


def drawn[T](strategy: SearchStrategy[T], count: int) -> list[T]:
    """`count` examples, the same every time."""
    found: list[T] = []

    @settings(
        max_examples=count, deadline=None, database=None, derandomize=True, phases=(Phase.generate,),
        suppress_health_check=SLOW,
    )  # fmt: skip
    @given(strategy)
    def keep(item: T) -> None:
        found.append(item)

    keep()
    return found


@pytest.fixture(scope="module")
def examples() -> list[Case]:
    return drawn(raft_cases(ops_max=2), 150) + drawn(jobs_cases(ops_max=2), 150)


def knobs_of(case: Case, cls: type[Any]) -> list[Any]:
    sections = (*(part_of(case, name) for name in (*GROUPS, "jobs") if has_part(case, name)), *case.clocks)
    return [section for section in sections if isinstance(section, cls)]


@pytest.mark.slow
def test_hypothesis_strategy_covers_every_setting_that_seeds_vary(expanded: list[Case]) -> None:
    for cls, table in CHOICES.items():
        for each in fields(cls):
            # These strategies do not use the stack engine, and only `waits` has `reliable` runs.
            if each.name in (*OF_REAL_PROCESSES, "reliable"):
                continue
            values = {getattr(knobs, each.name) for case in expanded for knobs in knobs_of(case, cls)}
            assert len(values) < 2 or each.name in table, f"{cls.__name__}.{each.name} is not in the strategy"
        assert {*table} <= {each.name for each in fields(cls)}


def test_every_field_of_a_case_is_either_generated_or_listed_as_fixed() -> None:
    """A new field must be drawn, or listed here as fixed."""
    assert {each.name for each in fields(CaseKeys)} == GROUPS | FLAGS | OTHERS


def is_generated(cls: type[Any], name: str, value: object) -> bool:
    """Search for the value. A fixed sample may lack it by chance."""
    with suppress(NoSuchExample):
        find(
            raft_cases(ops_max=2) | jobs_cases(ops_max=2),
            lambda case: any(getattr(knobs, name) == value for knobs in knobs_of(case, cls)),
            settings=settings(max_examples=2_000, database=None, derandomize=True, phases=(Phase.generate,)),
        )
        return True
    return False


@pytest.mark.slow
def test_hypothesis_generates_every_listed_value_of_each_setting(examples: list[Case]) -> None:
    for cls, table in CHOICES.items():
        for name, choices in table.items():
            for value in {*choices}:
                assert is_generated(cls, name, value), f"{cls.__name__}.{name} is never {value}"
    for name in FLAGS:
        assert len({str(part_of(case, name)) for case in examples if has_part(case, name)}) > 1, name


@pytest.mark.slow
def test_hypothesis_generates_every_kind_of_fault(expanded: list[Case]) -> None:
    kinds = kinds_of_faults(jobs=True, files=True, spares=0)
    assert {*kinds} == {*kinds_on(On.CORE)}, "even those that no seed draws"
    for kind in kinds:
        assert {fault.kind for fault in drawn(faults((kind,), 3, 500), 3)} == {kind}
    for case in expanded:
        keys = CaseKeys.of(case)
        allowed = kinds_of_faults(
            jobs=keys.jobs is not None, files=case.disk.files, spares=keys.spares, steady=keys.steady
        )
        assert {fault.kind for fault in case.plan} <= {
            *allowed,
            *(
                (*AROUND_CLIENTS, "diverge", "line-drop", "connection-drop")
                if isinstance(case.subject, OnStack)
                else ()
            ),
        }


@pytest.mark.slow
def test_hypothesis_generates_every_kind_of_operation() -> None:
    of_members = (*MEMBER_OP_KINDS, *CHANGES, OpKind.RECONFIGURE)
    assert {*of_members, *CLIENT_OP_KINDS} == {*OpKind} - {OpKind.USE}  # USE needs an App
    for asked, kinds in (
        (member_ops(500, 4, 0), MEMBER_OP_KINDS),
        (member_ops(500, 4, 1), of_members),
        (client_ops(500, 2, 4, 0), CLIENT_OP_KINDS),
        (client_ops(500, 2, 4, 1), (*CLIENT_OP_KINDS, *CHANGES)),
    ):
        found = {op.kind for op in drawn(asked, 10 * len(kinds))}
        assert found <= {*kinds}
        assert len(found) >= len(kinds) // 2


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in OpKind if parts_of(kind)])
def test_hypothesis_generates_every_option_of_an_operation(kind: OpKind) -> None:
    for name, details in details_of(kind, integers(1, 4)).items():
        _, values = parts_of(kind)[name]
        seen = {*drawn(details, 100)}
        if len(values) > 256:
            assert len(seen) >= 4, name
        else:
            assert len(seen) >= min(len({*values}), 4), name
            assert seen <= {*values}


@pytest.mark.slow
def test_fault_amounts_from_seeds_are_within_the_bounds_of_the_strategy(expanded: list[Case]) -> None:
    for case in expanded:
        if CaseKeys.of(case).disk_trial:  # These runs plan their own amounts, and no strategy draws them.
            continue
        for fault in case.plan:
            low, high = bounds_of(fault.kind)
            assert low <= fault.amount <= high, f"{fault.kind} of amount {fault.amount}"


@pytest.mark.slow
def test_every_drawn_case_is_within_the_limits(examples: list[Case]) -> None:
    for case in examples:
        check_case(case, "drawn")


@pytest.mark.slow
def test_simplest_generated_cases_have_no_faults_and_default_settings() -> None:
    """Shrinking ends at these cases if no detail matters."""
    for strategy in (raft_cases(), jobs_cases()):
        case = find(strategy, lambda _: True, settings=settings(database=None, derandomize=True))
        assert (case.plan, case.traps, case.subject.ops, case.subject.dead_in_calm) == ((), (), (), 0)
        assert (case.subject.voters, case.subject.spares, case.subject.thorough, case.subject.steady) == (
            3,
            0,
            False,
            False,
        )
        assert case.disk == DiskKnobs(latency="constant")
        assert {*case.clocks} == {ClockKnobs()}
