"""Finds the body for which a thread works, although the thread has none of its context variables.

Python does not record who has started a thread or given it work. But whoever waits for the work
holds the thread, its future or its pool. So a thread belongs to a body whose frames hold one of
these. A thread that no body waits for is taken for a thread of the rest of the program.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future
from contextvars import Context
from inspect import currentframe
from types import FrameType
from typing import Any, Final, cast

from quorker.durable.frames import BRANCH_ENTRY, STEP_ENTRY, is_entry, is_users, running_frames, stack

_POOLS: Final = {"ThreadPoolExecutor": "_threads", "ThreadPool": "_pool"}  # where they keep their threads


def body_of_thread(body_threads: list[int]) -> Any:
    """Return the body that waits for the calling thread, or None. Bodies run in these threads."""
    future, running = _own_future(), running_frames()
    for thread in {*body_threads}:
        if (body := _body_that_holds(running.get(thread), future)) is not None:
            return body
    return None


def context_of_waiter() -> Context | None:
    """Return the context of the asyncio task that has passed the calling thread's work to
    `run_in_executor`, or None. asyncio keeps it with the callback that links the two futures."""
    for callback in [*getattr(_own_future(), "_done_callbacks", ())]:
        for cell in getattr(callback, "__closure__", None) or ():
            for _, context in getattr(cell.cell_contents, "_callbacks", None) or ():
                return cast("Context", context)
    return None


def _own_future() -> Future[Any] | None:
    """Return the future whose work the calling thread of a `ThreadPoolExecutor` does."""
    for frame in stack(currentframe()):
        if frame.f_globals.get("__name__") == "concurrent.futures.thread":
            return getattr(frame.f_locals.get("self"), "future", None)
    return None


def _body_that_holds(innermost: FrameType | None, future: Future[Any] | None) -> Any:
    frames: list[FrameType] = []
    for frame in stack(innermost):
        if is_entry(frame, STEP_ENTRY):
            break
        if is_entry(frame, BRANCH_ENTRY):
            return frame.f_locals["body"] if any(_holds(each, future) for each in frames) else None
        frames.append(frame)
    return None


def _holds(frame: FrameType, future: Future[Any] | None) -> bool:
    thread = threading.current_thread()
    for value in [*frame.f_locals.values()]:
        kind = type(cast("object", value))  # `isinstance` would evaluate lazy objects.
        items = [*value] if kind in (list, tuple, set, dict) else [value]
        if any(each is thread or (each is future and future) for each in items):
            return True
        if (
            kind.__name__ in _POOLS
            and is_users(frame)
            and thread in getattr(value, _POOLS[kind.__name__], ())
        ):
            return True
    return False
