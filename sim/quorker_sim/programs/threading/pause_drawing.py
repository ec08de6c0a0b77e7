"""Draws the fault `thread-pause`, from a random stream of its own.

A race shows if one thread stops between its check and its write until another request has passed.
So a pause begins at one of the switch points that follow a request, and lasts until the next
requests have had time to end. The pauses join the other faults of a seed instead of displacing
them, so a program with one thread loses no seed.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.programs.faults.gentle_seeds import Mix, mix_of
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND

POINTS_MAX: Final = (8, 16, 32, 128)  # Most requests pass a few points, but some far more.
PAUSES_MAX: Final = 24
OVERTAKING_MAX: Final = 3  # requests
REQUEST_MS: Final = (5, 500)  # what a pause allows for the last of them
LONGEST_NS: Final = 6 * SECOND
MILD: Final = (Mix.ONE_FAULT, Mix.ONE_CRASH, Mix.SILENCE, Mix.CANCELS)
HARSH_EVERY: Final = 3


def with_thread_pauses(case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
    """Add pauses if the user has named them in `kinds`, and by default to some seeds."""
    if not (_has_pauses(case.seed) if kinds is None else FaultKind.THREAD_PAUSE in kinds):
        return case
    return replace(case, plan=by_time((*case.plan, *_pauses(case))))


def _has_pauses(seed: int) -> bool:
    """Many crashes would end most pauses, and many held messages would keep requests apart."""
    mix = mix_of(seed)
    return mix in MILD or (mix is Mix.HARSH and not seed % HARSH_EVERY)


def _pauses(case: UsersCase) -> Iterator[Fault]:
    """Yield a pause for each request. If that has too few points, the pause strikes a later one."""
    draw = Stream(case.seed, "thread pauses")
    times = sorted(each.at_ns for each in case.subject.custom) or [draw.between(0, case.chaos_ns)]
    for number in draw.sample(range(len(times)), PAUSES_MAX):
        last = min(number + draw.between(1, OVERTAKING_MAX), len(times) - 1)
        for_ns = (times[last] - times[number]) // MS * MS + draw.log_uniform(*REQUEST_MS) * MS
        nth = draw.between(1, draw.choice(POINTS_MAX))
        yield Fault(
            times[number],
            FaultKind.THREAD_PAUSE,
            min(for_ns, LONGEST_NS),
            Target.ALL,
            step=Step.SWITCH_POINT,
            nth=nth,
        )
