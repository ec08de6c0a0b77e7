"""Finds out whether a recurring job skips its slots because a failed job holds its unique key.

A slot whose key is held makes no job. That is intended while the previous run is queued, runs or
sleeps, and during a window of `unique_for`. But a run that waits for a retry holds the key too, and
with a growing backoff the schedule stays silent long after the cause of the failure is gone.

The store keeps no count of skipped slots. A slot was skipped if it is later than both the last job
of the schedule and the creation of the holder.
"""

from itertools import islice
from typing import Final

from quorker_core.jobs.options.unique_keys import holder_for
from quorker_core.jobs.queries.rows import SkippingRow
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import QUARANTINED
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.tables import Tables

NEWEST_STEPS: Final = 32  # Members check the schedules every second, so no check reads all steps.


def skipping_of(tables: Tables, entry: Recurring) -> SkippingRow | None:
    """Return why a recurring job skips its slots, or None if it does not, or does so on purpose."""
    if not entry.has_skipped_slot():
        return None
    job = tables.jobs.get(holder_for(tables, entry.job) or "")
    if job is None or job.spec.unique_ms > 0:
        return None
    since_wt = max(entry.created_wt, entry.last_fired_wt, job.created_wt)
    return _failure_of(tables, job, since_wt) if entry.last_slot_wt > since_wt else None


def _failure_of(tables: Tables, job: Job, since_wt: int) -> SkippingRow | None:
    if job.failures and job.due_wt:
        return SkippingRow(job_id=job.id, cause="retry", since_wt=since_wt, until_wt=job.due_wt)
    if job.state == QUARANTINED:  # Only a durable job keeps its key in this state.
        return SkippingRow(job_id=job.id, cause="quarantined", since_wt=since_wt, until_wt=0)
    if not job.is_parked:
        return None
    durable = tables.steps[job.id]
    for step in islice(reversed(durable.records.values()), NEWEST_STEPS):
        if step.kind == "step" and durable.is_open(step):
            return SkippingRow(job_id=job.id, cause="step_retry", since_wt=since_wt, until_wt=step.due_wt)
    return None
