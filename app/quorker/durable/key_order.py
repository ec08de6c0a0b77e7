"""Replays steps with keys in the order in which they ended.

In the first run, these steps end when their work is done. In a replay, all have their outcome at
once. A body that takes the first result, as with `asyncio.as_completed`, would then see another
winner. So each replayed step waits for its turn, and the body gets time to react in between: to
take the result, or to cancel the losers. Steps without an outcome begin only after that.

New outcomes take turns too, in the order of their writes. They are written one at a time, because
the log may get concurrent commands in another order than they were sent, if one must be sent again.
"""

import threading
import time
from bisect import insort
from collections import deque
from collections.abc import AsyncGenerator, Iterable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from itertools import count
from typing import Final, TypeAlias

from quorker.client.gateway import wait_for
from quorker.durable.loops import yield_to_loop
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.replay import is_keyed

LOOP_TURNS: Final = 12
"""A step yields to the event loop this many times before it returns, so that the body can react to
the previous step's outcome. That outcome needs a few turns of the loop for each `gather`, `wait` or
queue on its way to the body."""
LOOP_PAUSES_MAX: Final = 200
THREAD_SECONDS: Final = 0.02
THREAD_PAUSES_MAX: Final = 50
"""A sync body has no event loop to yield to, so its steps sleep for `THREAD_SECONDS` instead. Only
this many steps sleep, to keep the replay of many steps short."""
_RECORDED, _WRITTEN, _NEW = range(3)
Rank: TypeAlias = tuple[int, ...]


def _was_written_once(record: StepRecord) -> bool:
    """Return whether a step ended in its first try. The number of tries alone does not show that,
    because a requeue resets it. But a requeue keeps the start time of the first write."""
    return record.tries <= 1 and record.started_wt + record.ran_ms == record.ended_wt


def _recorded_ranks(records: Iterable[StepRecord]) -> dict[str, Rank]:
    """Return a sort key for each finished step that was called with a key, by record id. The sort
    keys put the steps in the order in which they ended.

    Records are listed in the order of their first writes. For steps that ended in their first try,
    that is also the order in which they ended, even if the wall clock was set back between them. A
    step that was retried ended later than its position says, and only its wall time tells how much
    later.
    """
    ranks: dict[str, Rank] = {}
    latest_wt = 0
    for position, record in enumerate(records):
        if record.ended_wt and is_keyed(record.place):
            ended_wt = max(latest_wt, record.ended_wt)
            ranks[record.place] = _RECORDED, ended_wt, position
            if _was_written_once(record):
                latest_wt = ended_wt
    return ranks


class KeyOrder:
    """Lets the steps that are called with a key return one at a time, in the order in which they
    first ended. `records` are the step records that were stored before this run."""

    def __init__(self, records: Iterable[StepRecord], *, is_async: bool) -> None:
        self._is_async = is_async
        self._ranks = _recorded_ranks(records)
        self._arrivals = count()
        self._lock = threading.Lock()
        self._waiting: list[Rank] = []
        self._queued: dict[str, Rank] = {}
        self._wake_ups: dict[Rank, Future[None]] = {}
        # Only the first step in this queue may write its record.
        self._writers: deque[Future[None]] = deque()
        self._turns = 0

    def queue(self, place: str) -> bool:
        """Add a step to the queue when it is called, and return whether an earlier run has recorded
        its outcome. The caller must call `leave` later."""
        if self._ranks and (self._is_async or self._turns < THREAD_PAUSES_MAX):
            self._add(place, self._ranks.get(place) or (_NEW, next(self._arrivals)))
        return place in self._ranks

    @asynccontextmanager
    async def writing(self, place: str) -> AsyncGenerator[None]:
        """Wrap the write of a step's outcome in an async body. Add the step to the queue, and enter
        the block only when the writes of earlier steps have ended."""
        self._add(place, (_WRITTEN, next(self._arrivals)))
        self._writers.append(own := Future[None]())
        own.set_running_or_notify_cancel()
        try:
            if self._writers[0] is not own:
                await self._wait(own)
            yield
        finally:
            was_first = self._writers[0] is own
            self._writers.remove(own)
            if was_first and self._writers:
                self._writers[0].set_result(None)

    def _add(self, place: str, rank: Rank) -> None:
        with self._lock:
            self._queued[place] = rank
            insort(self._waiting, rank)

    async def wait_turn(self, place: str) -> None:
        """Wait until this step is the first in the queue, and then remove it from the queue."""
        if (rank := self._queued.get(place)) is not None:
            while (wake_up := await self._pause(rank)) is not None:
                await self._wait(wake_up)
            self.leave(place)

    async def _pause(self, rank: Rank) -> Future[None] | None:
        """Let the other steps run. Return None if this step may continue now, or else a future to
        wait for before trying again."""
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

    def leave(self, place: str) -> None:
        with self._lock:
            if (rank := self._queued.pop(place, None)) is not None:
                self._turns += 1
                self._waiting.remove(rank)
                self._wake_first()

    def _wake_first(self) -> None:
        if self._waiting and (wake_up := self._wake_ups.pop(self._waiting[0], None)):
            wake_up.set_result(None)
