"""Handles wall clocks that are set back.

From level 4 on, the store's wall time follows the leader's clock, also backwards. So that no job
waits for a time that a wrong clock once showed, a delay has also passed when log time says so.
"""

from typing import Final

from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.records.jobs import StateData

CLOCK_ERROR_MS: Final = 1000
"""The clocks of two leaders often differ slightly. A difference up to this size is not treated as a
change of the clock, so no due time is adjusted."""


def due_data(kernel: Kernel, due_wt: int, delay_ms: int | None) -> StateData:
    """Return the state data of a scheduled job. `delay_ms` is None if the job waits for an
    instant."""
    due: StateData = (("due_wt", due_wt),)
    if delay_ms is None or not kernel.at_level.follows_clock:
        return due
    return (*due, ("due_lt", max(1, kernel.lt + delay_ms)))


def set_back_ms(kernel: Kernel, lt: int, wt: int) -> int:
    """Return by how much the leader's clock was set back since the last entry, or 0 if that is no
    more than `CLOCK_ERROR_MS`."""
    if not kernel.at_level.follows_clock:
        return 0
    by_ms = kernel.wt + max(0, lt - kernel.lt) - wt
    return by_ms if by_ms > CLOCK_ERROR_MS else 0
