"""Finds the children that end with a deleted durable job.

A delete must work without a worker, so the job does not run again to undo its steps. The store
cancels its children instead, a limited number in each entry, unless the job's policy keeps them.
The data of the state Deleted says what happens to them, and how many steps were not undone.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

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
    if not tables.at_level.deletes_children or not durable.records or durable.progress.is_finished:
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
    for child in children_of(tables, job):
        progress = tables.steps.of(child.id).progress
        is_settled = child.state in FINISHED or progress.committed or progress.closing
        if not is_settled and not tables.callers.is_shared(child.id):
            yield child
