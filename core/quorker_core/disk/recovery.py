"""Reads the log back after a restart, and tells a torn write from damage.

Let X be the first byte of the newest segment that is not a valid record.

1. All bytes from X on are zero: the log ends cleanly.
2. X is in the last batch, and neither a later record nor a state slot proves that this batch was
   durable. It is a torn tail: the batch is dropped, and its bytes are kept in another file.
3. Anything else is corruption. Nothing is changed or skipped.

Older segments, and the first batch of each segment, are valid or corrupt, never torn: a segment
gets its name once its first batch is durable. A valid last batch that is not proven durable is a
`tail`. It must be written again before use, because a disk may show data that a failed fsync did
not store.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import Final

from quorker_core.disk import wal
from quorker_core.disk.identity import Identity
from quorker_core.disk.snapshot_files import SnapshotRecord
from quorker_core.disk.state_slots import Slot
from quorker_core.disk.wal import (
    Record,
    Scan,
    SegmentHeader,
    Truncate,
    WalBatch,
    WalOffset,
    first_nonzero,
    later_record,
    scan_segment,
)
from quorker_core.errors import CorruptionError, StorageError
from quorker_core.raft.config import NO_PROMISES
from quorker_core.raft.messages import NOBODY, Entry, HardState


class BrokenLog(StorageError):
    """The log has a gap between two entries."""


class LogShape:
    """Tracks the index range, terms and snapshots of the log on disk, without the entries.

    Writing and recovery both use this class, so they agree where the log ends. `snapshots` has the
    oldest snapshot first.
    """

    __slots__ = ("_run_starts", "_run_terms", "first_index", "last_index", "snapshots")

    def __init__(self, next_index: int = 1) -> None:
        self.first_index = next_index
        self.last_index = next_index - 1
        self.snapshots: tuple[SnapshotRecord, ...] = ()
        self._run_starts: list[int] = []  # first index of each run of equal terms
        self._run_terms: list[int] = []

    def copy(self) -> LogShape:
        twin = LogShape.__new__(LogShape)
        twin.first_index = self.first_index
        twin.last_index = self.last_index
        twin.snapshots = self.snapshots
        twin._run_starts = self._run_starts[:]
        twin._run_terms = self._run_terms[:]
        return twin

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, None if it is not on disk."""
        if not self.first_index <= index <= self.last_index:
            return None
        return self._run_terms[bisect_right(self._run_starts, index) - 1]

    def apply(self, record: Record) -> None:
        if isinstance(record, Entry):
            self.append(record)
        elif isinstance(record, Truncate):
            self.truncate(record.index)
        else:
            self.note_snapshot(record)

    def append(self, entry: Entry) -> None:
        if entry.index != self.last_index + 1:
            raise BrokenLog(f"entry {entry.index} cannot follow entry {self.last_index}")
        self.last_index = entry.index
        if not self._run_terms or self._run_terms[-1] != entry.term:
            self._run_starts.append(entry.index)
            self._run_terms.append(entry.term)

    def goes_on_with(self, entries: Sequence[Entry]) -> bool:
        """Return whether appending these entries changes nothing but `last_index`."""
        index = self.last_index
        terms = self._run_terms
        for entry in entries:
            index += 1
            if entry.index != index or not terms or entry.term != terms[-1]:
                return False
        return index > self.last_index

    def truncate(self, index: int) -> None:
        if index > self.last_index:
            return
        self.last_index = index - 1
        self.first_index = min(self.first_index, index)
        while self._run_starts and self._run_starts[-1] >= index:
            self._run_starts.pop()
            self._run_terms.pop()

    def note_snapshot(self, record: SnapshotRecord) -> None:
        """Add a snapshot. A snapshot from the leader replaces the log, unless the log contains the
        snapshot's last entry."""
        index = record.meta.index
        known = [old for old in self.snapshots if old.meta.index != index]
        self.snapshots = tuple(sorted([*known, record], key=_index_of))
        if record.installed and self.term_at(index) != record.meta.term:
            self.first_index = index + 1
            self.last_index = index
            self._run_starts = []
            self._run_terms = []

    def compact(self, first_index: int) -> None:
        """Record that the entries before `first_index` are no longer on disk."""
        if first_index <= self.first_index:
            return
        self.first_index = first_index
        keep = max(bisect_right(self._run_starts, first_index) - 1, 0)
        del self._run_starts[:keep], self._run_terms[:keep]


def _index_of(record: SnapshotRecord) -> int:
    return record.meta.index


WAL_DIRECTORY: Final = "wal"
LOG_BEGIN: Final = WalOffset(0, 0)


@dataclass(frozen=True, slots=True)
class Torn:
    """Describes a write that a crash interrupted: the bytes that recovery cut from segment `path`
    at `offset`, and why they are invalid."""

    path: str
    offset: int
    data: bytes
    why: str


