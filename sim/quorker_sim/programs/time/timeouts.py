"""Holds the one rule for the timeouts and sleeps of programs: a positive timeout lets time pass.

A host's clocks show whole milliseconds, as floats. So the remainder `deadline - monotonic()` can be
1e-13 s. If a wait took only that long, the clock would show the same time afterwards, and a loop
around the wait would never reach its deadline. No real wait is that short either.
"""

import asyncio
import math
import sys
from contextlib import suppress
from typing import Any, Final

import trio

WAIT_SECONDS_MIN: Final = 5e-5  # the default timer slack of Linux


def duration_of(timeout: float | None) -> float:
    """Return the seconds after which a wait with this timeout ends. None means no timeout."""
    if timeout is None:
        return math.inf
    return max(timeout, WAIT_SECONDS_MIN) if timeout > 0 else timeout


def seconds_to_timeout() -> float:
    """Return how long the current async task can wait before a timeout may cancel it."""
    with suppress(RuntimeError):
        return _seconds_to_timer(asyncio.get_running_loop())
    with suppress(RuntimeError):
        return trio.current_effective_deadline() - trio.current_time()
    return math.inf


def _seconds_to_timer(loop: Any) -> float:
    """asyncio does not say which task a timer cancels, so each timer counts. anyio does say it."""
    timers = [each for each in loop._scheduled if not each.cancelled()]
    deadline = math.inf
    if anyio := sys.modules.get("anyio._backends._asyncio"):
        timers = [each for each in timers if getattr(each._callback, "__module__", "") != anyio.__name__]
        deadline = sys.modules["anyio"].current_effective_deadline()
    return float(min([deadline, *(each.when() for each in timers)]) - loop.time())
