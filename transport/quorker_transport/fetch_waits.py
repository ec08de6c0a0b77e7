"""Lets many callers of the storage API wait for jobs at about the cost of one.

The store sends no notice of such a job, so somebody has to ask. Of the callers that wait for the
same queues, one is the *watcher*, and the others sleep. Each caller that leaves wakes two more, so
a burst of jobs soon reaches all callers, and a single job wakes only a few.

In a member, a watcher asks whenever the store has changed. In a client, the first watcher polls the
queues of all watchers together.
"""

from collections.abc import Awaitable, Callable, Sequence
from itertools import batched
from typing import Final, Protocol, TypeAlias, runtime_checkable

import trio

from quorker_core.errors import NotApplied, QuorkerError
from quorker_core.jobs.commands.bounds import QUEUES_PER_COMMAND_MAX
from quorker_transport.connection import Connection, QueryResult
from quorker_transport.line import Line

Queues: TypeAlias = tuple[str, ...]
POLL_S: Final = 0.05  # the polling interval for a connection that has no `wait_applied`
WOKEN_POLL_S: Final = 1.0
BACKOFF_S_MIN: Final = 0.01
BACKOFF_S_MAX: Final = 0.5


@runtime_checkable
class WakesOnApply(Protocol):
    """Describes a connection that can wait for store changes. Other connections are polled."""

    async def wait_applied(self, index: int) -> None:
        """Wait until everything up to `index` is applied."""
        ...


class FetchWaits:
    """Tracks the callers of one connection that wait for a job."""

    def __init__(self) -> None:
        self._watched: set[Queues] = set()
        self._sleeping: dict[Queues, trio.lowlevel.ParkingLot] = {}
        self._polling = Line[Queues](POLL_S)

    async def next_job[T](
        self, connection: Connection, queues: Queues, fetch: Callable[[], Awaitable[T | None]]
    ) -> T:
        """Call `fetch` whenever the queues have a job, until it returns one."""
        try:
            while queues in self._watched:
                if (await _has_waiting(connection, queues)).value and (job := await fetch()) is not None:
                    return job
                if queues in self._watched:
                    await self._sleeping.setdefault(queues, trio.lowlevel.ParkingLot()).park()
            return await self._watch(connection, queues, fetch)
        except QuorkerError:
            self._wake_all()  # Otherwise the callers would time out one after the other.
            raise
        finally:
            self._wake_two(queues)

    async def _watch[T](
        self, connection: Connection, queues: Queues, fetch: Callable[[], Awaitable[T | None]]
    ) -> T:
        self._watched.add(queues)
        try:
            backoff = 0.0
            while True:
                answer = await _has_waiting(connection, queues)
                if not answer.value:
                    backoff = 0.0
                    await self._wait_change(connection, queues, answer.applied_index)
                elif (job := await fetch()) is not None:
                    return job
                else:  # The store gives a paused worker no job, but each attempt is a log entry.
                    await trio.sleep(backoff)
                    backoff = min(max(2 * backoff, BACKOFF_S_MIN), BACKOFF_S_MAX)
        finally:
            self._watched.remove(queues)

    async def _wait_change(self, connection: Connection, queues: Queues, seen_index: int) -> None:
        """Wait until the queues may have got a job since `seen_index`."""
        if isinstance(connection, WakesOnApply):
            with trio.move_on_after(WOKEN_POLL_S):
                await connection.wait_applied(seen_index + 1)
            return
        with self._polling.place(queues) as place:
            while await self._polling.sleep(place):
                await self._poll(connection)

    async def _poll(self, connection: Connection) -> None:
        names = sorted({name for place in self._polling for name in place.subject})
        for part in batched(names, QUEUES_PER_COMMAND_MAX, strict=False):
            if (await _has_waiting(connection, part)).value:
                self._wake_watchers()
                return

    def _wake_watchers(self) -> None:
        for place in self._polling:
            place.wake()

    def _wake_all(self) -> None:
        self._wake_watchers()
        for sleeping in self._sleeping.values():
            sleeping.unpark_all()

    def _wake_two(self, queues: Queues) -> None:
        if (sleeping := self._sleeping.get(queues)) is not None:
            sleeping.unpark(count=2)
            if not sleeping:
                del self._sleeping[queues]


async def _has_waiting(connection: Connection, queues: Sequence[str]) -> QueryResult:
    await trio.lowlevel.checkpoint()
    if connection.end_reason:
        raise NotApplied(f"{connection.end_reason}, so no job can be fetched")
    return await connection.query("has_waiting", {"queues": list(queues)})
