"""Limits the time of one try of a step. Each function raises `late` when the time is up.

A sync step that waits in C code cannot be interrupted from inside its process. The worker then
gives up on its process or thread; see `quorker.worker.step_watch`.
"""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from types import CodeType, FrameType
from typing import Any, Final, TypeVar

from quorker.durable.frames import running_asyncio_task
from quorker.runtime.late_imports import trio
from quorker_transport.machine import this_machine

T = TypeVar("T")
Function = TypeVar("Function", bound=Callable[..., Any])
_POSTPONE_SECONDS: Final = 0.001
CANCELS_MAX: Final = 4
"""asyncio cancels a task only once, and a driver may then wait for its query again when it closes
its connection. So a late step is cancelled again each second."""
_protected: Final[set[CodeType]] = set()


def not_interrupted(function: Function) -> Function:
    """Postpone the timeout of a step while this function runs. Its callees are not protected."""
    _protected.add(function.__code__)
    return function


async def await_within(seconds: float, start: Callable[[], Awaitable[T]], late: TimeoutError) -> T:
    """Await an async step, and cancel it if it takes too long."""
    if running_asyncio_task() is None:
        with trio.move_on_after(seconds):
            return await start()
        raise late
    import asyncio

    limit = asyncio.timeout(seconds)
    try:
        async with AsyncExitStack() as limits:
            for later in range(CANCELS_MAX - 1, 0, -1):
                await limits.enter_async_context(asyncio.timeout(seconds + later))
            await limits.enter_async_context(limit)
            return await start()
    except TimeoutError as error:
        if limit.expired():
            raise late from error
        raise


class _TimeIsUp(BaseException):
    """Interrupts a sync step, even if it catches `Exception` in a loop."""


def call_interrupted(seconds: float, start: Callable[[], T], late: TimeoutError) -> T:
    """Call a sync step, and interrupt it with SIGALRM. This works only in the main thread.

    Python runs the handler only when C code has returned, perhaps with an error of its own. So the
    handler can raise as late as in the inner `finally`.
    """

    def interrupt(_: int, frame: FrameType | None) -> None:
        if frame is None or frame.f_code not in _protected:
            raise _TimeIsUp
        signal.setitimer(signal.ITIMER_REAL, _POSTPONE_SECONDS)

    handler = signal.signal(signal.SIGALRM, interrupt)
    try:
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            return start()
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
    except _TimeIsUp as error:
        raise late.with_traceback(error.__traceback__) from error.__context__
    finally:
        signal.signal(signal.SIGALRM, handler)


def call_measured(seconds: float, start: Callable[[], T], late: TimeoutError) -> T:
    """Call a sync step that nothing can interrupt, and drop its result if it is late."""
    clock = this_machine().job_clock
    deadline, result = clock.monotonic() + seconds, start()
    if clock.monotonic() > deadline:
        raise late
    return result
