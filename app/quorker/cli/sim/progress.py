"""Shows on a terminal how far a long simulated run has come."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from time import monotonic
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.world.units import SECOND

QUIET_SECONDS: Final = 2.0  # A shorter run shows nothing.
REDRAW_SECONDS: Final = 0.25
CLEAR_LINE: Final = "\r\x1b[K"


@contextmanager
def progress_line(case: Case) -> Generator[Callable[[int], None] | None]:
    """Yield the `on_progress` of a run, or None if stderr is no terminal. The line is erased after
    the block."""
    if not sys.stderr.isatty():
        yield None
        return
    due = monotonic() + QUIET_SECONDS
    is_drawn = False

    def show(at_ns: int) -> None:
        nonlocal due, is_drawn
        if monotonic() < due:
            return
        due = monotonic() + REDRAW_SECONDS
        is_drawn = True
        _write(
            f"seed {case.seed}: {at_ns // SECOND} s simulated; the plan ends at {case.chaos_ns // SECOND} s"
        )

    try:
        yield show
    finally:
        if is_drawn:
            _write("")


def _write(text: str) -> None:
    print(CLEAR_LINE + text, end="", file=sys.stderr, flush=True)
