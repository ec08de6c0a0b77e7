"""Lets sync code inside an async job wait for a thread without blocking the event loop.

A *step* is the code of an async task between two awaits. `PausableTask` runs each step in a
greenlet, as SQLAlchemy's asyncio extension does. When the step calls `pause`, the greenlet is put
aside, and the task awaits the thread in its place. The step then continues where it was.

Sync code expects no cancellation, so a pause is never interrupted. A task that is cancelled during
a pause learns of it at its next await.

The subtasks that a step starts become pausable too. asyncio has a task factory for that. On trio,
an instrument replaces the coroutine of a new task before its first step.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager, suppress
from functools import cache, partial
from importlib import import_module
from typing import Any, Final, Protocol, Self, TypeAlias
from weakref import WeakSet

from quorker.runtime.late_imports import asyncio, trio
from quorker.values.aliases import UserFunction
from quorker_transport.assumptions import assumption, in_own_thread

AnyCoroutine: TypeAlias = Coroutine[Any, Any, Any]


class StepOwner(Protocol):
    """The job to which a task and its subtasks belong."""

    @property
    def may_pause(self) -> bool: ...

    def running(self) -> AbstractContextManager[object]:
        """Return a block that surrounds the job's code. It is left during a pause."""
        ...

    def end_step(self, task: PausableTask) -> None: ...


class _Running(threading.local):
    task: PausableTask | None = None


_running: Final = _Running()
_loops_with_factory: Final[WeakSet[object]] = WeakSet()


def running_task() -> PausableTask | None:
    """Return the task whose step runs in this thread now."""
    return _running.task


@cache
def _greenlets() -> Any:
    try:
        return import_module("greenlet")
    except ImportError:
        return None


class PausableTask(Coroutine[Any, Any, Any]):
    """Wraps the coroutine of an async task. Code that inspects it sees the wrapped coroutine."""

    def __init__(self, coroutine: AnyCoroutine, owner: StepOwner) -> None:
        self.owner = owner
        self._coroutine = coroutine
        self._greenlet: Any = None
        self._cancellation: BaseException | None = None
        self._steps = self._run_steps()
        next(self._steps)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)

    def __await__(self) -> Any:
        return self

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return self._steps.send(None)

    def send(self, value: Any, /) -> Any:
        return self._steps.send(value)

    def throw(self, *error: Any) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        return self._steps.throw(*error)

    def close(self) -> None:
        self._steps.close()

    @property
    def can_pause(self) -> bool:
        """Return whether `pause` leaves the event loop free. Otherwise it blocks the loop."""
        return self._greenlet is not None and self._greenlet is _greenlets().getcurrent()

    def pause(self, until: Future[Any]) -> None:
        """Return when the future is done. Call this from a step of this task."""
        if self.can_pause:
            self._greenlet.parent.switch(until)
        else:
            wait([until])

    def _run_steps(self) -> Generator[Any, Any, Any]:
        awaited: object = None
        while True:
            try:
                step = partial(self._coroutine.send, (yield awaited))
            except GeneratorExit:
                self._coroutine.close()
                raise
            except BaseException as error:  # noqa: BLE001  # It is raised again inside the task.
                step = partial(self._coroutine.throw, error)
            try:
                awaited = self._enter(self._in_greenlet(step))
                while self._greenlet is not None and not self._greenlet.dead:
                    yield from self._wait_for(awaited).__await__()
                    self._greenlet.parent = _greenlets().getcurrent()
                    awaited = self._enter(self._greenlet.switch)
            except StopIteration as end:
                return end.value
            finally:
                del step  # This avoids a reference cycle with an error.
                self._end_step()

    def _in_greenlet(self, step: UserFunction) -> UserFunction:
        if not self.owner.may_pause or _greenlets() is None:
            return step
        self._greenlet = _greenlets().greenlet(step)
        self._greenlet.gr_context = _greenlets().getcurrent().gr_context
        switch: UserFunction = self._greenlet.switch
        return switch

    def _enter(self, code: UserFunction) -> Any:
        before, _running.task = _running.task, self
        try:
            with self.owner.running():
                return code()
        finally:
            _running.task = before

    async def _wait_for(self, future: Any) -> None:
        if _asyncio_loop() is None:
            done, token = trio.Event(), trio.lowlevel.current_trio_token()
            future.add_done_callback(partial(_wake_trio, token, done))
            with trio.CancelScope(shield=True):
                await done.wait()
            return
        waiting = asyncio.wrap_future(future)
        while not waiting.done():
            try:
                await asyncio.shield(waiting)
            except asyncio.CancelledError as error:
                self._cancellation = error

    def _end_step(self) -> None:
        """Repeat a cancellation that a pause has held back, unless it was withdrawn."""
        cancellation, self._cancellation, self._greenlet = self._cancellation, None, None
        self.owner.end_step(self)
        if cancellation is not None and (task := asyncio.current_task()) and task.cancelling():
            task.cancel(*cancellation.args)
            task.uncancel()  # The first request has already been counted.


def _wake_trio(token: trio.lowlevel.TrioToken, done: trio.Event, _: object) -> None:
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(done.set)


def _asyncio_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


# ---------------------------------------- subtasks


def follow_subtasks() -> None:
    """Make the tasks pausable that a `PausableTask` starts on the running event loop."""
    if (loop := _asyncio_loop()) is None:
        _trio_runs_replaced_coroutines()
        trio.lowlevel.add_instrument(_instrument())
    elif loop not in _loops_with_factory:
        _loops_with_factory.add(loop)
        loop.set_task_factory(partial(_create_task, loop.get_task_factory()))


def _like_its_parent(coroutine: Any) -> Any:
    parent = running_task()
    return coroutine if parent is None else PausableTask(coroutine, parent.owner)


def _create_task(
    factory: Callable[..., Any] | None, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any
) -> Any:
    coroutine = _like_its_parent(coroutine) if asyncio.iscoroutine(coroutine) else coroutine
    return factory(loop, coroutine, **options) if factory else asyncio.Task(coroutine, loop=loop, **options)


@cache
def _instrument() -> trio.abc.Instrument:
    class FollowSubtasks(trio.abc.Instrument):
        def task_spawned(self, task: trio.lowlevel.Task) -> None:
            task.coro = _like_its_parent(task.coro)

    return FollowSubtasks()


@assumption(
    "the coroutine of a new trio task",
    otherwise="the subtasks of a job do not use the job's database connections of Django",
)
def _trio_runs_replaced_coroutines() -> bool:
    has_run = threading.Event()

    async def replacement() -> None:
        has_run.set()

    class Replace(trio.abc.Instrument):
        def task_spawned(self, task: Any) -> None:
            if task.name == "replaced":
                task.coro.close()
                task.coro = replacement()

    async def spawn() -> bool:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.lowlevel.checkpoint, name="replaced")
        return has_run.is_set()

    return in_own_thread(lambda: trio.run(spawn, instruments=[Replace()]))
