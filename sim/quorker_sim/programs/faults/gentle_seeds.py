"""Draws the gentle seeds of `Programs`, with which a search begins.

Most bugs of applications need two requests that overlap, and at most one fault. In a run that is
crowded with faults, half of the calls fail, each crash repeats the program's slow start, and the
story is long. So a gentle seed has all requests of its workloads, in bursts, on the network of a
data centre. It has no fault, one fault, or faults of one kind and perhaps wrong clocks.

A seed alone must decide its case, whichever search runs it. The order therefore repeats, and a
search from any multiple of 1,000 begins gently. After the opening, most seeds are harsh, because
only they draw the rare kinds of fault.
"""

from collections.abc import Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.faults import FaultKind, Step
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.harness.durations import QUIET_EVERY
from quorker_sim.harness.step_drawing import (
    at_steps,
    in_bursts,
    with_crashes,
    with_cuts,
    with_holds,
    with_late_commits,
    with_lost_replies,
)
from quorker_sim.programs.faults.fault_drawing import LIKELY, FaultDrawing, draw_cancels, with_followers
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND, US

LONG_HOLD_NS: Final = 6 * SECOND  # Many libraries give up after 5 seconds.
FAST_NS: Final = (50 * US, 200 * US)  # With these latencies, 400 SQL statements fit into a second.
SLOW_NS: Final = (MS, 8 * MS)
GAPS: Final = (0, 8, 32, 128)  # The requests of a burst are up to this many packets' times apart.
FIRST_REQUESTS: Final = 6  # For a quick story, the first seed halves a workload, but not below this.
BURSTS: Final = (2, 3, 2, 3, 2, 3, None, 1, 2, None)
"""Limits the requests of a burst, by seed. A call costs more CPU time the more calls overlap."""


class Mix(Enum):
    NO_FAULT = auto()
    ONE_CRASH = auto()
    ONE_FAULT = auto()  # It waits for no step, so it strikes even a program that does little.
    SILENCE = auto()  # one silent crash, which leaves half-open connections
    HOLDS = auto()
    CANCELS = auto()
    CRASHES = auto()
    LOST_REPLIES = auto()
    HARSH = auto()


M = Mix
OPENING: Final = (
    M.NO_FAULT,     M.ONE_FAULT, M.ONE_CRASH, M.HOLDS,
    M.LOST_REPLIES, M.HOLDS,     M.CANCELS,   M.HARSH,
    M.CRASHES,      M.HOLDS,     M.HARSH,     M.HARSH,
    M.CANCELS,      M.SILENCE,   M.HARSH,     M.CANCELS,
    M.HARSH,        M.HARSH,     M.HARSH,     M.HARSH,
)  # fmt: skip
LATER: Final = (
    M.HARSH,        M.ONE_FAULT,    M.HARSH,   M.HARSH,
    M.HARSH,        M.HOLDS,        M.CANCELS, M.HARSH,
    M.HARSH,        M.HOLDS,        M.HARSH,   M.HARSH,
    M.HARSH,        M.LOST_REPLIES, M.HARSH,   M.HARSH,
    M.HARSH,        M.HARSH,        M.HARSH,   M.HARSH,
)  # fmt: skip
"""A harsh seed draws its faults by its column. The last two also disturb the clients. The second
only holds messages, so a gentle seed in that column displaces no rare fault."""
OPENING_EVERY: Final = 1_000
FAST_EVERY: Final = 20  # With `faults=[]`, these seeds get the network and the bursts of a gentle seed.


def mix_of(seed: int) -> Mix:
    place = seed % OPENING_EVERY
    return OPENING[place] if place < len(OPENING) else LATER[place % len(LATER)]


def swept_kind(seed: int, *, has_database: bool) -> FaultKind | None:
    """Return the kind of fault that a seed sweeps over long requests. Only the seeds that have no
    rare fault to lose do that."""
    match mix_of(seed):
        case M.HOLDS:
            return FaultKind.HOLD
        case M.HARSH if seed % QUIET_EVERY == 1:
            return FaultKind.HOLD
        case M.CANCELS:
            return FaultKind.CLIENT_CANCEL
        case M.CRASHES | M.ONE_FAULT:
            return FaultKind.CRASH
        case M.LOST_REPLIES if not has_database:
            return FaultKind.CRASH
        case _:
            return None


def without_faults(case: UsersCase) -> UsersCase:
    """Return the case in a healthy world, in most seeds with overlapping requests."""
    median_ns = Stream(case.seed, "fast network").between(*FAST_NS)
    network = replace(case.network, median_ns=median_ns)
    case = replace(case, network=network, clocks=(), plan=(), traps=())
    return in_bursts(case, GAPS, BURSTS[case.seed % len(BURSTS)])


def with_slow_and_fast_periods(case: UsersCase) -> UsersCase:
    """Return the case with a network for programs that use a service. Some of their bugs need late
    messages, but a call with hundreds of round trips must still end within a second."""
    median_ns = Stream(case.seed, "slow network").log_uniform(*SLOW_NS)
    subject = replace(case.of(SimulationOnStack).subject, fast_periods=True)
    return replace(case, subject=subject, network=replace(case.network, median_ns=median_ns))


def with_gentle_faults(case: UsersCase, faults: FaultDrawing, steps: Sequence[Step]) -> UsersCase:
    """Return the case of a seed that is not harsh. `steps` are those that its programs can take."""
    clocks = case.clocks
    case = without_faults(case)
    has_database = Step.BEFORE_STATEMENT in steps
    match mix := mix_of(case.seed):
        case M.HOLDS:
            case = with_holds(case, LONG_HOLD_NS)
            case = with_late_commits(case) if has_database else case
        case M.ONE_CRASH:
            case = with_crashes(case, steps)
        case M.LOST_REPLIES if has_database:
            case = with_lost_replies(case, at_steps(None))
        case M.CRASHES | M.LOST_REPLIES:
            case = with_cuts(with_crashes(case, steps), at_steps(None))
        case M.ONE_FAULT | M.SILENCE:
            kinds = LIKELY if mix is M.ONE_FAULT else [FaultKind.SILENT_CRASH]
            case = without_idle_faults(replace(case, plan=by_time(faults.drawn(case, kinds))))
        case M.CANCELS:
            case = with_followers(replace(case, plan=by_time(draw_cancels(case))))
        case _:
            pass
    if mix in (M.ONE_CRASH, M.ONE_FAULT, M.SILENCE):
        return replace(case, plan=tuple(Stream(case.seed, "one fault").sample(case.plan, 1)))
    return case if mix is M.NO_FAULT else replace(case, clocks=clocks)
