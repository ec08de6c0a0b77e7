"""Sets the wall clocks of `Hosts` back while messages are lost.

An expiry is the usual remedy for a lost message, as for the invalidation of a cache. If it uses the
wall clock, a clock that is set back defeats it. Jumps at random times seldom come between the start
of such a timer and the loss, so some seeds place them there.

All clocks first jump ahead, and return when the loss begins. A timer from before the loss then runs
late for the rest of the run, and also in `check`, where a single jump would have been undone.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time
from quorker_sim.cases.fault_table import HOUR_MS
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import SECOND

K = FaultKind
LOSSES: Final = (K.ISOLATE, K.DEAF, K.MUTE, K.LINK, K.SPLIT, K.CONNECTION_RESET)
SET_BACK_EVERY: Final = 4  # seeds, and all in which a loss outlasts common timers
LONG_NS: Final = 5 * SECOND
SMALLEST_MS: Final = 60_000


def with_clocks_set_back(case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
    """Add such jumps for a long loss, or else the last one, if the user's `kinds` allow them."""
    losses = [fault for fault in case.plan if fault.kind in LOSSES and fault.at_ns]
    if not losses or (kinds is not None and K.WALL_JUMP not in kinds):
        return case
    loss = max(losses, key=lambda fault: (fault.for_ns >= LONG_NS, fault.at_ns + fault.for_ns))
    draw = Stream(case.seed, "clocks set back")
    if loss.for_ns < LONG_NS and draw.below(SET_BACK_EVERY):
        return case
    ms = draw.log_uniform(SMALLEST_MS, HOUR_MS)
    jumps = (
        Fault(at_ns, K.WALL_JUMP, 0, node=node, amount=amount)
        for at_ns, amount in ((0, ms), (loss.at_ns, -ms))
        for node in case.nodes
    )
    return replace(case, plan=by_time((*case.plan, *jumps)))
