"""Merges a debounced enqueue into the waiting job that holds its unique key.

If the holder has started or is a different kind of job, the enqueue creates a job that takes over
the key. Either way, a run with the newest arguments is still to come.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.rules.clocks import due_data
from quorker_core.jobs.rules.transitions import enter, forget_records, replace_call, set_latest_start
from quorker_core.jobs.tables.lifecycle import ENQUEUED, SCHEDULED
from quorker_core.jobs.tables.records import Job
from quorker_core.jobs.tables.tables import Tables

DEBOUNCED: Final = "debounced"
_KIND: Final = attrgetter("task", "queue", "batch_id", "start.tenant", "start.key")


def is_debounced(spec: NewJob) -> bool:
    return spec.start is not None and spec.start.debounce


def are_mergeable(held: NewJob, new: NewJob) -> bool:
    """Return whether two jobs are so alike that a run of the first can stand for the second."""
    return is_debounced(held) and not (held.parent_id or new.parent_id) and _KIND(held) == _KIND(new)


def can_merge(tables: Tables, holder_id: str, spec: NewJob) -> bool:
    holder = tables.jobs.get(holder_id)
    if holder is None or holder.deliveries or holder_id in tables.index.fetched:
        return False
    return holder.state in (ENQUEUED, SCHEDULED) and are_mergeable(holder.spec, spec)


def merge(tables: Tables, holder: Job, spec: NewJob, due_wt: int) -> None:
    """Give the holder the arguments and headers of `spec`, and delay it until `due_wt` at most."""
    assert spec.start is not None
    job = replace_call(tables, holder, spec)
    if spec.start.debounce_max_ms:
        due_wt = min(due_wt, job.created_wt + spec.start.debounce_max_ms)
    if due_wt <= tables.wt:
        return
    if job.history and job.history[-1].reason == DEBOUNCED:
        job = forget_records(tables, job, 1)  # Repeated enqueues would displace the real history.
    tables.queues.remove_job(job)
    job = enter(
        tables, job, SCHEDULED, DEBOUNCED, due_data(tables, due_wt, due_wt - tables.wt), due_wt=due_wt
    )
    tables.start_by.put(job.id, spec.start.by_wt)
    set_latest_start(tables, job, due_wt)