@dataclass(slots=True)
class RecoveredLog:
    """Holds the part of the log that recovery trusts.

    The newest segment is proven durable up to `end`, where batch `last_batch` ends. `tail` is a
    valid batch after `end`, if there is one. The tail is included in `shape`, `entries` and
    `hard_state`, but not in `shape_before_tail`. `dirty` is true if there are bytes after `end`, so
    that writing must continue in a new segment.
    """

    shape: LogShape
    entries: list[Entry] = field(default_factory=list[Entry])
    hard_state: HardState = NO_PROMISES
    headers: list[SegmentHeader] = field(default_factory=list[SegmentHeader])
    end: WalOffset = LOG_BEGIN
    last_batch: int = 0
    tail: WalBatch | None = None
    shape_before_tail: LogShape = field(default_factory=LogShape)
    torn: Torn | None = None
    dirty: bool = False

    def replay(self, batch: WalBatch, path: str) -> None:
        for record, following in zip_longest(batch.records, batch.records[1:]):
            self._replay_record(self._as_applied(record, following, batch), path, batch.start.offset)
        if self.shape.last_index != batch.last_index:
            why = f"batch {batch.number} leads to entry {self.shape.last_index}, but names {batch.last_index}"
            raise CorruptionError(path, batch.start.offset, why)
        self.hard_state = batch.hard_state

    def _as_applied(self, record: Record, following: Record | None, batch: WalBatch) -> Record:
        """Return the record, with `installed` cleared if its snapshot left the log in place.

        A snapshot from the leader replaces the log, unless the log has the snapshot's last entry
        with the same term. If that entry's segment has been deleted since, recovery cannot repeat
        this test, and looks at the rest of the batch: a replaced log continues, or ends, right at
        the snapshot. If another snapshot follows in the batch, that snapshot decides.
        """
        if isinstance(record, Entry | Truncate):
            return record
        index = record.meta.index
        shape = self.shape
        if isinstance(following, Entry):
            was_replaced = following.index == index + 1
        else:
            was_replaced = following is None and batch.last_index == index
        kept_log = index < min(shape.first_index, shape.last_index) and not was_replaced
        return replace(record, installed=False) if kept_log else record

    def _replay_record(self, record: Record, path: str, offset: int) -> None:
        start = self.shape.first_index
        try:
            self.shape.apply(record)
        except BrokenLog as error:
            raise CorruptionError(path, offset, str(error)) from None
        if isinstance(record, Entry):
            self.entries.append(record)
        elif isinstance(record, Truncate):
            del self.entries[max(record.index - start, 0) :]
        elif self.shape.last_index < self.shape.first_index:
            self.entries.clear()


def recover_log(segments: Iterable[tuple[str, bytes]], owner: Identity, slot: Slot) -> RecoveredLog:
    """Recover the log from its segments, oldest first: (name, contents). Raises CorruptionError."""
    log: RecoveredLog | None = None
    for (name, data), following in _with_next(segments):
        path = f"{WAL_DIRECTORY}/{name}"
        header = segment_header(name, data, owner, path)
        if log is None:
            log = RecoveredLog(LogShape(header.next_index))
        _require_successor(log.headers, header, log.shape, path)
        log.headers.append(header)
        if following is None:
            _replay_newest(log, header, data, owner, slot, path)
        else:
            next_header = segment_header(*following, owner, f"{WAL_DIRECTORY}/{following[0]}")
            _replay_closed(log, header, next_header, data, owner, path)
    if log is None:
        raise CorruptionError(WAL_DIRECTORY, 0, "the log is missing")
    _check_hard_state(log, slot)
    return log


def _with_next(
    segments: Iterable[tuple[str, bytes]],
) -> Iterator[tuple[tuple[str, bytes], tuple[str, bytes] | None]]:
    """Yield each segment with the next one, keeping at most two in memory."""
    pending: tuple[str, bytes] | None = None
    for segment in segments:
        if pending is not None:
            yield pending, segment
        pending = segment
    if pending is not None:
        yield pending, None


def segment_header(name: str, data: bytes, owner: Identity, path: str) -> SegmentHeader:
    """Return the header of a segment, checked against its name and size. Raises CorruptionError."""
    header = wal.decode_segment_header(data, owner, path)
    if wal.segment_name(header.segment, header.next_index) != name:
        raise CorruptionError(path, 0, f"is segment {header.segment} under another name")
    if len(data) != header.size:
        why = f"has {len(data)} bytes, but was made with {header.size}"
        raise CorruptionError(path, min(len(data), header.size), why)
    return header


def _require_successor(older: list[SegmentHeader], header: SegmentHeader, shape: LogShape, path: str) -> None:
    if not older:
        return
    if header.segment != older[-1].segment + 1:
        raise CorruptionError(path, 0, f"segment {older[-1].segment + 1} before it is missing")
    if header.next_index != shape.last_index + 1:
        why = f"begins with entry {header.next_index}, but the log before it ends at {shape.last_index}"
        raise CorruptionError(path, 0, why)


