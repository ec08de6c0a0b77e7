"""Limits the time of one try of a step. Each function raises `late` when the time is up."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from types import CodeType, FrameType
from typing import Any, Final, TypeVar

from quorker.durable.run import running_asyncio_task
from quorker.runtime.late_imports import trio

Function = TypeVar("Function", bound=Callable[..., Any])
_POSTPONE_SECONDS: Final = 0.001
_protected: Final[set[CodeType]] = set()


def not_interrupted(function: Function) -> Function:
    """Postpone the timeout of a step while this function runs. Its callees are not protected."""
    _protected.add(function.__code__)
    return function


async def await_within(seconds: float, start: Callable[[], Any], late: TimeoutError) -> Any:
    """Await an async step, and cancel it if it takes too long."""
    if running_asyncio_task() is None:
        with trio.move_on_after(seconds):
            return await start()
        raise late
    import asyncio

    limit = asyncio.timeout(seconds)
    try:
        async with limit:
            return await start()
    except TimeoutError as error:
        if limit.expired():
            raise late from error
        raise


class _TimeIsUp(BaseException):
    """Interrupts a sync step, even if it catches `Exception` in a loop."""


@contextmanager
def interrupting(seconds: float, late: TimeoutError) -> Generator[None]:
    """Interrupt a sync step with SIGALRM. This works only in the main thread."""

    def interrupt(_: int, frame: FrameType | None) -> None:
        if frame is None or frame.f_code not in _protected:
            raise _TimeIsUp
        signal.setitimer(signal.ITIMER_REAL, _POSTPONE_SECONDS)

    handler = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, seconds)
        yield
    except _TimeIsUp as error:
        raise late.with_traceback(error.__traceback__) from None
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, handler)


@contextmanager
def measuring(seconds: float, late: TimeoutError) -> Generator[None]:
    """Drop the late result of a step in a thread, which nothing can stop."""
    deadline = time.monotonic() + seconds
    yield
    if time.monotonic() > deadline:
        raise late
