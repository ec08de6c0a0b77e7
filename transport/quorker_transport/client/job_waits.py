"""Keeps a client's waits for jobs within what a member allows on one connection.

The member is asked to report the end of the first `WAITS_MAX` jobs. Further callers queue here, and
take the places that become free. Those places may be held by jobs that take days. So while callers
are queued, their jobs are also read in bulk, with one query every `CHECK_SECONDS`.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.packing import Decoded
from quorker_core.wire.requests import WAITS_MAX
from quorker_transport.connection import QueryResult
from quorker_transport.line import Line, Place

CHECK_SECONDS: Final = 1.0


@dataclass(slots=True)
class _Awaited:
    job_id: str
    has_ended: bool = False


class JobWaits:
    """Admits the waits of one client in order of arrival."""

    def __init__(self, query: Callable[[str, dict[str, Decoded]], Awaitable[QueryResult]]) -> None:
        self._query = query
        self._open = 0
        self._queue = Line[_Awaited](CHECK_SECONDS)
        self._checked = 0  # The next check begins at this position in the queue.

    async def wait(self, job_id: str, wait_at_member: Callable[[], Awaitable[object]]) -> None:
        """Wait until the job is finished or unknown."""
        awaited = _Awaited(job_id)
        if self._queue or self._open >= WAITS_MAX:
            await self._queue_up(awaited)
        if awaited.has_ended:
            return
        self._open += 1
        try:
            await wait_at_member()
        finally:
            self._open -= 1
            self._admit_next()

    async def _queue_up(self, awaited: _Awaited) -> None:
        try:
            with self._queue.place(awaited) as place:
                await self._wait_turn(place)
        finally:
            self._admit_next()

    async def _wait_turn(self, place: Place[_Awaited]) -> None:
        while not (place.subject.has_ended or (place is self._queue.first and self._open < WAITS_MAX)):
            if await self._queue.sleep(place):
                with suppress(QuorkerError):  # The callers still get their turn.
                    await self._check_next_jobs()

    def _admit_next(self) -> None:
        if self._open < WAITS_MAX and (first := self._queue.first) is not None:
            first.wake()

    async def _check_next_jobs(self) -> None:
        start = self._checked if self._checked < len(self._queue) else 0
        places = [*islice(self._queue, start, start + JOBS_PER_COMMAND_MAX)]
        rows = (await self._query("job_results", {"job_ids": [each.subject.job_id for each in places]})).value
        ended = [
            each for each, row in zip(places, rows, strict=False) if row is None or row["state"] in ENDED
        ]
        self._checked = start + len(rows) - len(ended)
        for place in ended:
            place.subject.has_ended = True
            place.wake()
        if ended:  # Large results end the answer early, so more jobs may have ended.
            self._queue.check_within(0)
