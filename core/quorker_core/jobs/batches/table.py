"""Stores the batches of jobs, as one table of the store."""

from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

from quorker_core import self_checks
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, QUARANTINED, SUCCEEDED
from quorker_core.jobs.records.ordered import OrderedIds, Timers
from quorker_core.jobs.records.table import FrozenRows, RowReaders, Table, require
from quorker_core.packing import Decoded

PENDING: Final = "Pending"


class JobBatch(NamedTuple):
    """Counts the jobs of a batch by state. A job still counts after it has been evicted, and a
    succeeded job even after it has been deleted.

    `pending` counts the unfinished jobs. `completed_wt` is when the last job ended, or 0 while any
    is pending. `callbacks` has the ids of the jobs that wait for the batch. An ended batch is kept
    for `retention_ms`, or as long as jobs are if that is 0.
    """

    id: str
    name: str
    created: int
    created_wt: int
    pending: int
    succeeded: int = 0
    failed: int = 0
    deleted: int = 0
    quarantined: int = 0
    completed_wt: int = 0
    expires_lt: int = 0
    callbacks: tuple[str, ...] = ()
    retention_ms: int = 0

    @property
    def total(self) -> int:
        return self.pending + self.succeeded + self.failed + self.deleted + self.quarantined

    @property
    def reference(self) -> str:
        """Return the parent id of jobs that wait for this batch. No job has such an id."""
        return BATCH_REFERENCE + self.id

    @property
    def state(self) -> str:
        """Return Pending while a job is unfinished, then Succeeded if all jobs succeeded, and
        otherwise Failed. The state changes again if a job is retried."""
        if self.pending:
            return PENDING
        return SUCCEEDED if self.succeeded == self.total else FAILED


BATCH_ROW: Final = 13
BATCH_CANCEL_ROW: Final = 151
BATCH_BYTES: Final = 1500
MEMBER_COUNTS: Final = {
    SUCCEEDED: "succeeded",
    FAILED: "failed",
    DELETED: "deleted",
    QUARANTINED: "quarantined",
}
"""Maps a state to the field of `JobBatch` that counts its jobs. All other states are `pending`."""


class Batches(dict[str, JobBatch], Table):
    """Holds batches by id. `by_creation` lists their ids for paging.

    From level 10 on, `cancels` has each batch whose cancel needed several commands, with the
    store's running number at the first of them.
    """

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self.by_creation = OrderedIds()
        self.expiry = Timers()
        self.cancels: dict[str, int] = {}

    def add(self, batch: JobBatch) -> None:
        self[batch.id] = batch
        self.by_creation.put(batch.created, batch.id)
        self._bytes += BATCH_BYTES + len(batch.name)
        self.expiry.move(batch.id, 0, batch.expires_lt)

    def change(self, old: JobBatch, new: JobBatch) -> None:
        assert not self_checks.ON or self[new.id] == old, (
            f"a rule changes an outdated copy of the batch {new.id}"
        )
        assert (
            not self_checks.ON
            or min(getattr(new, name) for name in ("pending", *MEMBER_COUNTS.values())) >= 0
        ), "the members of a batch are counted"
        self[new.id] = new
        self.expiry.move(new.id, old.expires_lt, new.expires_lt)

    def remove(self, batch: JobBatch) -> None:
        del self[batch.id]
        self.cancels.pop(batch.id, None)
        self.by_creation.remove(batch.created)
        self._bytes -= BATCH_BYTES + len(batch.name)
        self.expiry.move(batch.id, batch.expires_lt, 0)

    def is_cancelling(self, job: Job) -> bool:
        """Return whether a job has kept its state since a cancel of its batch began. No command of
        that cancel may start a job that a later one would delete."""
        return job.order <= self.cancels.get(job.spec.batch_id, 0)

    def next_expiry(self) -> int | None:
        return self.expiry.earliest()

    def freeze(self) -> FrozenRows:
        batches = list(self.values())
        cancels = [(BATCH_CANCEL_ROW, *each) for each in self.cancels.items()]
        return lambda: chain(((BATCH_ROW, *batch) for batch in batches), cancels)

    def readers(self) -> RowReaders:
        return {BATCH_ROW: self._read, BATCH_CANCEL_ROW: self._read_cancel}

    def _read(self, *fields: Decoded) -> None:
        batch = JobBatch(*fields)
        require(batch.id not in self, "a batch twice")
        self.add(batch)

    def _read_cancel(self, batch_id: Decoded, order: Decoded) -> None:
        require(batch_id in self, "the cancel of an unknown batch")
        self.cancels[batch_id] = order

    def problems(self) -> Iterator[str]:
        """Yield a message for each batch whose counts disagree with its stored jobs. Evicted jobs
        still count, but not as pending."""
        jobs = self._jobs.values() if self else ()
        found = Counter((job.spec.batch_id, MEMBER_COUNTS.get(job.outcome, "pending")) for job in jobs)
        for batch in self.values():
            for name in ("pending", *MEMBER_COUNTS.values()):
                counted = getattr(batch, name)
                stored = found[batch.id, name]
                if counted < stored or (name == "pending" and counted > stored):
                    yield f"batch {batch.id} says that {counted} are {name}, {stored} are"
            if bool(batch.pending) == bool(batch.completed_wt and batch.expires_lt):
                yield f"batch {batch.id} with {batch.pending} pending says that it ended at {batch.completed_wt}"
