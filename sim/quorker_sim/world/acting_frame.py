"""Finds the code on whose behalf the simulator acts."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Final

ACTING_FOR: Final[list[Callable[[], FrameType | None]]] = []
"""While an event loop makes a call for a thread, the last function returns that thread's frame."""


def acting_frame() -> FrameType:
    """Return the caller's frame, or that of the thread for which the loop makes the call."""
    other = ACTING_FOR[-1]() if ACTING_FOR else None
    return other or sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
