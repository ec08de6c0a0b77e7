"""Finds out whether all code of a job stands still while the job waits for another job.

A job is idle if each of its async tasks is in `aresult()`, or waits for other tasks of the job in a
way that cannot end before one of those does. No thread may be at work for it either: see
`job_threads`.

Neither asyncio nor trio says what a task waits for, so this module reads some of their private
attributes. Whatever it does not recognize counts as work. If those attributes change, jobs lend
less and say why, but no limit is exceeded.

Work that the job has given to a `ThreadPoolExecutor` counts as a thread of the job. Daemon threads
of libraries do not count.
"""

import threading
from collections.abc import Collection, Iterator
from typing import Any, Final
lazy import asyncio

lazy import trio

from quorker.client.gateway import async_library
from quorker.context import is_of_current_job, own_task
from quorker_transport.assumptions import assumption, in_own_thread

_OWN_TASKS: Final = ("quorker.client.", "quorker_transport.")


def current_task() -> object:
    return asyncio.current_task() if async_library() == "asyncio" else trio.lowlevel.current_task()


def own_caller() -> object:
    """Return the async task or thread that runs the function of the current job."""
    return own_task.get() or threading.main_thread()


def tasks_of_job() -> set[object]:
    """Return the tasks on this event loop that inherit from the current job."""
    if async_library() == "asyncio":
        return {task for task in asyncio.all_tasks() if is_of_current_job(task.get_context())}
    tasks = set(_with_descendants(trio.lowlevel.current_root_task()))
    return {
        task
        for task in tasks
        if task is own_caller() or (is_of_current_job(task.context) and not task.name.startswith(_OWN_TASKS))
    }


def _with_descendants(task: Any) -> Iterator[Any]:
    yield task
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from _with_descendants(child)


def waits_only_for(task: Any, others: Collection[object]) -> bool:
    """Return whether an async task can continue only after one of the `others` has ended."""
    is_known = _trio_shows_waits() if hasattr(task, "child_nurseries") else _asyncio_shows_waits()
    return is_known and _waits_only_for(task, others)


_LENDS_LESS: Final = "a job that waits in a subtask does not lend its permit under a limit"


@assumption("what a trio task waits for", otherwise=_LENDS_LESS)
def _trio_shows_waits() -> bool:
    async def look() -> bool:
        parent = trio.lowlevel.current_task()
        seen = list[bool]()

        async def child() -> None:
            seen.append(_waits_only_for(parent, [trio.lowlevel.current_task()]))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(child)
            seen.append(not _waits_only_for(parent, nursery.child_tasks))
        return seen == [True, True]

    return in_own_thread(lambda: trio.run(look))


@assumption("what an asyncio task waits for", otherwise=_LENDS_LESS)
def _asyncio_shows_waits() -> bool:
    async def look() -> bool:
        parent = asyncio.current_task()
        seen = list[bool]()

        async def child() -> None:
            seen.append(_waits_only_for(parent, [asyncio.current_task()]) and not _waits_only_for(parent, []))

        await asyncio.create_task(child())
        await asyncio.gather(child())
        async with asyncio.TaskGroup() as group:
            group.create_task(child())
        return seen == [True] * 3

    return in_own_thread(lambda: asyncio.run(look()))


def _waits_only_for(task: Any, others: Collection[object]) -> bool:
    if hasattr(task, "child_nurseries"):
        nursery = task.child_nurseries[-1] if task.child_nurseries else None
        is_leaving = getattr(nursery, "_parent_waiting_in_aexit", False)
        return is_leaving and _are_among(getattr(nursery, "child_tasks", ()), others)
    awaited: Any = getattr(task, "_fut_waiter", None)
    if awaited is None or awaited.done():
        return False
    return awaited in others or _are_among(
        [each for each in _joined(task, awaited) if not each.done()], others
    )


def _are_among(tasks: Collection[object], others: Collection[object]) -> bool:
    return bool(tasks) and all(task in others for task in tasks)


def _joined(task: Any, awaited: Any) -> Collection[Any]:
    """Return what a task awaits in asyncio's `gather` or in a task group."""
    if hasattr(awaited, "_children"):
        return list(awaited._children)
    innermost = task.get_coro()
    while hasattr(inner := _awaited_by(innermost), "cr_frame"):
        innermost = inner
    if (frame := getattr(innermost, "cr_frame", None)) is None:
        return ()
    if frame.f_code.co_qualname.startswith("TaskGroup."):
        return list(getattr(frame.f_locals.get("self"), "_tasks", ()))
    return ()


def _awaited_by(coroutine: object) -> Any:
    inner: Any = getattr(coroutine, "cr_await", None)
    if getattr(inner, "__name__", "") == "watch_for_blocking":  # This generator of the worker hides its job.
        return inner.gi_frame.f_locals["attempt"]
    return inner
