"""Cancels a call at one chosen moment, on trio or asyncio, for the fault `client-cancel`.

Each time that a call waits, it has two moments. Moment 1 is the start of its first wait, moment 2
is the end of that wait, moment 3 is the start of its second wait, and so on. The even moments
matter most: the reply has arrived, the call has not seen it yet, and timeouts seldom hit that gap.
The waits of the tasks that a call starts count too, but it is always the call that is cancelled.

Only what the library itself can do happens here. asyncio can cancel a task whose future is done.
trio can do the like only for an `Event`, because its locks and channels hand something over when
they wake a task. After any other wait, a trio call is cancelled at its next checkpoint.
"""

import asyncio
import types
from collections.abc import Awaitable, Callable, Generator
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, cast

import trio

from quorker.client.gateway import async_library
from quorker_core.errors import Unknown
from quorker_sim.cluster.cases.lease_situations import Disruption
from quorker_sim.stack_engine.process import Process
from quorker_sim.world.kernel import ignore


class CallCancelled(Unknown):
    """Raised for a call that the fault `client-cancel` has ended."""


def cancellable[T](
    process: Process,
    start: Callable[[], Awaitable[T]],
    before: Callable[[], None] = ignore,
    place_of: Callable[[object], str] = lambda _: "",
) -> Callable[[], Awaitable[T]]:
    """Return `start`, which the process is about to call, with the cancellation that a fault asks
    for. `before` runs just before it. If it ends the call, that raises `CallCancelled`.
    `place_of` tells the story where a coroutine waits."""
    if not (moments := process.computer.cancels_at):
        return start

    def on_cancel(moment: int, waiting: object) -> None:
        process.on_disruption(Disruption.CANCELLED)
        before()
        process.world.note("fault client-cancel")
        words = f"cancels a call at the {'start' if moment % 2 else 'end'} of its wait {(moment + 1) // 2}"
        process.tell(f"{words}, in {place}" if (place := place_of(waiting)) else words)

    on_moment = partial(process.on_moment, process.world.now_ns())
    return partial(cancelled_at, moments[-1], start, partial(on_cancel, moments[-1]), on_moment)


async def cancelled_at[T](
    moment: int,
    start: Callable[[], Awaitable[T]],
    on_cancel: Callable[[object], object],
    on_moment: Callable[[int], object] = ignore,
) -> T:
    """Return the result of `start()`, or raise `CallCancelled` if the call reaches this moment.
    `on_cancel` gets the coroutine whose wait that is."""

    async def call() -> T:
        return await start()

    task = asyncio.current_task() if async_library() == "asyncio" else None
    if task is None:
        with trio.CancelScope() as scope:
            moments = _Moments(moment, scope.cancel, on_cancel, on_moment)
            steps = _Steps(call(), moments)
            with _TrioSubtasks(moments):
                return cast("T", await steps.run(steps.raise_on_trio))
    else:
        moments = _Moments(moment, task.cancel, on_cancel, on_moment)
        _MOMENTS.set(moments)
        try:
            return cast("T", await _Steps(call(), moments).run(partial(asyncio.sleep, 0)))
        except asyncio.CancelledError:
            if not moments.has_cancelled or task.uncancel():
                raise
        finally:
            moments.left = 0  # Some subtasks outlive the call.
    raise CallCancelled("the call was cancelled")


def as_subtask[T](create: Callable[[Any], asyncio.Task[T]], coroutine: Any) -> asyncio.Task[T]:
    """Return the asyncio task that `create` makes for a coroutine. If a call that may be cancelled
    starts this task, its waits count as moments."""
    moments = _MOMENTS.get(None)
    if moments is None or moments.left <= 0 or not asyncio.iscoroutine(coroutine):
        return create(coroutine)

    async def counted() -> Any:
        return await _Steps(coroutine, moments).run(partial(asyncio.sleep, 0))

    task = create(counted())
    task.add_done_callback(lambda _: coroutine.close())  # It may never have been started.
    return task


def stepped_by(frame: types.FrameType) -> object:
    """Return the coroutine that this frame steps through, or None. Python cannot see that link."""
    steps = frame.f_locals.get("self") if frame.f_globals is globals() else None
    return steps.coroutine if isinstance(steps, _Steps) else None


class _Moments:
    """Counts down the moments of one call."""

    def __init__(
        self,
        moment: int,
        cancel: Callable[[], object],
        on_cancel: Callable[[object], object],
        on_moment: Callable[[int], object],
    ) -> None:
        self.left = moment
        self._last = moment
        self._on_moment = on_moment
        self._cancel = cancel
        self._on_cancel = on_cancel
        self.has_cancelled = False

    def cancel_if_due(self, waiting: object) -> bool:
        """Count one moment, and return whether it has cancelled the call."""
        self.left -= 1
        if self.left >= 0:
            self._on_moment(self._last - self.left)
        if not self.left:
            self.has_cancelled = True
            self._on_cancel(waiting)
            self._cancel()
        return not self.left


_MOMENTS: Final = ContextVar[_Moments]("moments")


class _TrioSubtasks(trio.abc.Instrument):
    """Counts the moments of the trio tasks in the nurseries that the `with` block opens."""

    def __init__(self, moments: _Moments) -> None:
        self._moments = moments
        self._parent = trio.lowlevel.current_task()
        self._outer = self._parent.child_nurseries

    def __enter__(self) -> None:
        trio.lowlevel.add_instrument(self)

    def __exit__(self, *_: object) -> None:
        trio.lowlevel.remove_instrument(self)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        nursery = task.parent_nursery
        while nursery is not None and nursery.parent_task is not self._parent:
            nursery = nursery.parent_task.parent_nursery
        if nursery is not None and nursery not in self._outer:
            self._moments.cancel_if_due(task.coro)

    after_task_step = before_task_step


class _Steps:
    """Steps through a coroutine, and counts its moments."""

    def __init__(self, coroutine: Any, moments: _Moments) -> None:
        self.coroutine = coroutine
        self._moments = moments

    @types.coroutine
    def run(self, raise_now: Callable[[], Awaitable[None]]) -> Generator[Any, Any, Any]:
        resume: Callable[[], Any] = partial(self.coroutine.send, None)
        while True:
            try:
                request = resume()
            except StopIteration as end:
                return end.value
            self._moments.cancel_if_due(self.coroutine)
            try:
                resume = partial(self.coroutine.send, (yield request))
                if self._moments.cancel_if_due(self.coroutine):
                    yield from raise_now().__await__()
            except BaseException as error:  # noqa: BLE001  # It is raised again inside the call.
                resume = partial(self.coroutine.throw, error)

    async def raise_on_trio(self) -> None:
        """Raise `trio.Cancelled` if the call has waited for an event, and no shield protects it."""
        awaited: Any = self.coroutine
        while awaited := getattr(awaited, "cr_await", None):
            if getattr(awaited, "cr_code", None) is trio.Event.wait.__code__:
                await trio.lowlevel.checkpoint_if_cancelled()
