"""Waits for results in the background, and wakes those who have asked for them."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# The classes of kombu and Celery have no types.

from __future__ import annotations

import os
import threading
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

import celery.backends.asynchronous  # type: ignore[import-untyped]
from celery.states import READY_STATES  # type: ignore[import-untyped]

from quorker.client.gateway import RunThere
from quorker.contrib.broker.results import Stored, wait_result
from quorker_core.errors import QuorkerError

_asynchronous: Any = celery.backends.asynchronous


def _is_ready(stored: Stored) -> bool:
    return stored.get("state") in READY_STATES


class ResultConsumer(_asynchronous.BaseResultConsumer):  # type: ignore[misc]
    """Waits in the thread of the connection for all results that this process has asked for."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.on_after_fork()

    def on_after_fork(self) -> None:
        self._process = os.getpid()
        self._wanted: set[str] = set()
        self._asked: dict[str, Future[Any]] = {}
        self._arrived: deque[tuple[str, Future[Any]]] = deque()
        self._changed = threading.Condition()

    def _notice_fork(self) -> None:
        """Not every fork is one of Celery's pools."""
        if self._process != os.getpid():
            self.on_after_fork()

    def start(self, initial_task_id: str, **_: Any) -> None:
        self.consume_from(initial_task_id)

    def consume_from(self, task_id: str) -> None:
        """Only notes it, as most results are never waited for."""
        self._notice_fork()
        self._wanted.add(task_id)

    def cancel_for(self, task_id: str) -> None:
        """Called by the garbage collector, too, so it must not wait."""
        self._notice_fork()
        self._wanted.discard(task_id)
        future = self._asked.pop(task_id, None)
        if future is not None:
            future.cancel()

    def drain_events(self, timeout: float | None = None) -> None:
        """Wait for any result, and give those that arrived to all who wait for them."""
        self._notice_fork()
        with self._changed:
            for task_id in self._wanted - self._asked.keys():
                self._ask(task_id)
            if not self._arrived:
                self._changed.wait(timeout)
        while self._arrived:
            with suppress(IndexError):  # another thread has taken it
                self._deliver(*self._arrived.popleft())
        with self._changed:
            self._changed.notify_all()

    def _ask(self, task_id: str) -> None:
        client = self.backend.client
        key = self.backend.get_key_for_task(task_id)
        waiting = partial(wait_result, client.gateway.connection, key, client.waits, _is_ready)
        future = self._asked[task_id] = client.gateway.start(RunThere(waiting)).future
        future.add_done_callback(partial(self._on_answer, task_id))

    def _on_answer(self, task_id: str, future: Future[Any]) -> None:
        if not future.cancelled():
            with self._changed:
                self._arrived.append((task_id, future))
                self._changed.notify_all()

    def _deliver(self, task_id: str, future: Future[Any]) -> None:
        try:
            stored = future.result()
        except QuorkerError:  # the connection was closed: ask again over the next one
            self._asked.pop(task_id, None)
        else:
            self.on_state_change(self.backend.decode_result(self.backend.payload_of(stored)), None)
