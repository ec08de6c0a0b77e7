"""Reads the clocks of a real node. The core gets their values with each input."""

from __future__ import annotations

import time
from functools import partial
from typing import Final

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_clock_ns: Final = time.monotonic_ns if _CLOCK is None else partial(time.clock_gettime_ns, _CLOCK)  # Windows


def monotonic_ms() -> int:
    """Return milliseconds that never jump, and count while the machine is suspended (guarantee
    T3)."""
    return _clock_ns() // 1_000_000


def wall_ms() -> int:
    """Return milliseconds since the epoch; may jump."""
    return time.time_ns() // 1_000_000
