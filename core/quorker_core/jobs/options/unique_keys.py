"""Lets all enqueues with the same unique key share one job.

A job holds its key for a window of log time, until it ends, or until it starts (`NewJob`).
"""

from __future__ import annotations

from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.debounce import merging as debounce
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED, PROCESSING, QUARANTINED
from quorker_core.jobs.tables import Tables


def follow_state(tables: Tables, job: Job, before: str, after: str) -> None:
    """Free the key of a job that ends or starts. A restarted job takes its key again."""
    window_ms = job.spec.unique_ms
    if before in ENDED and not window_ms:
        retake_key(tables, job)
    # A quarantined durable job is half done, and its signals must still find it by its key.
    has_ended = after in ENDED and not (after == QUARANTINED and tables.steps.is_durable(job.id))
    if (has_ended and window_ms <= 0) or (after == PROCESSING and window_ms == UNTIL_START):
        release_key(tables, job)


def release_key(tables: Tables, job: Job) -> bool:
    """Free a job's unique key if the job still holds it, and return whether it did."""
    unique = tables.unique_keys.get(job.spec.unique_key)
    if unique is None or unique.job_id != job.id:
        return False
    tables.unique_keys.remove(unique)
    return True


def retake_key(tables: Tables, job: Job) -> None:
    """Give a job its unique key again, unless another job holds it."""
    if job.spec.unique_key not in tables.unique_keys:
        tables.unique_keys.add(job.spec.unique_key, job.id, 0)


def is_taken(tables: Tables, key: str) -> bool:
    """Return whether a job holds a unique key now."""
    unique = tables.unique_keys.get(key)
    return unique is not None and not 0 < unique.expires_lt <= tables.lt


def holder_for(tables: Tables, spec: NewJob) -> str | None:
    """Return the id of the existing job to use instead of creating this job with a unique key, or
    None."""
    if not tables.at_level.separates_debounces:
        job_id = tables.unique_keys[spec.unique_key].job_id if is_taken(tables, spec.unique_key) else None
        is_apart = job_id and debounce.is_debounced(spec) and not debounce.can_merge(tables, job_id, spec)
        return None if is_apart else job_id
    if debounce.is_debounced(spec):
        return debounce.merge_target(tables, spec)
    return firm_holder(tables, spec.unique_key)


def firm_holder(tables: Tables, key: str) -> str | None:
    """Return the id of the job that holds a unique key, or None if the key is free or its holder is
    debounced. A debounced job gives up its key to any new job."""
    job_id = tables.unique_keys[key].job_id if is_taken(tables, key) else None
    return None if job_id is None or debounce.is_debounced_job(tables, job_id) else job_id