def _replay_closed(
    log: RecoveredLog,
    header: SegmentHeader,
    following: SegmentHeader,
    data: bytes,
    owner: Identity,
    path: str,
) -> None:
    """Replay a segment that is not the newest. It must end at the position that the header of the
    following segment names."""
    seed = wal.segment_seed(header.segment, owner.dir_uuid)
    scan = scan_segment(data, seed, header.previous_batch, path, following.previous_end)
    last = scan.last_batch
    ends_as_named = (
        last is not None
        and last.number == following.previous_batch
        and scan.end == WalOffset(following.previous_end, following.previous_chain)
    )
    if not ends_as_named:
        why = scan.why or f"does not end with batch {following.previous_batch} as its successor says"
        raise CorruptionError(path, scan.bad_offset, why)
    garbage = None if following.cut else first_nonzero(data, scan.end.offset)
    if garbage is not None:
        raise CorruptionError(path, garbage, "is not zero behind the last record")
    for batch in scan.batches:
        log.replay(batch, path)


def _replay_newest(
    log: RecoveredLog, header: SegmentHeader, data: bytes, owner: Identity, slot: Slot, path: str
) -> None:
    seed = wal.segment_seed(header.segment, owner.dir_uuid)
    scan = scan_segment(data, seed, header.previous_batch, path)
    log.torn = judge_end(data, seed, header.segment, scan, slot, path)
    if header.segment < slot.sealed_segment:  # Batch numbers miss this if a tail was written again.
        why = f"is the newest segment, but segment {slot.sealed_segment} was known to be durable"
        raise CorruptionError(path, scan.end.offset, why)
    last = scan.batches[-1]
    log.end = _proven_end(scan, header, slot)
    log.last_batch = last.number
    log.dirty = log.torn is not None or log.end != scan.end
    for batch in scan.batches[:-1]:
        log.replay(batch, path)
    if log.end == last.start:
        log.tail = last
        log.last_batch = last.number - 1
    log.shape_before_tail = log.shape.copy()
    log.replay(last, path)


def judge_end(data: bytes, seed: int, segment: int, scan: Scan, slot: Slot, path: str) -> Torn | None:
    """Return the torn write at the end of the newest segment, or None if the segment ends cleanly.
    Raises CorruptionError for damage. The module's docstring has the three rules that tell damage
    from a torn write."""
    last = scan.last_batch
    bad = scan.bad_offset
    if last is None:
        raise CorruptionError(
            path, bad, f"{scan.why}, in a batch that was durable before the file got its name"
        )
    if slot.sealed_segment == segment and bad < slot.sealed_end:
        why = f"{scan.why}, yet the log was known to be durable up to byte {slot.sealed_end}"
        raise CorruptionError(path, bad, why)
    if bad == scan.end.offset and first_nonzero(data, bad) is None:
        if last.number < slot.sealed_batch:
            why = f"ends with batch {last.number}, but batch {slot.sealed_batch} was known to be durable"
            raise CorruptionError(path, bad, why)
        return None
    torn_batch = last.number + 1
    later = later_record(data, seed, torn_batch, scan.end.offset, bad)
    if later is not None:
        raise CorruptionError(
            path, bad, f"{scan.why}, yet a record that was written later stands at byte {later}"
        )
    if torn_batch <= slot.sealed_batch:
        raise CorruptionError(path, bad, f"{scan.why}, yet batch {torn_batch} was known to be durable")
    return Torn(path, scan.end.offset, data[scan.end.offset :].rstrip(b"\0"), scan.why)


def _proven_end(scan: Scan, header: SegmentHeader, slot: Slot) -> WalOffset:
    """Return the end of what is proven durable in the newest segment.

    A batch is proven durable by a later state slot, a later batch or a SEAL, because these are
    written after its fsync has returned. The first batch of a segment is always durable, because
    the file gets its name only afterwards.
    """
    last = scan.batches[-1]
    if slot.sealed_segment == header.segment and slot.sealed_end == scan.end.offset:
        return scan.end
    if scan.sealed or slot.sealed_batch >= last.number or len(scan.batches) == 1:
        return last.end
    return last.start


def lacks_promise(found: HardState, promised: HardState) -> bool:
    """Return whether `found` has an older term than `promised`, or has the same term but lacks the
    vote that `promised` records."""
    forgot_vote = found.term == promised.term and promised.voted_for not in (NOBODY, found.voted_for)
    return found.term < promised.term or forgot_vote


def _check_hard_state(log: RecoveredLog, slot: Slot) -> None:
    """Raise CorruptionError if the log has lost a term or vote that the state slot records.
    Otherwise copy two values from the slot into the log's hard state: the commit index, if it is
    higher, and `forgotten`, which says what data this member may have lost."""
    found = log.hard_state
    copy = slot.hard_state
    if lacks_promise(found, copy):
        newest = log.headers[-1]
        path = f"{WAL_DIRECTORY}/{wal.segment_name(newest.segment, newest.next_index)}"
        why = f"ends in term {found.term}, but this node had promised term {copy.term}, vote {copy.voted_for}"
        raise CorruptionError(path, log.end.offset, why)
    commit_index = max(found.commit_index, copy.commit_index)
    log.hard_state = HardState(found.term, found.voted_for, commit_index, copy.forgotten)
