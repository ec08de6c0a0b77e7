"""Does on asyncio or on trio what an async body needs from its event loop."""

import contextvars
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from typing import Final, TypeAlias
lazy import asyncio

lazy import trio

from quorker.runtime.late_imports import in_trio_run

Caller: TypeAlias = "asyncio.Task[object] | trio.lowlevel.Task | int"
"""Identifies where code runs: an asyncio task, a trio task, or the id of a thread."""
Start: TypeAlias = Callable[[], Coroutine[object, object, None]]
_background: Final[set[object]] = set()  # keeps the tasks alive, because asyncio holds only weak references


def running_asyncio_task() -> asyncio.Task[object] | None:
    """Return the asyncio task that calls this, or None. In tests, asyncio runs inside of trio."""
    try:
        return asyncio.current_task() if "asyncio" in sys.modules else None
    except RuntimeError:  # No asyncio loop runs in this thread.
        return None


def caller(is_async: bool) -> Caller:
    """Return the async task that calls this, or else the id of the thread."""
    if is_async and (task := running_asyncio_task()) is not None:
        return task
    return trio.lowlevel.current_task() if is_async and in_trio_run() else threading.get_ident()


def coroutine_of(task: Caller) -> object:
    """Return the outermost coroutine of an async task, or None for a thread."""
    if isinstance(task, int):
        return None
    return task.coro if isinstance(task, trio.lowlevel.Task) else task.get_coro()


def loop_time() -> float:
    task = running_asyncio_task()
    return trio.current_time() if task is None else task.get_loop().time()


async def yield_to_loop() -> None:
    sleep = trio.sleep if running_asyncio_task() is None else asyncio.sleep
    await sleep(0)


async def raise_if_cancelled() -> None:
    """Raise the cancellation of the calling task again, if other code has swallowed it."""
    if (task := running_asyncio_task()) is None:
        await trio.lowlevel.checkpoint_if_cancelled()
    elif task.cancelling():
        raise asyncio.CancelledError


async def concurrently(calls: Sequence[Start]) -> None:
    """Run each call in a task of its own, and wait for all of them."""
    if running_asyncio_task() is None:
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(call)
        return
    async with asyncio.TaskGroup() as group:
        for call in calls:
            group.create_task(call())


async def in_thread[T](call: Callable[[], T]) -> T:
    if running_asyncio_task() is None:
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True)
    return await asyncio.to_thread(call)


def start_in_background(call: Start) -> None:
    """Start a call that raises nothing, and do not wait for it."""
    if (task := running_asyncio_task()) is None:
        trio.lowlevel.spawn_system_task(call, context=contextvars.copy_context())
    else:
        _background.add(started := task.get_loop().create_task(call()))
        started.add_done_callback(_background.discard)
