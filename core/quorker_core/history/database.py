"""Defines what the history needs from a database: SQLite in production, a fake in the simulator."""

from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from quorker_core.history.ranges import Ranges
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.queries.rows import HistoryStatusRow
from quorker_core.jobs.records.finished import Record

RECORD_BYTES: Final = 200  # overhead of a record beyond its data, mostly in indexes
REPORTED_MS: Final = 24 * 3600 * 1000  # how long the removal of a failed job is reported


class HistoryUnavailable(Exception):
    """A call failed without effect, for example because the disk is full."""


class HistoryDamaged(HistoryUnavailable):
    """The database as a whole cannot be trusted any more."""


class Group(NamedTuple):
    """Counts the records that have the same state, task and queue."""

    id: int
    state: str
    task: str
    queue: str
    jobs: int
    size: int


class RecordScan(NamedTuple):
    """Selects up to `limit` records, sorted by the field that `by` names. That field must be
    between `above` and `below` (both exclusive). `groups` has the id of each `Group` to search, or
    is None to search all records."""

    by: str
    limit: int
    descending: bool = False
    above: int = 0
    below: int = INT64_MAX
    groups: Sequence[int] | None = None
    label: str = ""
    job_ids: Sequence[str] | None = None
    created_before_wt: int | None = None


class Hit(NamedTuple):
    """Names a record that a scan has found. `position` is the value by which it was sorted."""

    position: int
    number: int
    size: int


class Removals(NamedTuple):
    """Counts the failed jobs that the size limit has removed from a history. It last removed one at
    wall time `last_wt`, when the limit was `max_bytes`."""

    jobs: int = 0
    last_wt: int = 0
    max_bytes: int = 0

    @classmethod
    def of(cls, status: HistoryStatusRow) -> Removals:
        return cls(status.failed_removed, status.failed_removed_wt, status.failed_removed_limit)

    def is_reported(self, now_wt: int, max_bytes: int) -> bool:
        """Return whether a removal is recent, and nobody has raised the limit since."""
        return self.jobs > 0 and now_wt - self.last_wt < REPORTED_MS and max_bytes <= self.max_bytes


class Database(Protocol):
    """Stores records. Every method may block, and may raise `HistoryUnavailable`."""

    def covered(self) -> Ranges:
        """Return the ranges of record numbers that were passed to the last `write`."""
        ...

    def removals(self) -> Removals:
        """Return the last `removals` that were passed to `write`."""
        ...

    def write(
        self,
        records: Sequence[Record],
        removed: Sequence[int],
        covered: Ranges,
        removals: Removals | None = None,
    ) -> None:
        """Atomically add records, then remove records by number, and store the ranges, and any
        `removals`."""
        ...

    def scan(self, scan: RecordScan) -> list[Hit]: ...

    def read(self, numbers: Sequence[int]) -> list[Record]:
        """Return the requested records that exist and are not damaged, in order of their number."""
        ...

    def groups(self) -> list[Group]: ...

    def count(self, label: str) -> int: ...

    def sync(self) -> None:
        """Make all writes durable. Until then, a crash may undo the latest ones, and the files may
        still contain removed records."""
        ...

    def reset(self) -> None:
        """Replace a damaged database with an empty one."""
        ...

    def clear(self) -> None:
        """Delete the database, together with a damaged one that `reset` has kept."""
        ...

    def close(self) -> None: ...


def size_of(record: Record) -> int:
    """Return the bytes that a record counts against the limits."""
    return RECORD_BYTES * (1 + len(record.labels)) + len(record.data)
