"""Merges a debounced enqueue into a waiting job of the same kind.

If there is no such job, or merging would overtake other jobs of an ordered key, the enqueue creates
a job. Either way, a run with the newest arguments is still to come. Debounced jobs and other unique
jobs are never treated as duplicates of each other, even if they have the same key.

At level 5, an enqueue can merge only into the job that holds its unique key, as `can_merge` and
`are_mergeable` decide.
"""

from operator import attrgetter
from typing import Final

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.debounce.table import kind_of
from quorker_core.jobs.kernel.transitions import forget_records, postpone, replace_call
from quorker_core.jobs.options.deadlines import set_latest_start
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, SCHEDULED
from quorker_core.jobs.tables import Tables

DEBOUNCED: Final = "debounced"
_KIND: Final = attrgetter("task", "queue", "batch_id", "start.tenant", "start.key")


def is_debounced(spec: NewJob) -> bool:
    return spec.start is not None and spec.start.debounce


def is_debounced_job(tables: Tables, job_id: str) -> bool:
    job = tables.jobs.get(job_id)
    return job is not None and is_debounced(job.spec)


def merge_target(tables: Tables, spec: NewJob) -> str | None:
    """Return the id of the waiting job into which a debounced enqueue is merged, or None."""
    kind = kind_of(spec)
    job_id = tables.debounced.newest(kind) if kind else None
    if job_id is None or job_id in tables.index.fetched:
        return None
    return None if would_overtake(tables, job_id, spec) else job_id


def would_overtake(tables: Tables, job_id: str, spec: NewJob) -> bool:
    """Return whether merging `spec` into the job `job_id` would let it overtake other jobs that
    have the same ordered key."""
    key = ordered_key_of(spec)
    return key != "" and next(reversed(tables.ordered_keys[key])) != job_id


def ordered_key_of(spec: NewJob) -> str:
    """Return the ordered key of a job, or "" if it has none."""
    return spec.start.key if spec.start is not None and spec.start.ordered else ""


def are_mergeable(held: NewJob, new: NewJob) -> bool:
    """Return whether two jobs are similar enough that running the first makes the second
    unnecessary."""
    return is_debounced(held) and not (held.parent_id or new.parent_id) and _KIND(held) == _KIND(new)


def can_merge(tables: Tables, holder_id: str, spec: NewJob) -> bool:
    holder = tables.jobs.get(holder_id)
    if holder is None or holder.deliveries or holder_id in tables.index.fetched:
        return False
    return holder.state in (ENQUEUED, SCHEDULED) and are_mergeable(holder.spec, spec)


def merge(tables: Tables, holder: Job, spec: NewJob, due_wt: int) -> None:
    """Give the waiting job `holder` the arguments, headers and start deadline of `spec`. Delay it
    until `due_wt`, or until its maximum debounce time ends if that is earlier."""
    options = spec.start
    assert options is not None
    job = replace_call(tables, holder, spec)
    if options.debounce_max_ms:
        due_wt = min(due_wt, job.created_wt + options.debounce_max_ms)
    if due_wt > tables.wt:
        job = _postpone(tables, job, due_wt)
    if tables.at_level.separates_debounces:
        within_wt = options.within_ms and max(tables.wt, job.due_wt) + options.within_ms
        tables.start_by.put(job.id, min(filter(None, (options.by_wt, within_wt)), default=0))
    elif due_wt > tables.wt:
        tables.start_by.put(job.id, options.by_wt)
        set_latest_start(tables, job, due_wt)


def _postpone(tables: Tables, job: Job, due_wt: int) -> Job:
    if job.states and job.states[-1].reason == DEBOUNCED:
        # Drop the transition of the previous merge. Otherwise repeated enqueues would push the
        # other transitions out of the job's bounded timeline.
        job = forget_records(tables, job, 1)
    tables.queues.remove_job(job)
    return postpone(tables, job, DEBOUNCED, due_wt - tables.wt)
