"""Stores the table of jobs, and the small tables that hold more about some of them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from quorker_core.jobs.debounce.table import DebouncedJobs, follow_debounced
from quorker_core.jobs.kernel.job_index import JobIndex
from quorker_core.jobs.kernel.queue_table import Queues
from quorker_core.jobs.records import job_formats
from quorker_core.jobs.records.job_map import JobMap, PackedJob, as_job, as_packed
from quorker_core.jobs.records.jobs import Job, number_of
from quorker_core.jobs.records.lifecycle import PROCESSING, SCHEDULED
from quorker_core.jobs.records.limits import HISTORY_MAX
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, require

JOB_ROW: Final = 3
PLAIN_JOB_ROW: Final = 27
PACKED_JOB_ROW: Final = 28

RECENT_MAX: Final = 512  # bounds the time that one entry or query spends on indexing and packing
_SIZE: Final = attrgetter("size")


class Jobs(JobMap, Table):
    """Holds the jobs by id, and their `index`. `row_names` names the optional kinds of snapshot
    rows that the store's level supports."""

    def __init__(self, queues: Queues) -> None:
        super().__init__()
        self.index = JobIndex(self._lookup())
        self.debounced: DebouncedJobs = OrderedRows()
        self.row_names: frozenset[str] = frozenset()
        self._queues = queues
        self._pack_above = RECENT_MAX
        self.restorable_numbers = range(0)  # that the next generated id in a snapshot can have
        self._restored_bodies: dict[str, bytes] = {}
        self._row_cache: dict[str, tuple[object, Row]] | None = None

    def add(self, jobs: Sequence[Job], *, is_named: bool = False) -> None:
        """Add new jobs with the same start rules. `is_named` says that a caller chose their ids."""
        self._insert({job.id: job for job in jobs}, is_named=is_named)
        self._bytes += sum(map(_SIZE, jobs))
        self.index.add(jobs)
        if (rules := jobs[0].spec.start) is not None and (rules.tenant or rules.ordered):
            for job in jobs:
                self._queues.follow_job(rules, job.id, None, job)
        for job in jobs if rules is not None and rules.debounce else ():
            follow_debounced(self.debounced, None, job)

    def put_back(self, job: Job) -> None:
        """Add a finished job that returns from the history."""
        self._insert({job.id: job}, is_named=False)
        self._bytes += job.size
        self.index.restore(job)

    def with_row(self, job_id: str) -> tuple[Job, Row]:
        """Return a job and its `packed_row`, with one lookup."""
        stored = self.stored(job_id)
        return as_job(stored), _row(stored, self.row_names)

    def packed_row(self, job_id: str) -> Row:
        return _row(self.stored(job_id), self.row_names)

    def change(self, old: Job, new: Job) -> None:
        """Replace a job. Counts and indexes subtract `old`, so it must be the stored job."""
        self.recent[new.id] = new
        self._bytes += new.size - old.size
        self.index.change(old, new)
        if (rules := new.spec.start) is not None and (rules.tenant or rules.ordered):
            self._queues.follow_job(rules, new.id, old, new)
        if rules is not None and rules.debounce:
            follow_debounced(self.debounced, old, new)

    def remove(self, job: Job) -> None:
        del self[job.id]
        self._bytes -= job.size
        self.index.remove(job)
        if job.spec.start is not None:
            self._queues.follow_job(job.spec.start, job.id, job, None)
            follow_debounced(self.debounced, job, None)

    def pack_if_due(self) -> None:
        if len(self.recent) > self._pack_above or len(self.index.changed) > 2 * RECENT_MAX:
            self.pack()

    def pack(self) -> None:
        """Index the recent changes, and pack all jobs that do not run."""
        self.index.update()
        self._pack(self._restored_bodies)
        self._restored_bodies.clear()
        self._pack_above = len(self.recent) + RECENT_MAX

    def size(self) -> int:
        index, weights = self.index, self.weights
        rows = index.schedule.size + index.delays.size
        indexes = rows * weights.schedule_row + self.debounced.size * weights.debounced_row
        return self._bytes + indexes + len(index.children) * weights.awaited_parent

    def next_expiry(self) -> int | None:
        first, failed = self.index.retention.head, self.index.failed_retention.head
        if failed and (not first or failed < first):
            first = failed
        return first[0] if first else None

    def cache_rows(self) -> None:
        """Keep each job's snapshot row from now on, for tests that digest after every entry."""
        self._row_cache = self._row_cache or {}

    def freeze(self) -> FrozenRows:
        jobs, names = self.frozen_jobs(), self.row_names
        return lambda: (self._cached_row(stored, names) for stored in jobs())

    def _cached_row(self, stored: Job | PackedJob, names: frozenset[str]) -> Row:
        if self._row_cache is None:
            return _row(stored, names)
        source, row = self._row_cache.get(stored.id, (None, ()))
        if source != (stored, names):
            row = _row(stored, names)
            self._row_cache[stored.id] = (stored, names), row
        return row

    def readers(self) -> RowReaders:
        return {
            JOB_ROW: self._read_full,
            PLAIN_JOB_ROW: self._read_short,
            PACKED_JOB_ROW: self._read_packed,
        }

    def _read_full(self, *fields: object) -> None:
        self._restore(job_formats.from_full_row(fields))

    def _read_short(self, *fields: object) -> None:
        self._restore(job_formats.from_short_row(fields))

    def _read_packed(self, job_id: str, options: Row, created: int, body: bytes) -> None:
        self._restored_bodies[job_id] = body
        self._restore(job_formats.unpack_job(job_id, job_formats.options_from_row(options), created, body))

    def _restore(self, job: Job) -> None:
        """Add a job of a snapshot. An id counts as generated if its number is in sequence."""
        number = number_of(job.id)
        is_generated = number in self.restorable_numbers
        require(is_generated or job.id not in self, "a job twice")
        if is_generated:
            self.restorable_numbers = range(number + 1, self.restorable_numbers.stop)
        job_id = self._queues.claim_first_entry(job)
        if job_id is not job.id:
            job = job._replace(id=job_id)
        self._insert({job_id: job}, is_named=not is_generated)
        self._bytes += job.size
        self.index.restore(job)
        if job.spec.start is not None:
            self._queues.follow_job(job.spec.start, job.id, None, job)
            follow_debounced(self.debounced, None, job)
        self.pack_if_due()

    def finish_restore(self) -> None:
        self.index.finish_restore()
        self.pack()

    def problems(self) -> Iterator[str]:
        for job in self.values():
            if job.token and job.state != PROCESSING:
                yield f"{job.id} has token {job.token} but is {job.state}"
            if job.due_wt and job.state != SCHEDULED:
                yield f"{job.id} is due but {job.state}"
            if len(job.history) > HISTORY_MAX:
                yield f"{job.id} has too long a history"
        if self._bytes != (size := sum(map(_SIZE, self.values()))):
            yield f"the jobs count as {self._bytes} bytes, but their sizes add up to {size}"
        yield from self._queues.tenants.miscounted(self.values())


def _row(stored: Job | PackedJob, names: frozenset[str]) -> Row:
    """Return the most compact row that the level has for a job."""
    if "PACKED_JOB" in names:
        packed = as_packed(stored)
        return PACKED_JOB_ROW, packed.id, job_formats.options_row(packed.options), packed.created, packed.body
    job = as_job(stored)
    short = job_formats.short_row(job) if "PLAIN_JOB" in names else None
    return (JOB_ROW, *job_formats.full_row(job)) if short is None else (PLAIN_JOB_ROW, *short)
