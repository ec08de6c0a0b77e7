"""Deletes the jobs that have not started by their deadline."""

from collections.abc import Sequence

from quorker_core.jobs.kernel.transitions import enter
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED
from quorker_core.jobs.tables import Tables


def set_deadlines(tables: Tables, jobs: Sequence[Job]) -> None:
    """Set the start deadlines of new jobs with the same start options."""
    if (options := jobs[0].spec.start) is not None and (options.by_wt or options.within_ms):
        for job in jobs:
            tables.start_by.put(job.id, options.by_wt)
            set_latest_start(tables, job, job.due_wt or tables.wt)


def set_latest_start(tables: Tables, job: Job, from_wt: int) -> None:
    """Set a job's start deadline to `within_ms` after `from_wt`, when the job may first start. Do
    nothing if the job has started before or has an earlier deadline."""
    options = job.spec.start
    if options is None or not options.within_ms or job.deliveries:
        return
    start_by_wt = from_wt + options.within_ms
    tables.start_by.put(job.id, min(tables.start_by.get(job.id, start_by_wt), start_by_wt))


def expire(tables: Tables, job: Job) -> None:
    """Delete a job that has not started in time."""
    data = (("start_by_wt", tables.start_by[job.id]),)
    tables.queues.remove_job(job)
    enter(tables, job, DELETED, "expired: not started in time", data)


def expire_late(tables: Tables, limit: int) -> int:
    """End up to `limit` jobs that have not started in time. Returns how many."""
    due = tables.start_by.timers.due(tables.wt, limit)
    for job_id in due:
        expire(tables, tables.jobs[job_id])
    return len(due)


def expire_if_late(tables: Tables, job: Job) -> bool:
    """Delete a job that was just taken from its queue if its start deadline has passed. Return
    whether the job was deleted."""
    if not 0 < tables.start_by.get(job.id, 0) <= tables.wt:
        return False
    tables.next_token()  # A log entry has a limited number of tokens, which bounds its work.
    expire(tables, job)
    return True
