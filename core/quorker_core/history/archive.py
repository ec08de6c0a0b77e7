"""Manages one member's history: writes records, enforces retention, and tracks the gaps."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeVar

from quorker_core.history.database import Database, HistoryDamaged, HistoryUnavailable, Hit, Scan, size_of
from quorker_core.history.ranges import Ranges, contains, union, without
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.history_record import Record
from quorker_core.jobs.tables.history import RetentionRule

T = TypeVar("T")

UNWRITTEN_BYTES_MAX: Final = 48 << 20
COPY_RECORDS: Final = 2000
COPY_BYTES: Final = 1 << 20
REMOVED_MAX: Final = 5000  # in one transaction


class Copy(NamedTuple):
    """Carries records to another member. Numbers in `covered` that have no record have been removed
    on purpose."""

    records: Sequence[Record]
    covered: Ranges

    @classmethod
    def from_wire(cls, value: Any) -> Copy:
        rows, covered = value
        return cls(_records_of(rows), union((start, stop) for start, stop in covered))


class Found(NamedTuple):
    """Holds the newest records of some jobs. Unless `is_complete`, older ones did not fit."""

    records: Sequence[Record]
    is_complete: bool

    @classmethod
    def from_wire(cls, value: Any) -> Found:
        rows, is_complete = value
        return cls(_records_of(rows), is_complete)

    def as_copy(self) -> Copy:
        return Copy(self.records, _ranges_of(record.number for record in self.records))


def _records_of(rows: Any) -> list[Record]:
    return [each._replace(labels=tuple(each.labels)) for each in map(Record._make, rows)]


class Archive:
    """Holds one member's history.

    `add` and `gaps` never block, and belong to the member's event loop. All other methods use the
    database. Call them inside `perform`, from one thread at a time.
    """

    def __init__(self, database: Database) -> None:
        self.database = database
        self.covered: Ranges = ()  # the records that are stored, or were removed on purpose
        self.has_space = True
        self.trouble = ""  # the last failure
        self._is_open = False
        self._unwritten: deque[tuple[Sequence[Record], int]] = deque()
        self._added_bytes = self._taken_bytes = 0  # two counters, so that each has one writer

    def add(self, records: Sequence[Record]) -> None:
        """Queue the records of one log entry. If the disk is too far behind, they become a gap."""
        if self._added_bytes - self._taken_bytes > UNWRITTEN_BYTES_MAX:
            self.trouble = "the disk was too slow"
            return
        size = sum(map(size_of, records))
        self._added_bytes += size
        self._unwritten.append((records, size))

    def gaps(self, forgotten: int, last: int) -> Ranges:
        """Return the numbers after `forgotten` and up to `last` that this member lacks."""
        queued = [(records[0].number, records[-1].number + 1) for records, _ in self._unwritten.copy()]
        return without(((forgotten + 1, last + 1),), union([*queued, *self.covered]))

    def perform(self, work: Callable[[Archive], T], as_of: int = INT64_MAX) -> T:
        """Write the queued records up to number `as_of`, and then call `work`. So a read still
        finds a job that has returned to memory since the caller looked there.

        Raises `HistoryUnavailable`. A damaged database is replaced, which turns all of it into a
        gap.
        """
        try:
            if not self._is_open:
                self.covered, self._is_open = self.database.covered(), True
            self._write_queued(as_of)
            return work(self)
        except HistoryUnavailable as error:
            self.trouble = str(error)
            if isinstance(error, HistoryDamaged):
                self.covered, self._is_open = (), False
                with suppress(HistoryUnavailable):
                    self.database.reset()
            raise

    def _write_queued(self, as_of: int) -> None:
        """Write the queued records. If that fails, they become a gap, and reads still work."""
        batches = [records for records, _ in self._unwritten.copy() if records[0].number <= as_of]
        numbers = union((records[0].number, records[-1].number + 1) for records in batches)
        try:
            self.store(Copy([record for records in batches for record in records], numbers))
        except HistoryDamaged:
            raise
        except HistoryUnavailable as error:
            self.trouble = str(error)
        for _ in batches:
            self._taken_bytes += self._unwritten.popleft()[1]

    def store(self, copy: Copy) -> None:
        """Store the records that are new here. Replaying the log thus revives no removed record."""
        wanted = without(copy.covered, self.covered)
        if not wanted:
            return
        if not self.has_space:
            raise HistoryUnavailable("the disk was nearly full")
        records = copy.records
        if wanted != copy.covered:
            records = [record for record in records if contains(wanted, record.number)]
        replaced = [record.replaces for record in records if record.replaces]
        self._write(records, replaced, union([*self.covered, *wanted, *_ranges_of(replaced)]))

    def _write(self, records: Sequence[Record], removed: Sequence[int], covered: Ranges) -> None:
        self.database.write(records, removed, covered)
        self.covered = covered

    def sync(self) -> None:
        """Make the history durable. Call this before a snapshot replaces the log that made it."""
        self.database.sync()

    def read(self, hits: Sequence[Hit]) -> list[Record]:
        """Return the records that a scan has found. A damaged one becomes a gap."""
        numbers = [hit.number for hit in hits]
        records = self.database.read(numbers)
        if damaged := sorted({*numbers} - {record.number for record in records}):
            self.trouble = "a record was damaged"
            self._write((), damaged, without(self.covered, _ranges_of(damaged)))
        return records

    def find(self, job_ids: Sequence[str]) -> Found:
        """Return as many records of these jobs as fit into one message, in order of number."""
        found = self.database.scan(Scan("number", COPY_RECORDS + 1, descending=True, job_ids=job_ids))
        hits = up_to_bytes(found[:COPY_RECORDS], COPY_BYTES)
        return Found(self.read(hits), len(hits) == len(found))

    def copy(self, wanted: Ranges) -> Copy:
        """Return the first part of what this member has of these ranges."""
        available = without(wanted, without(wanted, self.covered))
        if not available:
            return Copy((), ())
        start, stop = available[0]
        found = self.database.scan(Scan("number", COPY_RECORDS + 1, above=start - 1, below=stop))
        hits = up_to_bytes(found[:COPY_RECORDS], COPY_BYTES)
        part = ((start, found[len(hits)].number if len(hits) < len(found) else stop),)
        records = self.read(hits)
        return Copy(records, without(part, without(part, self.covered)))

    def trim(self, lt: int, max_bytes: int, rules: Mapping[tuple[str, str], RetentionRule]) -> bool:
        """Remove some records that have expired or exceed a limit, the oldest first. Return whether
        more may be left."""
        database = self.database
        if expired := database.scan(Scan("expires_lt", REMOVED_MAX, below=lt + 1)):
            self._write((), [hit.number for hit in expired], self.covered)
        groups, has_more = database.groups(), len(expired) == REMOVED_MAX
        for (scope, name), rule in rules.items():
            own = [group for group in groups if rule.max_bytes and getattr(group, scope) == name]
            if (surplus := sum(group.size for group in own) - rule.max_bytes) > 0:
                oldest = database.scan(Scan("changed", REMOVED_MAX, groups=[group.id for group in own]))
                self._write((), [hit.number for hit in up_to_bytes(oldest, surplus)], self.covered)
                groups, has_more = (
                    database.groups(),
                    has_more or 0 < sum(hit.size for hit in oldest) < surplus,
                )
        surplus = sum(group.size for group in groups) - max_bytes
        if surplus > 0 and (hits := up_to_bytes(database.scan(Scan("number", REMOVED_MAX)), surplus)):
            older = 1, hits[-1].number  # what is missing before it would not fit either
            self._write((), [hit.number for hit in hits], union([older, *self.covered]))
            has_more |= len(hits) == REMOVED_MAX
        return has_more


def up_to_bytes(hits: Sequence[Hit], size: int) -> Sequence[Hit]:
    """Return the first hits, up to the one with which they reach `size` bytes."""
    for count, hit in enumerate(hits, 1):
        size -= hit.size
        if size <= 0:
            return hits[:count]
    return hits


def _ranges_of(numbers: Iterable[int]) -> Ranges:
    return union((number, number + 1) for number in numbers)
