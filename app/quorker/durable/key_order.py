"""Replays steps with keys in the order in which they ended.

In the first run, these steps end when their work is done. In a replay, all have their outcome at
once. A body that takes the first result, as with `asyncio.as_completed`, would then see another
winner. So each replayed step waits for its turn, and the body gets time to react in between: to
take the result, or to cancel the losers. Steps without an outcome go last.
"""

from __future__ import annotations

import math
import threading
import time
from bisect import insort
from collections.abc import Iterable
from concurrent.futures import Future
from itertools import count
from typing import Final

from quorker.client.gateway import wait_for
from quorker.durable.loops import yield_to_loop
from quorker_core.jobs.commands.steps import StepRecord
from quorker_core.replay import is_keyed

LOOP_TURNS: Final = 12
"""The outcome of a task reaches the body within a few turns of the event loop for each `gather`,
`wait` or queue on its way."""
LOOP_PAUSES_MAX: Final = 200
THREAD_SECONDS: Final = 0.02
THREAD_PAUSES_MAX: Final = 50
"""Threads have no turns to count, so they pause in real time. Only the first steps get such pauses,
to keep the replay of many steps short."""


class KeyOrder:
    """Gives turns to the keyed steps of one run. `records` are those that the run began with."""

    def __init__(self, records: Iterable[StepRecord], *, is_async: bool) -> None:
        self._is_async = is_async
        self._ranks = {
            record.place: (record.ended_wt, position)
            for position, record in enumerate(records)
            if record.ended_wt and is_keyed(record.place)
        }
        self._arrivals = count()
        self._lock = threading.Lock()
        self._waiting: list[tuple[float, int]] = []
        self._wake_ups: dict[tuple[float, int], Future[None]] = {}
        self._turns = 0

    async def wait_turn(self, place: str) -> None:
        """Return when no step that has ended before this one is waiting for its turn."""
        rank: tuple[float, int] = self._ranks.get(place) or (math.inf, next(self._arrivals))
        if not self._ranks or (not self._is_async and self._turns >= THREAD_PAUSES_MAX):
            return
        with self._lock:
            insort(self._waiting, rank)
        try:
            while (wake_up := await self._pause(rank)) is not None:
                await self._wait(wake_up)
        finally:
            self._leave(rank)

    async def _pause(self, rank: tuple[float, int]) -> Future[None] | None:
        """Let the others run. Return None if it is this step's turn, or else what to wait for."""
        turns = self._turns
        if self._is_async:
            for _ in range(LOOP_TURNS if turns < LOOP_PAUSES_MAX and self._waiting[0] == rank else 1):
                await yield_to_loop()
        elif turns < THREAD_PAUSES_MAX:
            time.sleep(THREAD_SECONDS)  # noqa: ASYNC251  # a sync body has no event loop
        with self._lock:
            if self._waiting[0] == rank and self._turns == turns:
                return None
            wake_up = self._wake_ups[rank] = Future[None]()
            wake_up.set_running_or_notify_cancel()
            self._wake_first()
            return wake_up

    async def _wait(self, wake_up: Future[None]) -> None:
        if self._is_async and not wake_up.done():
            await wait_for(wake_up)
        wake_up.result()

    def _leave(self, rank: tuple[float, int]) -> None:
        with self._lock:
            self._turns += 1
            self._waiting.remove(rank)
            self._wake_first()

    def _wake_first(self) -> None:
        if self._waiting and (wake_up := self._wake_ups.pop(self._waiting[0], None)):
            wake_up.set_result(None)
