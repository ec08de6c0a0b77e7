"""Follows the changes of jobs as they happen.

The store numbers every change of state. A reader remembers the last number that it saw for each
state, and requests only later changes. While the log gets no new entries, the reader only polls the
store's clock.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from quorker.client.operations import PAGE_ROWS
from quorker_core.errors import InvalidInput
from quorker_core.jobs.queries.rows import JobPage, JobSummaryRow
from quorker_core.jobs.records.lifecycle import STATES
from quorker_transport.connection import Connection

PAGES_MAX: Final = 20  # One read takes at most this many pages of each state.
_CURSOR: Final = re.compile(rf"\d{{1,19}}(?:-\d{{1,19}}){{{len(STATES) - 1}}}")


class JobChanges:
    """Reads the jobs that have changed since the last read. `seen` maps each job state to follow to
    the sequence number of the last change into that state that was already read.

    A job that changes several times between two reads appears once, in its last state.
    """

    def __init__(self, connection: Connection, seen: Mapping[str, int]) -> None:
        self._connection = connection
        self._seen = dict(seen)
        self._index: int = 0  # All changes up to this log index have been read.

    @classmethod
    async def from_now(cls, connection: Connection, states: Sequence[str] = STATES) -> JobChanges:
        return cls(connection, {state: await _newest(connection, state) for state in states})

    @classmethod
    def after(cls, connection: Connection, cursor: str) -> JobChanges:
        """Return a reader that continues at the `cursor` of another reader. Raises
        `InvalidInput`."""
        if not _CURSOR.fullmatch(cursor):
            raise InvalidInput(f"no change has the id {cursor[:100]!r}: begin without one")
        return cls(connection, dict(zip(STATES, map(int, cursor.split("-")), strict=True)))

    @property
    def cursor(self) -> str:
        """Return the position of this reader as text, from which `after` can continue. Only a
        reader that follows all states has a cursor."""
        return "-".join(str(self._seen[state]) for state in STATES)

    async def read(self) -> list[JobSummaryRow] | None:
        """Return the jobs that changed since the last read, the oldest change first. Return None if
        the member has applied no new log entry."""
        index = (await self._connection.query("clock", {})).applied_index
        if index == self._index:
            return None
        rows: list[JobSummaryRow] = []
        # The position advances only at the end, so that a failed read skips no change.
        seen: dict[str, int] = {}
        is_whole = True
        for state, after in self._seen.items():
            found, seen[state], is_last = await _since(self._connection, state, after)
            rows += found
            is_whole &= is_last
        self._seen = seen
        self._index = index if is_whole else 0
        return sorted(rows, key=lambda row: row.state_wt)


async def _page(connection: Connection, state: str, **given: object) -> JobPage:
    """Return a page of the jobs in a state. If the page is full, its field `next` has the sequence
    number of the last job's state change."""
    args = {"state": state, "count": PAGE_ROWS, "newest_first": False, **given}
    return JobPage.of((await connection.query("jobs_by_state", args)).value)


async def _newest(connection: Connection, state: str) -> int:
    """Return the sequence number of the latest change into a state, or 0 if the state has no
    jobs."""
    page = await _page(connection, state, after=None, count=1, newest_first=True)
    return page.next or 0


async def _since(connection: Connection, state: str, after: int) -> tuple[list[JobSummaryRow], int, bool]:
    """Return the jobs that entered a state after the sequence number `after`, the sequence number
    of the last returned job, and whether all new jobs were read."""
    found: list[JobSummaryRow] = []
    for _ in range(PAGES_MAX):
        page = await _page(connection, state, after=after)
        found += page.rows
        if page.next is None:
            shown = {row.id for row in page.rows}
            return found, await _last_number(connection, state, after, shown), True
        after = page.next
    return found, after, False


async def _last_number(connection: Connection, state: str, after: int, shown: Collection[str]) -> int:
    """Return the sequence number of the state change of the last job in `shown`, which has the job
    ids of one page. The store sends that number only with a full page, so the page is requested
    again with a size of exactly that many jobs."""
    count = len(shown)
    while count:
        page = await _page(connection, state, after=after, count=count)
        rows = page.rows
        still = next((index for index, row in enumerate(rows) if row.id not in shown), len(rows))
        if page.next is not None and still == count:
            return page.next
        count = still
    return after
