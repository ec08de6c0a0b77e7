"""Finds the children that end with a deleted durable job.

A delete must work without a worker, so the job does not run again to undo its steps. The store
cancels its children instead, a limited number in each entry, unless the job's policy keeps them.
The data of the state Deleted says what happens to them, and how many steps were not undone.
"""

from collections.abc import Iterator
from typing import Final

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.records.job_map import as_outline
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.lifecycle import DELETED, FINISHED
from quorker_core.jobs.steps.commands import KEEPS_CHILDREN, uncommitted
from quorker_core.jobs.tables import Tables
from quorker_core.replay import UNDO

CHILDREN_CANCELLED: Final = "children_cancelled"
DELETED_WITH: Final = "deleted with job "


def deletion_data(tables: Tables, job: Job) -> StateData:
    """Return the state data for deleting a job. For a durable job, it counts the steps that were
    not undone and the children that are unfinished."""
    durable = tables.steps.of(job.id)
    if not _is_half_done(tables, job):
        return ()
    undone = {
        place.removeprefix(UNDO)
        for place, each in durable.records.items()
        if each.state == "done" and place.startswith(UNDO)
    }
    steps = sum(each.has_undo and each.place not in undone for each in uncommitted(durable.records))
    fate = "children_left" if KEEPS_CHILDREN in durable.records else CHILDREN_CANCELLED
    counts = ("steps_not_undone", steps), (fate, sum(1 for _ in cancellable_children(tables, job)))
    return tuple((name, count) for name, count in counts if count)


def _is_half_done(tables: Tables, job: Job) -> bool:
    """Return whether deleting this job has to deal with its steps and children."""
    durable = tables.steps.of(job.id)
    return tables.at_level.deletes_children and bool(durable.records) and not durable.progress.is_finished


def has_cancelled_children(job: Job) -> bool:
    """Return whether the job is deleted, and its children end with it."""
    return job.current is not None and job.state == DELETED and CHILDREN_CANCELLED in dict(job.current.data)


def deleted_with(job: Job) -> str:
    """Return the reason with which the children of a deleted job are deleted."""
    return DELETED_WITH + job.id


def is_cancelled_child(job: Job) -> bool:
    """Return whether the job was deleted because its durable parent was. Restoring that parent also
    restores this job."""
    return job.current is not None and job.current.reason.startswith(DELETED_WITH)


def children_of(tables: Tables, job: Job) -> Iterator[Job]:
    """Yield the jobs that a durable job has created since its last commit, oldest first. Jobs that
    wait for the durable job itself are left out, because their `on` condition decides what happens
    to them when it is deleted."""
    for record in reversed(uncommitted(tables.steps.of(job.id).records)):
        found = map(tables.jobs.get, record.children)
        yield from (child for child in found if child and child.spec.parent_id != job.id)


def cancellable_children(tables: Tables, job: Job) -> Iterator[Job]:
    """Yield the children of a durable job that can be cancelled: they have not finished, committed
    or begun to undo their steps, and no other caller needs them."""
    needed = NeededJobs(tables)
    for child in children_of(tables, job):
        if not _is_settled(tables, child) and child.id not in needed:
            yield child


def ending_children(tables: Tables, job: Job) -> Iterator[Job]:
    """Yield the children that are cancelled if this job is deleted now."""
    if _is_half_done(tables, job) and KEEPS_CHILDREN not in tables.steps[job.id].records:
        yield from cancellable_children(tables, job)


def _is_settled(tables: Tables, child: Job) -> bool:
    progress = tables.steps.of(child.id).progress
    return child.state in FINISHED or progress.committed or bool(progress.closing)


class NeededJobs:
    """Contains the jobs that are shared, or for which a shared job waits. It is valid until the
    store changes.

    `Callers` marks the parents of a shared job, but not the jobs of a batch: they can be very many,
    and more can join. So this class searches the jobs that wait for a given one. It visits each job
    once, and none if no shared job has a parent.
    """

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._awaited: dict[str, list[str]] = {}  # what each visited job or batch waits for
        self._needed = set[str]()

    def __contains__(self, job_id: str) -> bool:
        callers = self._tables.callers
        if not callers.shared_continuations or not self._tables.at_level.spares_awaited_batches:
            return callers.is_shared(job_id)
        if job_id not in self._awaited:
            self._search(job_id)
        return job_id in self._needed

    def _search(self, job_id: str) -> None:
        self._awaited[job_id] = []
        pending = [job_id]
        while pending:
            reference = pending.pop()
            if self._tables.callers.is_shared(reference):
                self._mark(reference)
                continue
            for waiter in _waiting_for(self._tables, reference):
                if waiter not in self._awaited:
                    pending.append(waiter)
                self._awaited.setdefault(waiter, []).append(reference)
                if waiter in self._needed:
                    self._mark(reference)

    def _mark(self, reference: str) -> None:
        """Mark a job or batch as needed, with all that it waits for."""
        pending = [reference]
        while pending:
            reference = pending.pop()
            if reference not in self._needed:
                self._needed.add(reference)
                pending += self._awaited[reference]


def protects_its_batch(tables: Tables, job: Job) -> bool:
    """Return whether the job is a shared callback, which makes the jobs of its batch needed."""
    if job.id not in tables.callers.shared_continuations or not tables.at_level.spares_awaited_batches:
        return False
    batch = tables.batches.get(job.spec.parent_id.removeprefix(BATCH_REFERENCE))
    return batch is not None and job.id in batch.callbacks


def _waiting_for(tables: Tables, reference: str) -> Iterator[str]:
    """Yield the continuations of a job or batch, and the batch of a job. A callback counts in any
    state, so that it does not matter whether a bulk delete reaches it first."""
    yield from tables.continuations.children.get(reference, ())
    if reference.startswith(BATCH_REFERENCE):
        batch = tables.batches.get(reference.removeprefix(BATCH_REFERENCE))
        yield from batch.callbacks if batch else ()
    elif reference in tables.jobs and (batch_id := as_outline(tables.jobs.stored(reference)).spec.batch_id):
        yield BATCH_REFERENCE + batch_id
