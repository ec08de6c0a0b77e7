"""Draws what random times seldom bring about: requests that overlap, and faults at the steps that a
request causes. `Programs` and `Hosts` share these draws."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, Fault, FaultKind, Step, Target, by_time
from quorker_sim.cases.fault_rules import AT_STEPS
from quorker_sim.world.kernel import MS
from quorker_sim.world.randomness import Stream

K = FaultKind
GAPS: Final = (0, 2, 8)  # The requests of a burst are up to this many packets' times apart.
STEPS_MAX: Final = (4, 8, 16, 32)  # Most requests cause a few steps, but some far more.
FAULTS_MAX: Final = 12
MIXES: Final = ((K.CRASH,), (K.CRASH, K.CRASH, K.HOLD), (K.HOLD,))


def in_bursts(case: Case, gaps: Sequence[int] = GAPS) -> Case:
    """Move three in four requests close behind the request before."""
    draw, requests = Stream(case.seed, "bursts of requests"), [*case.custom]
    for number in range(1, len(requests)):
        if draw.below(4):
            at_ns = requests[number - 1].at_ns + draw.between(0, draw.choice(gaps) * case.network.median_ns)
            requests[number] = replace(requests[number], at_ns=min(requests[number].at_ns, at_ns))
    return replace(case, custom=tuple(requests))


def with_step_faults(
    case: Case, kinds: Sequence[FaultKind] | None, steps: Sequence[Step], long_hold_ns: int
) -> Case:
    """Add a fault at one of the next steps to up to half of the requests. `steps` are those that
    the code has. One of the held messages may be late by `long_hold_ns`."""
    draw = Stream(case.seed, "faults at steps")
    allowed = [kind for kind in AT_STEPS if kinds is None or kind in kinds]
    mixes = [mix for mix in MIXES if {*mix} <= {*allowed}]
    times = [request.at_ns for request in case.custom] or [draw.between(0, case.chaos_ns)]
    faults: list[Fault] = []
    if mixes:
        mix, most = draw.choice(mixes), min(FAULTS_MAX, (len(times) + 1) // 2)
        for at_ns in draw.sample(times, draw.between((most + 1) // 2, most)):
            is_crash = draw.choice(mix) is K.CRASH
            faults.append(_crash(draw, at_ns, steps) if is_crash else _hold(draw, at_ns, case))
        if faults[0].kind is K.HOLD and draw.below(2):
            faults[0] = replace(faults[0], for_ns=long_hold_ns)
    if Step.MID_SEND in steps:
        faults += (_cut(draw, draw.choice(times), kind) for kind in draw.sample(allowed, 2))
    return replace(case, plan=by_time((*case.plan, *faults)))


def _crash(draw: Stream, at_ns: int, steps: Sequence[Step]) -> Fault:
    """Return a crash with a quick restart. Some wait for one kind of step, so that the many sends
    of a program do not hide its few commits."""
    step, most = (Step.ANY, draw.choice(STEPS_MAX)) if draw.below(4) else (draw.choice(steps), STEPS_MAX[0])
    return Fault(
        at_ns, K.CRASH, draw.log_uniform(1, 30) * MS, Target.ALL, step=step, nth=draw.between(1, most)
    )


def _hold(draw: Stream, at_ns: int, case: Case) -> Fault:
    """Return a hold that lets other requests overtake its message."""
    for_ns = draw.log_uniform(case.chaos_ns // MS // 32, case.chaos_ns // MS // 2) * MS
    return Fault(at_ns, K.HOLD, for_ns, Target.ALL, nth=draw.between(1, draw.choice(STEPS_MAX[:-1])))


def _cut(draw: Stream, at_ns: int, kind: FaultKind) -> Fault:
    """Return a fault in the middle of a long message. It never strikes code that sends none."""
    for_ns = 0 if kind is K.CONNECTION_RESET else draw.log_uniform(10, 1_500) * MS
    return Fault(at_ns, kind, for_ns, Target.ALL, step=Step.MID_SEND, nth=draw.between(1, 3))
