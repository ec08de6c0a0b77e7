"""Finds out where a task was when its timeout stopped it.

A trio task is unwound by `Cancelled`, whose traceback has its frames. An asyncio task or a thread
runs elsewhere, so the code that waits for it adds its stack to that exception as a note. A worker
process prints its stack with `faulthandler`, which works even while C code keeps the GIL.
"""

import os
import re
import signal
import sys
import threading
import traceback
from collections.abc import Iterable
from itertools import dropwhile
from pathlib import Path
from types import FrameType
from typing import Final, TypeAlias, cast

from quorker.values.failure import TRACE_BYTES_MAX

STACK_SIGNAL: Final[int] = getattr(signal, "SIGRTMAX", getattr(signal, "SIGINFO", 0))
"""A worker process prints its stack at this signal, which tasks are unlikely to use. Windows has
neither signal, and no worker processes."""
FRAMES_MAX: Final = 100
_HEADING: Final = "The task was here when it was stopped (most recent call last):\n"
_DUMP_HEADING: Final = b"(most recent call first):\n"
_DUMP_LINE: Final = re.compile(r'  File "(.*)", line (\d+) in (.*)\n')
_DUMP_END: Final = re.compile(rb'  File "<string>", line \d+ in <module>\n$|  \.\.\.\n$')
# `faulthandler` writes only ASCII.
_ESCAPE: Final = re.compile(r"\\(?:x([0-9a-f]{2})|u([0-9a-f]{4})|U([0-9a-f]{8}))")
_OWN_FOLDER: Final = f"{Path(__file__).parents[1]}{os.sep}"
_RUNNER_FILE: Final = re.compile(r"^<|[/\\]((trio|outcome|asyncio)[/\\]|(threading|contextlib)\.py$)")

Place: TypeAlias = tuple[str, int, str]  # the file, line and function of a frame


def stack_of_cancelled(error: BaseException) -> str:
    """Return where `error` interrupted a task. If it interrupted several subtasks, follow the
    first."""
    places: list[Place] = []
    while True:
        if noted := [note for note in getattr(error, "__notes__", ()) if note.startswith(_HEADING)]:
            return str(noted[-1])
        places += [_place(frame, line) for frame, line in traceback.walk_tb(error.__traceback__)]
        if not isinstance(error, BaseExceptionGroup):
            return _as_text(places)
        error = cast("BaseExceptionGroup[BaseException]", error).exceptions[0]


def stack_of_thread(thread: threading.Thread | None) -> str:
    frame = thread and sys._current_frames().get(thread.ident or 0)  # pyright: ignore[reportPrivateUsage]  # It is documented.
    return _as_text([_place(*each) for each in traceback.walk_stack(frame)][::-1]) if frame else ""


def stack_of_coroutine(coroutine: object, thread: threading.Thread | None) -> str:
    """Return where a coroutine waits, or where it blocks the `thread` of its event loop."""
    if getattr(coroutine, "cr_running", False):
        return stack_of_thread(thread)
    places: list[Place] = []
    while frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "gi_frame", None):
        places.append(_place(frame, frame.f_lineno))
        coroutine = getattr(coroutine, "cr_await", None) or getattr(coroutine, "gi_yieldfrom", None)
        if frame.f_code.co_name == "watch_for_blocking":  # It steps through the attempt without an await.
            coroutine = frame.f_locals.get("attempt")
    return _as_text(places)


def is_whole_dump(output: bytes) -> bool:
    return _DUMP_END.search(output[-100:]) is not None


def stack_of_dump(output: bytes) -> str:
    """Return the stack that `faulthandler` has written at the end of `output`."""
    dump = output.partition(_DUMP_HEADING)[2].decode(errors="replace")
    dump = _ESCAPE.sub(lambda found: chr(int(found[1] or found[2] or found[3], 16)), dump)
    return _as_text([(file, int(line), name) for file, line, name in _DUMP_LINE.findall(dump)][::-1])


def _place(frame: FrameType, line: int) -> Place:
    return frame.f_code.co_filename, line, frame.f_code.co_name


def _as_text(places: Iterable[Place]) -> str:
    """Format a stack like a traceback, from the first frame of the user's code."""
    shown = [(*each, None) for each in dropwhile(_is_runner, places)][-FRAMES_MAX:]
    text = "".join(traceback.StackSummary.from_list(shown).format()).encode(errors="backslashreplace")
    return _HEADING + text[len(_HEADING) - TRACE_BYTES_MAX :].decode(errors="ignore") if text else ""


def _is_runner(place: Place) -> bool:
    return place[0].startswith(_OWN_FOLDER) or _RUNNER_FILE.search(place[0]) is not None
