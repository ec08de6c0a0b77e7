"""Lets the wall clocks of `Hosts` jump, undoes these jumps, and tells of wrong clocks.

The jumps have a random stream of their own, and never aim at the busiest host, whose choice depends
on earlier faults. So they do not change the run of a protocol that ignores the wall clock.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time
from quorker_sim.cases.fault_table import HOUR_MS
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.stories.story import Story
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.phrases import format_duration
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

JUMPS: Final = (FaultKind.WALL_JUMP, FaultKind.WALL_STEP)
JUMPS_MAX: Final = 6
SMALLEST_MS: Final = 10
HOPS_MAX: Final = 8  # A jump that aims at a request follows it within this many packets' times.


def with_jumps(case: UsersCase) -> UsersCase:
    """Add jumps of wall clocks in half of the seeds."""
    draw = Stream(case.seed, "jumps of wall clocks")
    if draw.below(2):
        return case
    jumps = [_jump(case, draw) for _ in range(draw.between(1, JUMPS_MAX))]
    return replace(case, plan=by_time((*case.plan, *jumps)))


def _jump(case: UsersCase, draw: Stream) -> Fault:
    """Return a jump in either direction. Half of the jumps strike while a request is under way."""
    at_ns = draw.below(case.chaos_ns)
    if case.subject.custom and draw.below(2):
        at_ns = draw.choice(case.subject.custom).at_ns + draw.below(HOPS_MAX * case.network.median_ns)
    amount = draw.choice((-1, 1)) * draw.log_uniform(SMALLEST_MS, HOUR_MS)
    node = draw.choice(case.nodes)
    return Fault(min(at_ns, case.chaos_ns), FaultKind.WALL_JUMP, 0, node=node, amount=amount)


class HostClocks:
    """Watches the clocks of one run. Its lines are the nemesis's, which no story leaves out."""

    def __init__(self, clocks: Mapping[int, NodeClock], story: Story | None) -> None:
        self._clocks = clocks
        self._story = story
        self._jumped_ms = Counter[int]()

    def tell_errors(self) -> None:
        """Tell which clocks are wrong from the start, because no fault announces them."""
        for number, clock in self._clocks.items():
            if errors := clock.errors():
                self._tell(f"n{number} has a clock that {errors}")

    def undo_later(self, jump: Fault) -> None:
        self._jumped_ms[jump.node] += jump.amount

    def undo_jumps(self) -> None:
        """Undo the jumps that `undo_later` has got, as a time server would."""
        for number, jumped_ms in sorted(self._jumped_ms.items()):
            if jumped_ms:
                self._clocks[number].jump_wall(-jumped_ms)
                way = "back" if jumped_ms > 0 else "ahead"
                size = format_duration(abs(jumped_ms) * MS)
                self._tell(f"the wall clock of n{number} is corrected, and jumps {way} by {size}")
        self._jumped_ms.clear()

    def _tell(self, text: str) -> None:
        if self._story is not None:
            self._story.add(NEMESIS, EventKind.NOTE, text, outlined=1)
