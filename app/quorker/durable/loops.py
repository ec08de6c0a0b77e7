"""Does on asyncio or on trio what an async body needs from its event loop."""

from __future__ import annotations

import contextvars
import gc
import math
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Final, TypeAlias, TypeVar

from quorker.durable.frames import awaited, running_asyncio_task
from quorker.runtime.late_imports import trio

T = TypeVar("T")
Call: TypeAlias = Callable[[], Coroutine[object, object, None]]
_background: Final[set[object]] = set()  # asyncio refers to its tasks only weakly.


async def yield_to_loop() -> None:
    await (trio if running_asyncio_task() is None else sys.modules["asyncio"]).sleep(0)


async def concurrently(calls: Sequence[Call]) -> None:
    """Run each call in a task of its own, and wait for all of them."""
    if running_asyncio_task() is None:
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(call)
        return
    async with sys.modules["asyncio"].TaskGroup() as group:
        for call in calls:
            group.create_task(call())


async def in_thread(call: Callable[[], T]) -> T:
    if running_asyncio_task() is None:
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True)
    result: T = await sys.modules["asyncio"].to_thread(call)
    return result


def start_in_background(call: Call) -> None:
    """Start a call that raises nothing, and do not wait for it."""
    if (task := running_asyncio_task()) is None:
        trio.lowlevel.spawn_system_task(call, context=contextvars.copy_context())
    else:
        _background.add(started := task.get_loop().create_task(call()))
        started.add_done_callback(_background.discard)


async def seconds_to_timeout(coroutine: object) -> float:
    """Return the time until the first `asyncio.timeout` or cancel scope ends that is open in this
    coroutine of the calling task. Return infinity if there is none."""
    deadlines = [math.inf]

    async def look() -> None:  # Python shows the open `with` blocks only of a suspended coroutine.
        deadlines.extend(each for inner in awaited(coroutine) for each in _deadlines_in(inner))

    await concurrently([look])
    task = running_asyncio_task()
    now: float = trio.current_time() if task is None else task.get_loop().time()
    return max(0.0, min(deadlines) - now)


def _deadlines_in(coroutine: object) -> Iterator[float]:
    """Yield the deadlines of the open `with` blocks, whose exit methods are in the frame."""
    for method in gc.get_referents(coroutine):
        if type(method).__name__ != "method" or method.__name__ not in ("__exit__", "__aexit__"):
            continue
        manager = method.__self__
        package, name = type(manager).__module__.partition(".")[0], type(manager).__name__
        if package == "contextlib":
            yield from _deadlines_in(getattr(manager, "gen", None))
        elif (package, name) == ("asyncio", "Timeout") and manager.when() is not None:
            yield manager.when()
        elif package in ("trio", "anyio") and name == "CancelScope":
            yield manager.deadline
