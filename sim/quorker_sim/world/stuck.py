"""Describes a run that is stuck inside one step. `runner/watchdog.py` detects that."""

import sys
from pathlib import Path
from traceback import walk_stack
from types import FrameType, TracebackType
from typing import Final

from quorker_sim.world.violation import Violation

DEBUGGERS: Final = ("bdb", "pydevd", "_pydevd")
FRAMES_SHOWN: Final = 12
RUNTIMES: Final = sys.stdlib_module_names | {"trio", "anyio", "outcome"}


class Hang(Violation):
    """Reports a run that was stuck. It is not repeated for a story or for shrinking, because each
    repetition would hang again."""


class Stuck(BaseException):
    """Unwinds a run that hangs in `frame`, past each `except Exception` of the code under test."""

    def __init__(self, frame: FrameType) -> None:
        super().__init__(frame)
        self.hang = hang_in(frame)


def hang_in(frame: FrameType) -> Hang:
    place = f"{frame.f_code.co_qualname} ({Path(frame.f_code.co_filename).name})"
    hang = Hang("event budget", f"the run hangs in {place}")
    callers: TracebackType | None = None
    for each, line in [*walk_stack(frame)][:FRAMES_SHOWN]:
        callers = TracebackType(callers, each, each.f_lasti, line or each.f_code.co_firstlineno)
    hang.__cause__ = TimeoutError("this step does not end").with_traceback(callers)
    return hang


def is_in_debugger(frame: FrameType) -> bool:
    return any(each.f_globals.get("__name__", "").startswith(DEBUGGERS) for each, _ in walk_stack(frame))


def is_debugged() -> bool:
    return any(map(is_in_debugger, sys._current_frames().values()))  # pyright: ignore[reportPrivateUsage]
