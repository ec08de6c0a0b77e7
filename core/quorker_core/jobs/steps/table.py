"""Stores the step records and mailboxes of durable jobs, with indexes of their open waits."""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Any, Final, NamedTuple, TypeAlias

from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.listings import Listings
from quorker_core.jobs.records.jobs import StateData
from quorker_core.jobs.records.lifecycle import FINISHED
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table, require
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.packing import Decoded
from quorker_core.replay import UNDO

PROGRESS_ROW: Final = 140
STEP_ROW: Final = 141
SIGNAL_ROW: Final = 142
SIGNAL_KEY_ROW: Final = 149
DURABLE_JOB_BYTES: Final = 500
STEP_BYTES: Final = 400
SIGNAL_BYTES: Final = 200
SIGNAL_KEY_BYTES: Final = 200

WaitTimers: TypeAlias = OrderedRows[tuple[int, str, str]]


class DurableProgress(NamedTuple):
    """Holds the overall status of a durable job.

    `version` is 0 until a worker gets the job. `closing` says why the job undoes its steps:
    "cancel", or "failure" with the error in `failure`. `cancelled_token` is the lease that the job
    had when it was cancelled. `version_min` is the version that the job had before it restarted
    itself. That version chose the new arguments, so no older version may run the job.
    """

    version: int = 0
    generation: int = 0
    committed: bool = False
    closing: str = ""
    failure: StateData = ()
    cancelled_token: int = 0
    is_finished: bool = False
    version_min: int = 0

    @property
    def version_needed(self) -> int:
        return self.version or self.version_min


class SignalKey(NamedTuple):
    """Names the unique key that a signal has taken. `expires_lt` tells it from a later signal's key
    of the same text."""

    text: str
    expires_lt: int

    @property
    def size(self) -> int:
        return SIGNAL_KEY_BYTES + len(self.text)


class Signal(NamedTuple):
    """Holds a signal that its job has not received yet. Below level 10, `key` is always None."""

    name: str
    value: bytes
    sent_wt: int
    key: SignalKey | None = None

    @property
    def size(self) -> int:
        return SIGNAL_BYTES + len(self.name) + len(self.value) + (self.key.size if self.key else 0)


class DurableJob(NamedTuple):
    """Holds a job's step records by `place` (the position of the call in the job), and its unread
    signals, both oldest first. `size` is the sum of the sizes of the records.
    `signal_keys` has the keys of the received signals, by the `place` of their records."""

    progress: DurableProgress
    records: dict[str, StepRecord]
    signal_keys: dict[str, SignalKey]
    size: int = 0
    mailbox: tuple[Signal, ...] = ()

    def is_open(self, record: StepRecord) -> bool:
        """Return whether this record is a wait that the store may still end. Once a job is undoing
        its steps, only the waits inside its undos count."""
        if record.state != "waiting" or self.progress.is_finished:
            return False
        return not self.progress.closing or record.place.startswith(UNDO)


NOT_STARTED: Final = DurableJob(DurableProgress(), {}, {})


