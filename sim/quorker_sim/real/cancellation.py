"""Cancels a call at one chosen moment, on trio or asyncio, for the fault `client-cancel`.

Each time that a call waits, it has two moments. Moment 1 is the start of its first wait, moment 2
is the end of that wait, moment 3 is the start of its second wait, and so on. The even moments
matter most: the reply has arrived, the call has not seen it yet, and timeouts seldom hit that gap.

Only what the library itself can do happens here. asyncio can cancel a task whose future is done.
trio can do the like only for an `Event`, because its locks and channels hand something over when
they wake a task. After any other wait, a trio call is cancelled at its next checkpoint.
"""

from __future__ import annotations

import asyncio
import types
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from typing import Any, TypeVar

import trio

from quorker.client.gateway import async_library
from quorker_core.errors import Unknown
from quorker_sim.real.devices import Process
from quorker_sim.world.kernel import ignore

T = TypeVar("T")


class CallCancelled(Unknown):
    """Raised for a call that the fault `client-cancel` has ended."""


def cancellable(
    process: Process, start: Callable[[], Awaitable[T]], before: Callable[[], None] = ignore
) -> Callable[[], Awaitable[T]]:
    """Return `start`, which the process is about to call, with the cancellation that a fault asks
    for. `before` runs just before it. If it ends the call, that raises `CallCancelled`."""
    if not (moments := process.computer.cancels_at):
        return start

    def on_cancel(moment: int) -> None:
        before()
        process.site.note("fault client-cancel")
        process.tell(
            f"cancels a call at the {'start' if moment % 2 else 'end'} of its wait {(moment + 1) // 2}"
        )

    return partial(cancelled_at, moments[-1], start, partial(on_cancel, moments[-1]))


async def cancelled_at(moment: int, start: Callable[[], Awaitable[T]], on_cancel: Callable[[], object]) -> T:
    """Return the result of `start()`, or raise `CallCancelled` if the call reaches this moment."""
    task = asyncio.current_task() if async_library() == "asyncio" else None
    call = _Call(moment, start, on_cancel)
    if task is None:
        with trio.CancelScope() as scope:
            return await call.run(scope.cancel, call.raise_on_trio)
    else:
        try:
            return await call.run(task.cancel, partial(asyncio.sleep, 0))
        except asyncio.CancelledError:
            if not call.is_cancelled or task.uncancel():
                raise
    raise CallCancelled("the call was cancelled")


class _Call:
    """Steps through a coroutine, and counts its moments."""

    def __init__(
        self, moment: int, start: Callable[[], Awaitable[Any]], on_cancel: Callable[[], object]
    ) -> None:
        async def call() -> Any:
            return await start()

        self._left, self._coroutine, self._on_cancel = moment, call(), on_cancel
        self.is_cancelled = False

    @types.coroutine
    def run(
        self, cancel: Callable[[], object], raise_now: Callable[[], Awaitable[None]]
    ) -> Generator[Any, Any, Any]:
        resume: Callable[[], Any] = partial(self._coroutine.send, None)
        while True:
            try:
                request = resume()
            except StopIteration as end:
                return end.value
            if self._is_due():
                cancel()
            try:
                resume = partial(self._coroutine.send, (yield request))
                if self._is_due():
                    cancel()
                    yield from raise_now().__await__()
            except BaseException as error:  # noqa: BLE001  # It is raised again inside the call.
                resume = partial(self._coroutine.throw, error)

    def _is_due(self) -> bool:
        self._left -= 1
        if not self._left:
            self.is_cancelled = True
            self._on_cancel()
        return not self._left

    async def raise_on_trio(self) -> None:
        """Raise `trio.Cancelled` if the call has waited for an event, and no shield protects it."""
        awaited: Any = self._coroutine
        while awaited := getattr(awaited, "cr_await", None):
            if getattr(awaited, "cr_code", None) is trio.Event.wait.__code__:
                await trio.lowlevel.checkpoint_if_cancelled()
