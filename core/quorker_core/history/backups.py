"""Copies the history into a backup, and from a backup into a new archive.

A backup has the job store as of one log index, and the records up to the store's newest number. The
store is copied at once, but the records take time. A job that returns to memory meanwhile loses its
record, and is not in the copy of the store either. So `HistoryCopy` keeps such records until it has
sent them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence

from quorker_core.history.archive import COPY_BYTES, UNWRITTEN_BYTES_MAX, Archive, Copy, ranges_of
from quorker_core.history.database import size_of
from quorker_core.history.ranges import Ranges, contains, union, without
from quorker_core.jobs.commands.bounds import INT64_MAX
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.jobs import number_of
from quorker_core.jobs.tables import Tables


class HistoryCopy:
    """Reads a copy of the job history in parts. The copy shows the history at one moment: when
    record number `last` was the newest, and the records up to `deleted` had been deleted. If the
    history can change meanwhile, add `watch` to `Archive.watchers`."""

    def __init__(self, last: int = INT64_MAX - 1, deleted: int = 0) -> None:
        self._last = last
        self._deleted = deleted
        self._wanted: Ranges = ((1, last + 1),)
        self._kept = deque[Record]()
        self._kept_bytes = 0

    def watch(self, archive: Archive, records: Sequence[Record]) -> None:
        """Save the records that newer tombstones (records that delete another record) are about to
        remove, so that the copy still includes them. A record that is missing or does not fit into
        memory becomes a gap in the copy."""
        later = (each.replaces for each in records if each.replaces and each.number > self._last)
        numbers = {number for number in later if contains(self._wanted, number)}
        if not numbers:
            return
        found = {each.number: each for each in (*archive.database.read([*numbers]), *records)}
        self._wanted = without(self._wanted, ranges_of(numbers))
        for number in sorted(numbers & found.keys()):
            if self._kept_bytes < UNWRITTEN_BYTES_MAX:
                self._kept.append(found[number])
                self._kept_bytes += size_of(found[number])

    def next_part(self, archive: Archive) -> Copy:
        """Return the next part of the copy. Once the copy is complete, the part's `covered` is
        empty.

        If an operator deletes the history meanwhile, the records that were not yet sent become a
        gap in the copy. Some may belong to jobs that have returned to memory, and still exist.
        """
        self._wanted = without(self._wanted, union([(self._deleted + 1, archive.deleted + 1)]))
        records = list[Record]()
        bytes_left = self._kept_bytes - COPY_BYTES
        while self._kept and self._kept_bytes > bytes_left:
            records.append(self._kept.popleft())
            self._kept_bytes -= size_of(records[-1])
        part = Copy.of(records) if records else archive.copy(self._wanted)
        self._wanted = without(self._wanted, part.covered)
        return part


def parts_of(archive: Archive) -> Iterator[Copy]:
    """Yield a whole archive in parts. The archive must not change meanwhile."""
    copy = HistoryCopy()
    while (part := copy.next_part(archive)).covered:
        yield part


def store_up_to(archive: Archive, parts: Iterable[Copy], last: int) -> None:
    """Restore the history records of a backup, up to number `last`. The jobs of later records are
    still in the restored store, which will use these numbers again.

    If the history was backed up later than the store, `parts` lacks the jobs that moved from the
    history back to memory in between. The records of those jobs are marked as missing.
    """
    returned = list[int]()
    for part in parts:
        archive.store(part.without(((last + 1, INT64_MAX),)))
        returned += (each.replaces for each in part.records if 0 < each.replaces <= last < each.number)
    if lost := {*returned} - {record.number for record in archive.database.read(returned)}:
        archive.uncover(sorted(lost))


def foreign_test(tables: Tables) -> Callable[[Record], bool]:
    """Return a function that says whether a record contradicts the current store, and so comes from
    another cluster. It checks only record numbers that the store has used, and detects many foreign
    records, but not all."""
    last = tables.history.last
    order = tables.order
    future_token = tables.first_future_token

    def is_foreign(record: Record) -> bool:
        if record.replaces or record.number > last:
            return False
        if (namesake := tables.jobs.get(record.job_id)) is not None:
            return (namesake.created, namesake.created_wt) != (record.created, record.created_wt)
        return record.changed > order or number_of(record.job_id) >= future_token

    return is_foreign
