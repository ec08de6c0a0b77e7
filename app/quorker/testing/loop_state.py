"""Changes which event loop and task seem to run in this thread, so that a test can run one event
loop inside another."""

import asyncio
import sys
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

import sniffio
import trio

from quorker_transport.assumptions import assumption


class LoopState(NamedTuple):
    """Holds the thread-local state by which asyncio and sniffio recognize the running event
    loop."""

    library: str | None = None
    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[object] | None = None
    generator_hooks: tuple[Any, Any] = (None, None)


NO_LOOP: Final = LoopState()
_TRIO_CONTEXT: Final = getattr(sys.modules.get("trio._core._run"), "GLOBAL_RUN_CONTEXT", None)


def current_state() -> LoopState:
    try:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
    except RuntimeError:
        loop = None
        task = None
    hooks = sys.get_asyncgen_hooks()
    return LoopState(sniffio.thread_local.name, loop, task, (hooks.firstiter, hooks.finalizer))


@contextmanager
def seeming(new: LoopState) -> Generator[None]:
    """Make asyncio and sniffio see the event loop of `new` as the running loop until the block
    ends."""
    _loops_can_be_nested()
    before = current_state()
    _change(before, new)
    try:
        yield
    finally:
        _change(current_state(), before)


@contextmanager
def as_trio_task(task: trio.lowlevel.Task | None) -> Generator[None]:
    """Make trio see this task as the running one until the block ends.

    An asyncio loop that runs inside a trio task passes None. Otherwise trio code in an asyncio job
    would pass a test although it fails in a worker, or damage the cancel scopes of that trio task.
    """
    _trio_task_can_be_hidden()
    state: dict[str, object] = vars(_TRIO_CONTEXT)
    before = state.pop("task", None)
    if task is not None:
        state["task"] = task
    try:
        yield
    finally:
        state.pop("task", None)
        if before is not None:
            state["task"] = before


@assumption(
    "trio's record of the running task",
    refuses="a test of async jobs",
    otherwise="trio code in an asyncio task could pass",
)
def _trio_task_can_be_hidden() -> bool:
    """This check starts no thread, because a simulation would refuse to wait for one."""

    def is_recorded() -> bool:
        return vars(_TRIO_CONTEXT).get("task") is trio.lowlevel.current_task()

    async def look() -> bool:
        return is_recorded()

    return is_recorded() if trio.lowlevel.in_trio_task() else trio.run(look)


def _change(old: LoopState, new: LoopState) -> None:
    # The running task belongs to the thread, so hiding its loop is not enough.
    if old.loop is not None and old.task is not None:
        asyncio.tasks._leave_task(old.loop, old.task)
    sniffio.thread_local.name = new.library
    asyncio._set_running_loop(new.loop)
    if new.loop is not None and new.task is not None:
        asyncio.tasks._enter_task(new.loop, new.task)
    sys.set_asyncgen_hooks(*new.generator_hooks)


@assumption("asyncio's record of the running loop and task", otherwise="tests of jobs may fail or hang")
def _loops_can_be_nested() -> bool:
    """Start a task in a new loop. If the running task is not hidden, asyncio refuses to."""

    async def own_state() -> LoopState:
        return current_state()

    state = current_state()
    loop = asyncio.SelectorEventLoop()
    try:
        _change(state, NO_LOOP)
        task = loop.create_task(own_state())
        loop.call_soon(loop.stop)
        loop.run_forever()
    finally:
        _change(NO_LOOP, state)
        loop.close()
    return task.result().task is task and current_state() == state
