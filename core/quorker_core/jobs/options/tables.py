"""Stores unique keys, job logs, start deadlines and continuations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from quorker_core.jobs.commands.job_log import CHARS_MAX, LINES_MAX, JobProgress, Journal, JournalLine
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.records.lifecycle import POSTPONED, WAITING
from quorker_core.jobs.records.ordered import Timers
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, require, segments

UNIQUE_KEY_ROW: Final = 7
UNRESOLVED_ROW: Final = 9
START_BY_ROW: Final = 22
JOURNAL_ROW: Final = 23
START_BY_BYTES: Final = 250


class UniqueKey(NamedTuple):
    """Records which job holds a unique key. The key is held until `expires_lt`, or, if that is 0,
    until the job ends or starts."""

    key: str
    job_id: str
    expires_lt: int


class UniqueKeys(dict[str, UniqueKey], Table):
    """Maps each unique key that is in use to the job that holds it."""

    def __init__(self) -> None:
        self.expiry = Timers()

    def add(self, key: str, job_id: str, expires_lt: int) -> None:
        self[key] = UniqueKey(key, job_id, expires_lt)
        self._bytes += len(key)
        self.expiry.move(key, 0, expires_lt)

    def remove(self, unique: UniqueKey) -> None:
        del self[unique.key]
        self._bytes -= len(unique.key)
        self.expiry.move(unique.key, unique.expires_lt, 0)

    def size(self) -> int:
        return self._bytes + len(self) * self.weights.unique_key

    def next_expiry(self) -> int | None:
        return self.expiry.earliest()

    def expire_due(self, lt: int, limit: int) -> int:
        due = self.expiry.due(lt, limit)
        for key in due:
            self.remove(self[key])
        return len(due)

    def freeze(self) -> FrozenRows:
        keys = list(self.values())
        return lambda: ((UNIQUE_KEY_ROW, *unique) for unique in keys)

    def readers(self) -> RowReaders:
        return {UNIQUE_KEY_ROW: self.add}


class JobLogs(dict[str, Journal], Table):
    """Holds the progress and the log lines that tasks have reported, by job id."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs

    def put(self, job_id: str, log: Journal) -> None:
        self._bytes += log.size - (self[job_id].size if job_id in self else 0)
        self[job_id] = log

    def discard(self, job_id: str) -> None:
        if job_id in self:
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
            has_run = job.deliveries and all(record.reason != POSTPONED for record in job.history)
            if job.state not in WAITING or has_run:
                yield f"{job.id} can become too late, and is {job.state} after {job.deliveries} starts"


class UnresolvedParents(dict[str, None], Table):
    """Holds the ended jobs and batches whose continuations have yet to be released or deleted, in
    the order in which they ended. The table has no index, so rules change it like any dict."""

    def freeze(self) -> FrozenRows:
        parent_ids = list(self)
        return lambda: ((UNRESOLVED_ROW, segment) for segment in segments(parent_ids))

    def readers(self) -> RowReaders:
        return {UNRESOLVED_ROW: self._read}

    def _read(self, parent_ids: Row) -> None:
        self.update(dict.fromkeys(parent_ids))
