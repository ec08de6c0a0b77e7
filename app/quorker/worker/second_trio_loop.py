"""Runs the async tasks that are on trio only because asyncio would refuse their sync code.

In a Django project, that code waits for the database. On the worker's own trio loop, a long query
would keep leases from being renewed. These jobs share one other loop, so that they still take turns
only at an `await`. If one job blocks that loop for long, the jobs behind it return to their queue,
where another worker can take them. So does a job whose timeout ends before its turn has come.

Jobs return after five seconds, are postponed by a second, and keep their attempts. The worker keeps
receiving jobs meanwhile.
"""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Final

import trio

from quorker.client.gateway import wait_for
from quorker.context import own_task
from quorker.runtime.importing import Postponed
from quorker.worker.backlog import GrantedJob
from quorker.worker.loops import Start
from quorker.worker.reports import POSTPONE_MS
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")
TURN_SECONDS: Final = 5.0
STUCK_SECONDS: Final = 0.5
"""Once a turn has taken too long, further jobs wait only this long for its end."""
_latest_turn: Final[list[object]] = [None]  # changes whenever a job begins on the loop
_latest_sent: Final[list[object]] = [None]  # the turn of the last job that was sent to the loop
_stuck_turn: Final[list[object]] = [object()]
_loops: Final[dict[int, _Loop]] = {}  # by process, because a fork has none of its parent's threads


async def run_on_second_trio_loop(job: GrantedJob, start: Start) -> object:
    """Return the result of `start`, or raise its error. As on the worker's own loop, a cancellation
    takes effect at the next `await`, and the attempt lasts until the code has ended."""
    loop = _running_loop()
    scope = trio.CancelScope()
    ended = Future[object]()

    async def call() -> None:
        _latest_turn[0] = scope
        own_task.set(trio.lowlevel.current_task())
        with suppress(RuntimeError), scope:  # Trio raises if the job has left a cancel scope open.
            try:
                if ended.set_running_or_notify_cancel():
                    ended.set_result(await start())
            except BaseException as error:  # noqa: BLE001  # The task that waits raises it again.
                ended.set_exception(error)

    _latest_sent[0] = scope
    loop.send(call, ended)
    try:
        turn: object = object()
        while turn is not _latest_turn[0] and not ended.running():
            turn = _latest_turn[0]
            with trio.move_on_after(STUCK_SECONDS if turn is _stuck_turn[0] else TURN_SECONDS):
                return await wait_for(ended)
        if not ended.cancel():
            return await wait_for(ended)
        _stuck_turn[0] = turn
    except trio.Cancelled:
        if ended.cancel() and job.stop_reason:
            raise
        loop.call_soon(scope.cancel)
    if ended.cancelled():
        job.postpone_ms = POSTPONE_MS  # A growing delay would leave the loop idle.
        raise Postponed("it has not begun, because the sync code of another async job blocks its event loop")
    with trio.CancelScope(shield=True):
        await wait_for(ended)  # The job's scope takes the other loop's `Cancelled` for its own.
    return ended.result()


def has_waiting_calls() -> bool:
    """Return whether a job was sent to the loop after the current one. Any thread may call this."""
    return _latest_sent[0] is not _latest_turn[0]


def _running_loop() -> _Loop:
    loop = _loops.get(os.getpid())
    if loop is None or loop.has_crashed:
        loop = _loops[os.getpid()] = _Loop()
    return loop


class _Loop:
    """A thread with a trio loop. Trio crashes if a job misuses it, for example by awaiting it from
    `asyncio.run`. The jobs that have begun then fail, and the others return to their queue."""

    def __init__(self) -> None:
        self.has_crashed = False
        self._unfinished: set[Future[object]] = set()
        self._calls, self._received = trio.open_memory_channel[tuple[Start, Context]](math.inf)
        self._started = Future[trio.lowlevel.TrioToken]()
        threading.Thread(target=self._run, name="quorker-trio-tasks", daemon=True).start()
        self._token = self._started.result()

    def send(self, call: Start, ended: Future[object]) -> None:
        """Start `call`, which completes `ended`."""
        self._unfinished.add(ended)
        ended.add_done_callback(self._unfinished.discard)
        self.call_soon(self._calls.send_nowait, (call, copy_context()))

    def call_soon(self, function: Callable[..., object], *args: object) -> None:
        with suppress(trio.RunFinishedError, OSError):  # The loop has just crashed.
            self._token.run_sync_soon(function, *args)

    async def _serve(self) -> None:
        self._started.set_result(trio.lowlevel.current_trio_token())
        async for call, context in self._received:  # Trio would shuffle tasks that are spawned together.
            trio.lowlevel.spawn_system_task(call, context=context)

    def _run(self) -> None:
        try:
            Context().run(trio.run, self._serve)
        except BaseException as error:
            if not self._started.done():  # For example, no file descriptor is free.
                self._started.set_exception(Postponed(f"no trio loop can be started: {error}"))
                return
            self.has_crashed = True
            logger.exception("an async job has crashed its trio loop, so later jobs get a new one")
            for ended in self._unfinished.copy():
                kind = RuntimeError if ended.running() else Postponed
                with suppress(InvalidStateError):  # The worker has cancelled it meanwhile.
                    ended.set_exception(kind("an async job has crashed the trio loop of this job"))
