"""Stores unique keys, job logs, start deadlines and continuations."""

from collections import Counter
from collections.abc import Iterator
from operator import itemgetter
from typing import Final, NamedTuple

from quorker_core.jobs.commands.job_log import CHARS_MAX, LINES_MAX, JobProgress, Journal, JournalLine
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.listings import Listings
from quorker_core.jobs.options.key_scopes import KeyMap, KeyName, ScopedKey, name_of, parts_of
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, POSTPONED, TAKEABLE, WAITING
from quorker_core.jobs.records.ordered import OrderedRows, Timers
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, Weights, require, segments

UNIQUE_KEY_ROW: Final = 7
UNRESOLVED_ROW: Final = 9
START_BY_ROW: Final = 22
JOURNAL_ROW: Final = 23
SCOPED_KEY_ROW: Final = 29
START_BY_BYTES: Final = 250
SCOPE_BYTES: Final = 200  # what a scoped key needs more than a global one


class UniqueKey(NamedTuple):
    """Records which job holds a unique key. The key is held until `expires_lt`, or, if that is 0,
    until the job ends or starts."""

    key: str
    job_id: str
    expires_lt: int


class UniqueKeys(KeyMap[UniqueKey], Table):
    """Maps each unique key that is in use to the job that holds it."""

    def __init__(self) -> None:
        super().__init__()
        self.expiry: OrderedRows[tuple[int, str, str, str]] = OrderedRows()
        self._scoped_by_job: dict[str, ScopedKey] = {}

    def add(self, name: KeyName, job_id: str, expires_lt: int) -> None:
        self.put(name, UniqueKey(parts_of(name)[0], job_id, expires_lt))
        self._bytes += self._size_of(name)
        if expires_lt:
            self.expiry.add((expires_lt, *parts_of(name)))
        if isinstance(name, ScopedKey):
            self._scoped_by_job[job_id] = name

    def remove(self, name: KeyName) -> None:
        unique = self.drop(name)
        self._bytes -= self._size_of(name)
        if unique.expires_lt:
            self.expiry.remove((unique.expires_lt, *parts_of(name)))
        if isinstance(name, ScopedKey):
            del self._scoped_by_job[unique.job_id]

    def held_by(self, job: Job) -> KeyName | None:
        """Return the key that a job holds, or None. The job's header does not say which: the level
        may have risen since the job took the key, and a debounced call replaces the headers."""
        name = self._scoped_by_job.get(job.id, job.spec.unique_key)
        return name if name in self and self[name].job_id == job.id else None

    def _size_of(self, name: KeyName) -> int:
        if isinstance(name, ScopedKey):
            return self.weights.unique_key + SCOPE_BYTES + sum(map(len, name))
        return self.weights.unique_key + len(name)

    def use_weights(self, weights: Weights) -> None:
        self._bytes += len(self) * (weights.unique_key - self.weights.unique_key)
        self.weights = weights

    def next_expiry(self) -> int | None:
        return self.expiry.head[0] if self.expiry.head else None

    def expire_due(self, lt: int, limit: int) -> int:
        due = [name_of(*row[1:]) for row in self.expiry.page(0, limit) if row[0] <= lt]
        for name in due:
            self.remove(name)
        return len(due)

    def freeze(self) -> FrozenRows:
        keys = self.copy()
        return lambda: (
            (SCOPED_KEY_ROW, *name, *unique[1:]) if isinstance(name, ScopedKey) else (UNIQUE_KEY_ROW, *unique)
            for name, unique in keys.items()
        )

    def readers(self) -> RowReaders:
        return {UNIQUE_KEY_ROW: self.add, SCOPED_KEY_ROW: self._read_scoped}

    def _read_scoped(self, text: str, tenant: str, group: str, job_id: str, expires_lt: int) -> None:
        self.add(ScopedKey(text, tenant, group), job_id, expires_lt)


class JobLogTable(dict[str, Journal], Table):
    """Holds the progress and the log lines that tasks have reported, by job id."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs

    def put(self, job_id: str, log: Journal) -> None:
        self._bytes += log.size - (self[job_id].size if job_id in self else 0)
        self[job_id] = log

    def remove(self, job_id: str) -> None:
        self._bytes -= self.pop(job_id).size

    def freeze(self) -> FrozenRows:
        logs = self.copy()
        return lambda: ((JOURNAL_ROW, job_id, *log) for job_id, log in logs.items())

    def rows_of(self, job_id: str) -> tuple[Row, ...]:
        return ((JOURNAL_ROW, job_id, *self[job_id]),) if job_id in self else ()

    def readers(self) -> RowReaders:
        return {JOURNAL_ROW: self._read}

    def _read(self, job_id: str, progress: Row | None, lines: Row, dropped: int, chars: int) -> None:
        require(job_id in self._jobs, "a log of no job")
        reported = None if progress is None else JobProgress(*progress)
        self.put(job_id, Journal(reported, tuple([JournalLine(*line) for line in lines]), dropped, chars))

    def problems(self) -> Iterator[str]:
        for job_id, log in self.items():
            if job_id not in self._jobs:
                yield f"{job_id} is gone, but not its log"
            if log.chars != sum(len(line.text) for line in log.lines):
                yield f"the log of {job_id} says it has {log.chars} characters"
            if len(log.lines) > LINES_MAX or log.chars > CHARS_MAX:
                yield f"the log of {job_id} is too long"


class StartDeadlines(dict[str, int], Table):
    """Holds the wall time at which a job is deleted unless it has started, by job id."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self.timers = Timers()

    def put(self, job_id: str, start_by_wt: int) -> None:
        """Set the deadline of a job, or remove it with 0."""
        if not start_by_wt and job_id not in self:
            return
        self.timers.move(job_id, self.pop(job_id, 0), start_by_wt)
        if start_by_wt:
            self[job_id] = start_by_wt
        self._bytes = len(self) * START_BY_BYTES

    def freeze(self) -> FrozenRows:
        deadlines = self.copy()
        return lambda: ((START_BY_ROW, segment) for segment in segments(deadlines.items()))

    def readers(self) -> RowReaders:
        return {START_BY_ROW: self._read}

    def _read(self, deadlines: Row) -> None:
        for job_id, start_by_wt in deadlines:
            self.put(job_id, start_by_wt)

    def problems(self) -> Iterator[str]:
        for job in map(self._jobs.__getitem__, self):
            # A job keeps only its newest states, so a postponement may have gone with its grant.
            shows_grant = job.deliveries and any("token" in dict(record.data) for record in job.states)
            has_run = shows_grant and all(record.reason != POSTPONED for record in job.states)
            if job.state not in WAITING or has_run:
                yield f"{job.id} can become too late, and is {job.state} after {job.deliveries} starts"


