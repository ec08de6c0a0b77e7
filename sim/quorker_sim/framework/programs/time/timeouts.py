"""Holds the one rule for the timeouts and sleeps of programs: a positive timeout lets time pass.

A host's clocks show whole milliseconds, as floats. So the remainder `deadline - monotonic()` can be
1e-13 s. If a wait took only that long, the clock would show the same time afterwards, and a loop
around the wait would never reach its deadline. No real wait is that short either.
"""

from __future__ import annotations

import math
from typing import Final

WAIT_SECONDS_MIN: Final = 5e-5  # the default timer slack of Linux


def duration_of(timeout: float | None) -> float:
    """Return the seconds after which a wait with this timeout ends. None means no timeout."""
    if timeout is None:
        return math.inf
    return max(timeout, WAIT_SECONDS_MIN) if timeout > 0 else timeout
