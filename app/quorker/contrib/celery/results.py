"""Waits for results in the background, and wakes the callers of `get`.

The store notifies this process about the results that were requested last, up to `WATCHED_MAX` of
them. Watching costs a write, so the other results of a large group are read together instead, about
once a second. A group's last tasks usually finish last, so its end is still noticed at once.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import os
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias

import celery.backends.asynchronous  # type: ignore[import-untyped]
from celery.states import READY_STATES  # type: ignore[import-untyped]

from quorker.client.gateway import RunThere
from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.results import Stored, read_values, wait_changed
from quorker.contrib.celery import Untyped
from quorker_core.errors import QuorkerError

_asynchronous: Untyped = celery.backends.asynchronous

Found: TypeAlias = dict[str, Stored | None]  # The key is the task id.

WATCHED_MAX: Final = 32
# The store sends notifications for at most `WATCHED_MAX` results. The other results are polled
# about this often. Celery calls `drain_events` once a second, so a slightly shorter interval lets
# each call poll.
SWEEP_SECONDS: Final = 0.9
SWEPT_PER_SECOND: Final = 2000  # At most this many results are read per second.


class ResultConsumer(_asynchronous.BaseResultConsumer):  # type: ignore[misc]
    """Tells Celery about each new state of the tasks whose results it waits for. Several threads
    may call `drain_events` at once."""

    def __init__(self, *args: Untyped) -> None:
        super().__init__(*args)
        self.on_after_fork()

    def on_after_fork(self) -> None:
        self._process = os.getpid()
        self._wanted: Found = {}  # The last known state of each task, oldest request first.
        self._watches: dict[str, Future[Found]] = {}
        self._sweep: Future[Found] | None = None
        self._sweep_at = 0.0
        self._watches_since_sweep = 0
        self._arrived: deque[Future[Found]] = deque()
        self._undelivered: deque[tuple[str, Stored]] = deque()
        self._changed = threading.Condition()

    def _notice_fork(self) -> None:
        """Start anew after a fork that Celery does not know of, such as that of a web server."""
        if self._process != os.getpid():
            self.on_after_fork()

    def start(self, initial_task_id: str, **_: object) -> None:
        self.consume_from(initial_task_id)

    def consume_from(self, task_id: str) -> None:
        """Remember that a task's result is wanted. The cluster is not contacted yet, because most
        results are never waited for."""
        self._notice_fork()
        self._wanted[task_id] = self._wanted.pop(task_id, None)

    def on_wait_for_pending(self, result: Untyped, **_: object) -> None:
        """Mark the results that a caller is about to wait for as the most recently requested, so
        that the store notifies this process about them and they need no polling."""
        if hasattr(result, "results"):
            self._sweep_at = 0.0
            for each in result.results:
                self.on_wait_for_pending(each)
        elif result.id in self._wanted:
            self.consume_from(result.id)

    def cancel_for(self, task_id: str) -> None:
        """Stop waiting for a task. The garbage collector calls this too, so it must not block."""
        self._notice_fork()
        self._wanted.pop(task_id, None)
        self._unwatch(task_id)

    def _unwatch(self, task_id: str) -> None:
        if (watch := self._watches.pop(task_id, None)) is not None:
            watch.cancel()

    def drain_events(self, timeout: float | None = None) -> None:
        """Wait until any task has a new state, and pass the new states to Celery."""
        self._notice_fork()
        with self._changed:
            if not self._arrived:
                self._request(list(self._wanted))
            if not self._arrived and not self._undelivered:
                self._changed.wait(timeout)
            self._undelivered += self._take_changes()
        while True:
            try:
                task_id, stored = self._undelivered.popleft()
            except IndexError:
                return
            self._deliver(task_id, stored)

    def _deliver(self, task_id: str, stored: Stored) -> None:
        try:
            self.on_state_change(self.backend.decode_result(self.backend.payload_of(stored)), None)
        except Exception:  # If `on_message` raises, the next `get` must still find the result.
            self.consume_from(task_id)
            raise
        with self._changed:
            self._changed.notify_all()

    def _request(self, wanted: list[str]) -> None:
        watched = wanted[-WATCHED_MAX:]
        others = wanted[:-WATCHED_MAX]
        for task_id in set(self._watches).difference(watched):
            self._unwatch(task_id)
        for task_id in set(watched).difference(self._watches):
            self._watches[task_id] = self._start(self._watch, task_id, self._wanted.get(task_id))
            self._watches_since_sweep += 1
        now = time.monotonic()
        has_progressed = self._watches_since_sweep >= max(WATCHED_MAX, len(others) // 20)
        if others and self._sweep is None and (now >= self._sweep_at or has_progressed):
            self._sweep_at = now + max(SWEEP_SECONDS, len(others) / SWEPT_PER_SECOND)
            self._watches_since_sweep = 0
            self._sweep = self._start(self._read, others)

    def _start(self, function: Callable[..., Awaitable[Found]], *args: object) -> Future[Found]:
        client: ClusterClient = self.backend.client
        future: Future[Found] = client.gateway.start(RunThere(partial(function, client, *args)))
        future.add_done_callback(self._on_done)
        return future

    async def _watch(self, client: ClusterClient, task_id: str, seen: Stored | None) -> Found:
        return {task_id: await wait_changed(client, self.backend.get_key_for_task(task_id), seen)}

    async def _read(self, client: ClusterClient, task_ids: list[str]) -> Found:
        keys = [self.backend.get_key_for_task(each) for each in task_ids]
        return dict(zip(task_ids, await read_values(client, keys), strict=True))

    def _on_done(self, future: Future[Found]) -> None:
        if not future.cancelled():
            with self._changed:
                self._arrived.append(future)
                self._changed.notify_all()

    def _take_changes(self) -> list[tuple[str, Stored]]:
        """Return the task states that have changed, from the replies that have arrived. A request
        that failed because its connection closed is repeated later."""
        changes: list[tuple[str, Stored]] = []
        while self._arrived:
            future = self._arrived.popleft()
            self._watches = {
                task_id: each for task_id, each in self._watches.copy().items() if each is not future
            }
            if future is self._sweep:
                self._sweep = None
            with suppress(QuorkerError):
                changes += [
                    (task_id, stored)
                    for task_id, stored in future.result().items()
                    if stored and self._update(task_id, stored)
                ]
        return changes

    def _update(self, task_id: str, stored: Stored) -> bool:
        """Remember the state of a task, and return whether the state is new and still wanted."""
        if self._wanted.get(task_id, stored) == stored:
            return False
        if stored.get("state") in READY_STATES:
            self.cancel_for(task_id)
        else:
            self._wanted[task_id] = stored
        return True
