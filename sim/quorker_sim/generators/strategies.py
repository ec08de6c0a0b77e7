"""Provides the Hypothesis strategy behind `Simulation.cases`.

A failing case shrinks to a few short faults, because each list item is independent, durations are
powers of two, and seeds are small.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from typing import Final

from quorker_core.optional import installed_by
from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import MOMENTS, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.cases.subjects import CustomStep, UsersSimulation
from quorker_sim.world.units import MS

with installed_by("quorker[sim]"):
    from hypothesis import strategies as st

SEED_MAX: Final = 15
FAULTS_MAX: Final = 12
STEPS_MAX: Final = 16


@st.composite
def custom_cases(
    draw: st.DrawFn,
    like: Case[UsersSimulation],
    counts: Mapping[str, int],
    kinds: tuple[FaultKind, ...],
    *,
    has_steps: bool = False,
) -> Case[UsersSimulation]:
    """Draw a case with the simulation, the members and the duration of the case `like`. `counts`
    has the most steps that each workload and custom fault may get. `kinds` lists the built-in
    faults to use. With `has_steps`, a crash may wait for a step."""
    chaos_ms = like.chaos_ns // MS
    subject = like.subject.with_usual_settings()
    clients = st.integers(1, subject.clients)
    numbers = st.integers(0, (1 << 16) - 1)
    steps: list[CustomStep] = []
    for name, most in counts.items():
        step = st.builds(CustomStep, instants(chaos_ms), st.just(name), clients, numbers)
        steps += draw(st.lists(step, max_size=most))
    lasting = st.builds(_lasting, faults(kinds, subject.node_count, chaos_ms), _long_durations(chaos_ms))
    if has_steps:
        lasting = st.builds(_at_step, lasting, st.just(0) | st.integers(1, STEPS_MAX))
    case = replace(
        like,
        subject=replace(subject, custom=by_time(steps)),
        seed=draw(st.integers(0, SEED_MAX)),
        network=NetworkKnobs(outlive_ppm=like.network.outlive_ppm),
        disk=DiskKnobs(files=any(rule_of(kind).of == "files" for kind in kinds)),
        clocks=(),
        traps=(),
        plan=by_time(draw(st.lists(lasting, max_size=FAULTS_MAX))) if kinds else (),
    )
    return without_idle_faults(case)


def _lasting(fault: Fault, for_ns: int) -> Fault:
    return replace(fault, for_ns=for_ns)


def _at_step(fault: Fault, nth: int) -> Fault:
    if fault.waits or (nth and fault.kind is FaultKind.CRASH):
        return Fault(fault.at_ns, fault.kind, fault.for_ns, Target.ALL, step=Step.ANY, nth=max(1, nth))
    return fault


# Strategies are cached: creating one is slower than drawing from it.


@cache
def instants(chaos_ms: int) -> st.SearchStrategy[int]:
    """Return a strategy for a whole millisecond of the chaos phase, in nanoseconds."""
    return st.integers(0, chaos_ms).map(lambda ms: ms * MS)


DURATIONS: Final = st.integers(0, 9).map(lambda power: MS << power)
_TARGETS: Final = st.sampled_from((Target.ANY, Target.LEADER, Target.FOLLOWER))


@cache
def _long_durations(chaos_ms: int) -> st.SearchStrategy[int]:
    return st.integers(4, max(11, chaos_ms.bit_length() - 1)).map(lambda power: MS << power)


@cache
def faults(kinds: tuple[FaultKind, ...], nodes: int, chaos_ms: int) -> st.SearchStrategy[Fault]:
    """Return a strategy for one fault of one of these kinds."""
    return st.sampled_from(kinds).flatmap(lambda kind: _faults_of(kind, nodes, chaos_ms))


@cache
def _faults_of(kind: FaultKind, nodes: int, chaos_ms: int) -> st.SearchStrategy[Fault]:
    at = instants(chaos_ms)
    node = st.integers(1, nodes)
    amount = st.integers(*bounds_of(kind))
    return st.builds(Fault, at, st.just(kind), DURATIONS, _TARGETS, node, amount)


def bounds_of(kind: FaultKind) -> tuple[int, int]:
    """Return the lowest and highest amount of this kind of fault. For a transfer, 0 sends the
    request to the leader."""
    return {FaultKind.TRANSFER: (0, 7), FaultKind.CLIENT_CANCEL: MOMENTS}.get(kind, rule_of(kind).bounds)