class Steps(dict[str, DurableJob], Table):
    """Holds the jobs that have started as durable jobs or have got a signal, by id.

    `by_wt`, `by_lt`, `by_job` and `by_signal` index the open waits by what ends them. They are
    sorted, so a restored member ends waits in the same order as the other members. `kept` counts,
    for each job or batch, the step records of unfinished jobs that protect it from eviction.
    """

    def __init__(self, jobs: Jobs, listings: Listings) -> None:
        self._jobs = jobs
        self._listings = listings
        # The ids of the jobs whose step records no snapshot is reading, so that the records can be
        # changed without a copy.
        self._unshared: set[str] = set()
        self.by_wt: WaitTimers = OrderedRows()  # (instant, job id, place)
        self.by_lt: WaitTimers = OrderedRows()
        self.by_job: OrderedRows[tuple[str, str, str]] = OrderedRows()  # (awaited, job id, place)
        self.by_signal: OrderedRows[tuple[str, str, str]] = OrderedRows()  # (job id, name, place)
        self.kept: dict[str, int] = {}

    def of(self, job_id: str) -> DurableJob:
        return self.get(job_id, NOT_STARTED)

    def has_started(self, job_id: str) -> bool:
        return self.of(job_id).progress.version > 0

    def is_durable(self, job_id: str) -> bool:
        """Return whether the job has started as a durable job. Unlike `has_started`, this
        stays true after the job restarts itself and until it is granted again."""
        return self.of(job_id).progress.version_needed > 0

    def waits_for(self, reference: str) -> Iterator[tuple[str, str]]:
        """Yield (job id, `place` of the step record) for each open wait for this job or batch."""
        rows = takewhile(lambda row: row[0] == reference, self.by_job.since((reference, "", "")))
        return ((job_id, place) for _, job_id, place in rows)

    def listeners(self, job_id: str, name: str) -> list[str]:
        """Return the `place` of each step record in which a job waits for a signal of this name."""
        rows = takewhile(lambda row: row[:2] == (job_id, name), self.by_signal.since((job_id, name, "")))
        return [place for _, _, place in rows]

    # --- changes ---

    def set_progress(self, job_id: str, **changes: Any) -> None:
        old = self.of(job_id)
        self[job_id] = new = old._replace(progress=old.progress._replace(**changes))
        if "closing" in changes or "is_finished" in changes:
            for record in old.records.values():
                self._index(job_id, old, record, -1)
                self._index(job_id, new, record, 1)

    def follow_state(self, job_id: str, state: str) -> None:
        """Close the waits of a job that has finished, or open them again if it is restarted."""
        if self[job_id].progress.is_finished != (state in FINISHED):
            self.set_progress(job_id, is_finished=state in FINISHED)

    def put(self, job_id: str, record: StepRecord) -> None:
        """Add a step record, or replace the record with the same `place` without changing the order
        of the records."""
        job = self._writable(job_id)
        old = job.records.get(record.place)
        if old is not None:
            self._index(job_id, job, old, -1)
        job.records[record.place] = record
        self._index(job_id, job, record, 1)
        growth = record.size - (old.size if old else 0)
        self._bytes += growth if old else growth + STEP_BYTES
        self[job_id] = DurableJob(job.progress, job.records, job.signal_keys, job.size + growth, job.mailbox)

    def drop(self, job_id: str, records: Iterable[StepRecord]) -> None:
        job = self._writable(job_id)
        size = 0
        for record in [*records]:
            self._index(job_id, job, job.records.pop(record.place), -1)
            self._bytes -= STEP_BYTES + record.size
            size += record.size
            self.pop_signal_key(job_id, record.place)
        self[job_id] = job._replace(size=job.size - size)

    def add_signal(self, job_id: str, signal: Signal, *, as_oldest: bool = False) -> None:
        job = self.of(job_id)
        self[job_id] = job._replace(mailbox=(signal, *job.mailbox) if as_oldest else (*job.mailbox, signal))
        self._bytes += signal.size

    def take_signal(self, job_id: str, name: str) -> Signal | None:
        """Remove and return the oldest signal of this name, if there is one."""
        job = self[job_id]
        for at, signal in enumerate(job.mailbox):
            if signal.name == name:
                self[job_id] = job._replace(mailbox=job.mailbox[:at] + job.mailbox[at + 1 :])
                self._bytes -= signal.size
                return signal
        return None

    def put_signal_key(self, job_id: str, place: str, key: SignalKey) -> None:
        self._writable(job_id).signal_keys[place] = key
        self._bytes += key.size

    def pop_signal_key(self, job_id: str, place: str) -> SignalKey | None:
        key = self._writable(job_id).signal_keys.pop(place, None)
        self._bytes -= key.size if key else 0
        return key

    def remove(self, job_id: str) -> None:
        self.drop(job_id, self[job_id].records.values())
        self._bytes -= sum(signal.size for signal in self.pop(job_id).mailbox)
        self._unshared.remove(job_id)

    def _writable(self, job_id: str) -> DurableJob:
        if job_id not in self._unshared:
            self._unshared.add(job_id)
            job = self[job_id]
            self[job_id] = job._replace(records=job.records.copy(), signal_keys=job.signal_keys.copy())
        return self[job_id]

    def _index(self, job_id: str, job: DurableJob, record: StepRecord, change: int) -> None:
        """Add a record to the indexes (1), or remove it from them (-1)."""
        if record.jobs and not job.progress.is_finished:
            references = record.jobs[:1] if record.kind in ("all", "cancel") else record.jobs
            for reference in references:
                self._keep(reference, change)
        if not job.is_open(record):
            return
        was = change < 0
        now = change > 0
        place = record.place
        if record.due_wt:
            self.by_wt.toggle((record.due_wt, job_id, place), was=was, now=now)
        if record.due_lt:
            self.by_lt.toggle((record.due_lt, job_id, place), was=was, now=now)
        for reference in dict.fromkeys(record.jobs if record.kind == "any" else record.jobs[:1]):
            self.by_job.toggle((reference, job_id, place), was=was, now=now)
        for name in dict.fromkeys(record.signals):
            self.by_signal.toggle((job_id, name, place), was=was, now=now)

    def _keep(self, reference: str, change: int) -> None:
        index = self._listings
        (index.pin if change > 0 else index.unpin)(reference, index.read_later)
        if count := self.kept.pop(reference, 0) + change:
            self.kept[reference] = count

    # --- size, snapshots and invariants ---

    def size(self) -> int:
        return self._bytes + len(self) * DURABLE_JOB_BYTES if self else 0

    def bytes_of(self, job_id: str) -> int:
        """Return the bytes that one job's step records and signals add to this table's `size`."""
        if (job := self.get(job_id)) is None:
            return 0
        unread = sum(signal.size for signal in job.mailbox)
        keys = sum(key.size for key in job.signal_keys.values())
        return DURABLE_JOB_BYTES + STEP_BYTES * len(job.records) + job.size + unread + keys

    def rows_of(self, job_id: str) -> tuple[Row, ...]:
        return tuple(_rows(job_id, self[job_id])) if job_id in self else ()

    def freeze(self) -> FrozenRows:
        jobs = self.copy()
        self._unshared.clear()
        return lambda: (row for job_id, job in jobs.items() for row in _rows(job_id, job))

    def readers(self) -> RowReaders:
        return {
            PROGRESS_ROW: self._read_progress,
            STEP_ROW: self._read_step,
            SIGNAL_ROW: self._read_signal,
            SIGNAL_KEY_ROW: self._read_signal_key,
        }

    def _read_progress(self, job_id: str, *fields: Decoded) -> None:
        require(job_id in self._jobs, "steps of no job")
        self[job_id] = NOT_STARTED._replace(progress=DurableProgress(*fields))

    def _read_step(self, job_id: str, *fields: Decoded) -> None:
        self.put(job_id, StepRecord(*fields))

    def _read_signal(self, job_id: str, name: str, value: bytes, sent_wt: int, *key: Decoded) -> None:
        self.add_signal(job_id, Signal(name, value, sent_wt, SignalKey(*key) if key else None))

    def _read_signal_key(self, job_id: str, place: str, *key: Decoded) -> None:
        require(place in self.of(job_id).records, "a signal's key without its step record")
        self.put_signal_key(job_id, place, SignalKey(*key))

    def problems(self) -> Iterator[str]:
        for job_id, durable in self.items():
            job = self._jobs.get(job_id)
            if job is None or durable.progress.is_finished != (job.state in FINISHED):
                yield f"the steps of {job_id} have not followed the job's state"
            elif job.is_parked and not any(map(durable.is_open, durable.records.values())):
                yield f"{job_id} is parked, and nothing will wake it"


def _rows(job_id: str, job: DurableJob) -> Iterator[Row]:
    yield (PROGRESS_ROW, job_id, *job.progress)
    yield from ((STEP_ROW, job_id, *record) for record in job.records.values())
    yield from ((SIGNAL_KEY_ROW, job_id, place, *key) for place, key in job.signal_keys.items())
    for name, value, sent_wt, key in job.mailbox:
        yield (SIGNAL_ROW, job_id, name, value, sent_wt, *(key or ()))