class UnresolvedParents(dict[str, None], Table):
    """Holds the ended jobs and batches whose continuations have yet to be released or deleted, in
    the order in which they ended. The table has no index, so handlers change it like any dict."""

    def freeze(self) -> FrozenRows:
        parent_ids = list(self)
        return lambda: ((UNRESOLVED_ROW, segment) for segment in segments(parent_ids))

    def readers(self) -> RowReaders:
        return {UNRESOLVED_ROW: self._read}

    def _read(self, parent_ids: Row) -> None:
        self.update(dict.fromkeys(parent_ids))


class Continuations(Table):
    """Indexes the jobs that have a parent. The index can be rebuilt from the jobs, so snapshots do
    not store it.

    `children` has the awaiting continuations of each parent, with the value of the store's counter
    `order` at which each began to wait. `deleted_children` has those that were deleted because
    their parent was.
    """

    def __init__(self, listings: Listings) -> None:
        self._listings = listings
        self.children: dict[str, dict[str, int]] = {}
        self.deleted_children: dict[str, set[str]] = {}
        # Counts the continuations that may read each parent. `keep_parents` turns these counts into
        # pins, which protect the parents from eviction, and sets this to None.
        self._readers: Counter[str] | None = Counter()

    def follow(self, parent_id: str, old: Job | None, new: Job | None) -> None:
        """Update the index for a continuation that was created, changed or removed."""
        if old and new and old.order == new.order:
            return
        if old and _awaits_parent(old):
            del self.children[parent_id][old.id]
        elif old and _is_deleted_with_parent(old):
            self.deleted_children[parent_id].remove(old.id)
        if new and _awaits_parent(new):
            self.children.setdefault(parent_id, {})[new.id] = new.order
        elif new and _is_deleted_with_parent(new):
            self.deleted_children.setdefault(parent_id, set()).add(new.id)
        for by_parent in (self.children, self.deleted_children):
            if not by_parent.get(parent_id, True):
                del by_parent[parent_id]
        change = 0
        if new and _reads_parent(new):
            change += 1
        if old and _reads_parent(old):
            change -= 1
        self._count_readers(parent_id, change)
        self.use_weights(self.weights)

    def use_weights(self, weights: Weights) -> None:
        self.weights = weights
        self._bytes = len(self.children) * weights.awaited_parent

    def keep_parents(self) -> None:
        """From now on, keep jobs and members of batches while a continuation may read them."""
        readers, self._readers = self._readers, None
        if not readers:
            return
        for parent_id in readers.elements():
            self._count_readers(parent_id, 1)

    def _count_readers(self, parent_id: str, change: int) -> None:
        listings = self._listings
        if change and self._readers is None:
            (listings.pin if change > 0 else listings.unpin)(parent_id, listings.read_later)
        elif self._readers is not None and (count := self._readers.pop(parent_id, 0) + change):
            self._readers[parent_id] = count

    def finish_restore(self) -> None:
        """Sort continuations by when they began to wait. Snapshots sort jobs by creation."""
        for parent_id, waiting in self.children.items():
            self.children[parent_id] = dict(sorted(waiting.items(), key=itemgetter(1)))

    def problems(self) -> Iterator[str]:
        for parent_id, waiting in self.children.items():
            if [*waiting.values()] != sorted(waiting.values()):
                yield f"the continuations of {parent_id} are out of order"


def _awaits_parent(job: Job) -> bool:
    return job.state == AWAITING and not job.is_parked


def _is_deleted_with_parent(job: Job) -> bool:
    """Return whether the job was deleted because its parent was. This relies on the text of the
    reason, which is the same at every format level."""
    record = job.current
    if record is None or record.name != DELETED:
        return False
    return record.reason.endswith(f" of {job.spec.parent_id}, which is {DELETED}")


def _reads_parent(job: Job) -> bool:
    """Return whether a continuation may still read the result of its parent. A callback that waits
    for a batch to succeed will read the results of all jobs in the batch, so the jobs that have
    already succeeded must be kept."""
    return job.state in TAKEABLE or (
        job.state == AWAITING and (job.spec.parent_id.startswith(BATCH_REFERENCE) or job.is_parked)
    )
