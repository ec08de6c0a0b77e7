"""Draws the faults that wait for calls of the storage API.

A case is drawn before its programs run, so all programs beside a cluster get these faults. They
come from a stream of their own, and a fault that waits in vain changes nothing in a run.
"""

from collections.abc import Sequence
from typing import Final

from quorker_sim.cases.case import UsersCase, with_plan
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.harness.step_drawing import request_times
from quorker_sim.programs.faults.gentle_seeds import Mix, mix_of
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
CALLS_MAX: Final = (5, 6, 10)  # A job takes a fetch, a renewal, a read and a few commits.
BEFORE_WORK_MAX: Final = 4  # the calls with which a server usually begins a job
LEFT_ALONE: Final = (Mix.NO_FAULT, Mix.ONE_FAULT, Mix.ONE_CRASH, Mix.SILENCE, Mix.CANCELS)


def with_gentle_call_faults(case: UsersCase) -> UsersCase:
    return case if mix_of(case.seed) in LEFT_ALONE else with_call_faults(case, None)


def with_call_faults(case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
    """Add faults of the `kinds` that the user allows. In even seeds, a host crashes after most
    requests, and in odd seeds, some calls are late. All seeds freeze a host for longer than its
    session lasts. Further pauses would leave no server that takes over its job."""
    draw = Stream(case.seed, "faults at calls")
    first, second, *others = (*request_times(case, draw), draw.between(0, case.chaos_ns))
    faults = [_pause(draw, case, first)]
    if case.seed % 2:
        faults += (_at_call(draw, at_ns, K.HOLD) for at_ns in (second, *others[::3]))
    else:
        faults += (_at_call(draw, at_ns, K.CRASH) for at_ns in others or [first])
        faults.append(_at_call(draw, second, K.CLIENT_CRASH))
    return with_plan(case, (fault for fault in faults if kinds is None or fault.kind in kinds))


def _pause(draw: Stream, case: UsersCase, at_ns: int) -> Fault:
    ttl_ms = case.of(SimulationOnStack).subject.jobs.ttl_ms
    for_ns = draw.between(ttl_ms * 3 // 2, ttl_ms * 3) * MS
    nth = draw.between(1, BEFORE_WORK_MAX)
    return Fault(at_ns, K.PAUSE, for_ns, Target.ALL, step=Step.AFTER_CALL, nth=nth)


def _at_call(draw: Stream, at_ns: int, kind: FaultKind) -> Fault:
    ms = draw.log_uniform(20, 800) if kind is K.HOLD else draw.log_uniform(1, 30)
    step = Step.BEFORE_CALL if kind is K.HOLD or not draw.below(4) else Step.AFTER_CALL
    nth = draw.between(1, 2 if kind is K.CLIENT_CRASH else draw.choice(CALLS_MAX))
    return Fault(at_ns, kind, ms * MS, Target.ALL, step=step, nth=nth)
