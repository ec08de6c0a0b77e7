"""Manages one member's history: writes and removes records, and tracks the gaps."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from quorker_core.history.database import (
    Database,
    HistoryDamaged,
    HistoryUnavailable,
    Hit,
    RecordScan,
    Removals,
    size_of,
)
from quorker_core.history.queries import GAPS_MAX
from quorker_core.history.ranges import Ranges, contains, outside, union, within, without
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.records.finished import Record
from quorker_core.packing import Decoded

UNWRITTEN_BYTES_MAX: Final = 48 << 20
WRITE_BYTES: Final = 4 << 20  # bytes of queued records that one transaction writes
COPY_RECORDS: Final = 2000
COPY_BYTES: Final = 1 << 20
REMOVED_MAX: Final = 5000  # records that one transaction removes


class Copy(NamedTuple):
    """Carries history records to another member. Record numbers in `covered` that have no record
    have been removed on purpose."""

    records: Sequence[Record]
    covered: Ranges

    @classmethod
    def from_wire(cls, value: Decoded) -> Copy:
        rows, covered = value
        return cls(_records_of(rows), union((start, stop) for start, stop in covered))

    def without(self, removed: Ranges) -> Copy:
        covered = without(self.covered, removed)
        if covered == self.covered:
            return self
        return Copy([record for record in self.records if contains(covered, record.number)], covered)

    def tombstones(self) -> Copy:
        return Copy.of([record for record in self.records if record.replaces])

    @classmethod
    def of(cls, records: Sequence[Record]) -> Copy:
        return cls(records, ranges_of(record.number for record in records))


class Found(NamedTuple):
    """Holds the newest records of some jobs. `is_complete` is false if older records were left out
    to fit into one message."""

    records: Sequence[Record]
    is_complete: bool

    @classmethod
    def from_wire(cls, value: Decoded) -> Found:
        rows, is_complete = value
        return cls(_records_of(rows), is_complete)


def _records_of(rows: Decoded) -> list[Record]:
    return [each._replace(labels=tuple(each.labels)) for each in map(Record._make, rows)]


class Archive:
    """Holds one member's history.

    `add`, `gaps` and `is_behind` never block, and belong to the member's event loop. All other
    methods use the database. Call them inside `perform`, from one thread at a time.
    """

    def __init__(self, database: Database) -> None:
        self.database = database
        self.covered: Ranges = ()  # the records that are stored, or were removed on purpose
        self.removals = Removals()
        self.has_space = True
        self.trouble = ""  # the message of the last failure
        self.has_removed = True  # whether records were removed since the last `sync` (or before a crash)
        self.next_expiry_lt = INT64_MAX  # when the next record expires, as of the last `trim`
        self.watchers: tuple[Callable[[Archive, Sequence[Record]], None], ...] = ()
        """These functions see the records that are about to be stored, before tombstones take
        effect."""
        self.deleted = 0  # the records up to this number were deleted with the whole history
        self._is_open = False
        self._is_stuck = False  # the queued records could not be written
        # The queued records that the latest `perform` failed to write. `find` still returns them.
        self._stuck: dict[int, Record] = {}
        self._unwritten: deque[tuple[Sequence[Record], int]] = deque()
        # The difference of these two counters is the size of the write queue in bytes. Each counter
        # is changed by only one thread, so no lock is needed.
        self._added_bytes = self._taken_bytes = 0

    def add(self, records: Sequence[Record]) -> None:
        """Queue the records of one log entry. If too many bytes already wait to be written, the
        records are dropped, and must later be copied from another member."""
        if self._added_bytes - self._taken_bytes > UNWRITTEN_BYTES_MAX:
            self.trouble = "the disk was too slow"
            return
        size = sum(map(size_of, records))
        self._added_bytes += size
        self._unwritten.append((records, size))

    @property
    def is_behind(self) -> bool:
        """Return whether writing the queued records has failed, or is too slow to keep up."""
        return self._is_stuck or self._added_bytes - self._taken_bytes > UNWRITTEN_BYTES_MAX // 3

    def gaps(self, forgotten: int, last: int, limit: int | None = None) -> Ranges:
        """Return the record numbers after `forgotten` and up to `last` that this member lacks, or
        their first `limit` ranges. Queued records count as missing while they cannot be written."""
        queued = () if self._is_stuck else _numbers_in(records for records, _ in self._unwritten.copy())
        return tuple(islice(outside(outside([(forgotten + 1, last + 1)], queued), self.covered), limit))

    def perform[T](self, work: Callable[[Archive], T], as_of: int = INT64_MAX, deleted: int = 0) -> T:
        """Write the queued records up to number `as_of`, and then call `work`. Later records stay
        queued, because one of them may remove the record of a job that returned to memory after the
        caller looked there, and `work` must still find that job. The records up to number `deleted`
        are removed first, so that no call sees them.

        Raises `HistoryUnavailable`. A damaged database is replaced by an empty one, so all its
        records count as missing.
        """
        try:
            self._prepare(deleted)
            self._write_queued(as_of)
            return work(self)
        except HistoryUnavailable as error:
            self.trouble = str(error)
            if isinstance(error, HistoryDamaged):
                self.covered = ()
                self._is_open = False
                self.deleted = 0
                with suppress(HistoryUnavailable):
                    self.database.reset()
            raise

    def _prepare(self, deleted: int) -> None:
        """Open the database, and remove the records up to number `deleted` unless an earlier call
        has removed them."""
        try:
            if not self._is_open:
                self.covered = self.database.covered()
                self.removals = self.database.removals()
                self._is_open = True
            if deleted > self.deleted:
                self._delete(deleted)
        except HistoryUnavailable:
            self._is_stuck = True
            raise

    def _delete(self, last: int) -> None:
        """Remove the records up to number `last`. Newer records are written only after this call,
        so the whole database can be cleared, which is fast even if it is large."""
        has_later = without(self.covered, [(1, last + 1)])
        if not has_later or self.database.scan(RecordScan("number", 1, below=last + 1)):
            self.database.clear()
            self.covered = ()
            self.removals = Removals()
            self.has_removed = True
        if without(((1, last + 1),), self.covered):
            self._write((), (), union([(1, last + 1), *self.covered]))
        self.deleted = last

    def _write_queued(self, as_of: int) -> None:
        """Write the queued records. If that fails, they stay queued for the next call, and reads
        by job id still find them."""
        batches = deque(each for each in self._unwritten.copy() if each[0][0].number <= as_of)
        try:
            while batches:
                self._write_first(batches)
            if self._is_stuck:  # Sync, because a snapshot may have replaced the log entries of these records.
                self.sync()
        except HistoryDamaged:
            raise
        except HistoryUnavailable as error:
            self.trouble = str(error)
        self._is_stuck = bool(batches)
        self._stuck = {
            each.number: each for records, _ in batches for each in records if each.number > self.deleted
        }

    def _write_first(self, batches: deque[tuple[Sequence[Record], int]]) -> None:
        """Write the oldest queued records, about `WRITE_BYTES` at most, in one transaction, and
        remove them from the queue."""
        first = list[Sequence[Record]]()
        total = 0
        for records, size in batches:
            first.append(records)
            if (total := total + size) >= WRITE_BYTES:
                break
        self.store(Copy([record for records in first for record in records], _numbers_in(first)))
        for _ in first:
            batches.popleft()
            self._unwritten.popleft()
        self._taken_bytes += total

    def store(self, copy: Copy) -> None:
        """Store the records whose numbers are not yet `covered`. Skipping the others keeps a replay
        of the log from bringing back records that were removed."""
        records, wanted = copy.without(self.covered)
        if not wanted:
            return
        if not self.has_space:
            raise HistoryUnavailable("the disk was nearly full")
        for watcher in self.watchers:
            watcher(self, records)
        replaced = [record.replaces for record in records if record.replaces]
        self._write(records, replaced, union([*self.covered, *wanted, *ranges_of(replaced)]))

    def remove(self, numbers: Sequence[int], covered: Ranges, removals: Removals | None = None) -> None:
        """Remove these records. Those whose numbers are not in `covered` become a gap."""
        self._write((), numbers, covered, removals)

    def _write(
        self,
        records: Sequence[Record],
        removed: Sequence[int],
        covered: Ranges,
        removals: Removals | None = None,
    ) -> None:
        self.database.write(records, removed, covered, removals)
        self.covered = covered
        self.removals = removals or self.removals
        self.has_removed |= bool(removed)

    def sync(self) -> None:
        """Make the history durable. Call this before a snapshot replaces the log entries that
        produced the records. It also erases what is left of removed records in the files."""
        self.database.sync()
        self.has_removed = False

    def read(self, hits: Sequence[Hit]) -> list[Record]:
        """Return the records that a scan has found. A damaged record is marked as missing, so that
        it is copied again from another member."""
        numbers = [hit.number for hit in hits]
        records = self.database.read(numbers)
        if damaged := sorted({*numbers} - {record.number for record in records}):
            self.trouble = "a record was damaged"
            self.uncover(damaged)
        return records

    def uncover(self, numbers: Sequence[int]) -> None:
        """Remove these records and mark their numbers as missing, so that they are copied again
        from another member."""
        self.remove(numbers, without(self.covered, ranges_of(numbers)))

    def find(self, job_ids: Sequence[str]) -> Found:
        """Return as many records of these jobs as fit into one message, in order of number."""
        stored = self.database.scan(RecordScan("number", COPY_RECORDS + 1, descending=True, job_ids=job_ids))
        wanted = {*job_ids}
        replaced = {record.replaces for record in self._stuck.values()}
        stuck = {number: record for number, record in self._stuck.items() if record.job_id in wanted}
        queued = (Hit(number, number, size_of(record)) for number, record in stuck.items())
        found = sorted((hit for hit in {*stored, *queued} if hit.number not in replaced), reverse=True)
        hits = up_to_bytes(found[:COPY_RECORDS], COPY_BYTES)
        records = self.read([hit for hit in hits if hit.number not in stuck])
        records += (stuck[hit.number] for hit in hits if hit.number in stuck)
        return Found(sorted(records), len(hits) == len(found) and len(stored) <= COPY_RECORDS)

    def copy(self, wanted: Ranges) -> Copy:
        """Return the first of this member's records in the `wanted` ranges, as many as fit into one
        message."""
        available = within(wanted, self.covered)[:GAPS_MAX]
        if not available:
            return Copy((), ())
        start = available[0][0]
        stop = available[-1][1]
        found = self.database.scan(RecordScan("number", COPY_RECORDS + 1, above=start - 1, below=stop))
        asked = [hit for hit in found[:COPY_RECORDS] if contains(available, hit.number)]
        hits = up_to_bytes(asked, COPY_BYTES)
        if left_out := [*asked[len(hits) :], *found[COPY_RECORDS:]]:
            stop = left_out[0].number
        records = self.read(hits)
        intact = within(within(available, ((start, stop),)), self.covered)
        return Copy(records, intact) if intact else self.copy(wanted)


def up_to_bytes(hits: Sequence[Hit], size: int) -> Sequence[Hit]:
    """Return the first hits, up to and including the hit at which their total size reaches `size`
    bytes."""
    for count, hit in enumerate(hits, 1):
        size -= hit.size
        if size <= 0:
            return hits[:count]
    return hits


def _numbers_in(batches: Iterable[Sequence[Record]]) -> Ranges:
    return union((records[0].number, records[-1].number + 1) for records in batches)


def ranges_of(numbers: Iterable[int]) -> Ranges:
    return union((number, number + 1) for number in numbers)
