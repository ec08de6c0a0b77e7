"""Keeps failed work beyond its retention, from level 9 on (decision 26).

These rules apply when a retention ends, so they also cover jobs that failed at a lower level. A
failed job or batch that must stay in memory gets a new expiry, at which it is examined again.
"""

from dataclasses import replace
from typing import Final

from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.kernel.transitions import own_ttl_ms
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import FAILED
from quorker_core.jobs.tables import Tables

PROLONGED_MS: Final = 24 * 3600 * 1000


def _is_kept_failure(tables: Tables, job: Job) -> bool:
    if job.state != FAILED or not job.expires_lt or not tables.at_level.keeps_failures:
        return False
    return not tables.api_notes.has_set_expiry(job, tables.limits.history_max)


def is_awaited_failure(tables: Tables, job: Job) -> bool:
    """Return whether a job has failed, and stays in memory for the jobs that wait for it."""
    return job.id in tables.continuations.children and _is_kept_failure(tables, job)


def is_awaited_failed_batch(tables: Tables, batch: JobBatch) -> bool:
    """Return whether a batch stays for the jobs that wait for it. If its other jobs were deleted
    and none has failed, nothing is left to decide, and the batch expires."""
    has_failures = batch.failed > 0 or batch.quarantined > 0
    return (
        tables.at_level.keeps_failures and has_failures and batch.reference in tables.continuations.children
    )


def stays_in_history(tables: Tables, job: Job) -> bool:
    """Return whether a job has failed, and only a size limit of the history may remove it."""
    if not tables.history.max_bytes or own_ttl_ms(job.spec.retention_ms, FAILED):
        return False
    return _is_kept_failure(tables, job)


def prolong(tables: Tables, job: Job) -> None:
    tables.jobs.change(job, replace(job, expires_lt=tables.lt + PROLONGED_MS))
