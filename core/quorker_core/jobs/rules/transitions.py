"""Changes of a job's state, with everything that follows inside the store.

They keep expiry, statistics, unique keys, batches and continuations consistent. The caller decides
whether a change is wanted, and handles the lease and the queues.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd
from quorker_core.jobs.tables.lifecycle import (
    AWAITING,
    DELETED,
    ENDED,
    ENQUEUED,
    FAILED,
    FINAL,
    NO_STATE,
    PROCESSING,
    QUARANTINED,
    SCHEDULED,
    SUCCEEDED,
    TRANSITIONS,
    is_legal,
)
from quorker_core.jobs.tables.records import (
    JOB_BYTES,
    Job,
    JobBatch,
    StateData,
    StateRecord,
    UniqueKey,
    weigh,
)
from quorker_core.jobs.tables.tables import Tables

KEEP: Final = -1


def create(
    tables: Tables, job_id: str, spec: NewJob, name: str = NO_STATE, data: StateData = (), due_wt: int = 0
) -> Job:
    """A new job, in its first state, or in none."""
    history = _first_history(tables, name, data) if name else ()
    size = JOB_BYTES + sum(map(weigh, history))
    job = _new_job(job_id, spec, tables.next_order(), tables.wt, history, due_wt, size)
    tables.add_job(job)
    if spec.start is not None:
        tables.set_start_by(job_id, spec.start.by_wt)
        if name != AWAITING:
            set_latest_start(tables, job, due_wt or tables.wt)
    return job


def _new_job(
    job_id: str, spec: NewJob, order: int, wt: int, history: tuple[StateRecord, ...], due_wt: int, size: int
) -> Job:
    """`size`: without what its submitter chose the size of."""
    size += len(spec.args) + len(spec.unique_key)
    if spec.headers or spec.tags:
        size += sum(len(header) + len(value) + 100 for header, value in spec.headers)
        size += sum(len(tag) + 100 for tag in spec.tags)
    record = history[0] if history else None
    fields = (job_id, spec, order, wt, record, history, order, 0, 0, 0, 0, due_wt, 0, None, (), size)
    job: Job = new_tuple(Job, fields)
    return job


def set_latest_start(tables: Tables, job: Job, from_wt: int) -> None:
    """The job may start from now on: set its latest start, unless it has started before."""
    rules = job.spec.start
    if rules is None or not rules.within_ms or job.deliveries:
        return
    start_by_wt = from_wt + rules.within_ms
    tables.set_start_by(job.id, min(tables.start_by.get(job.id, start_by_wt), start_by_wt))


def _first_history(tables: Tables, name: str, data: StateData) -> tuple[StateRecord, ...]:
    """Jobs of one entry that begin alike share it, which saves an object for each."""
    history = tables.first_history
    if data or not history or history[0].log_index != tables.applied_index or history[0].name != name:
        history = (StateRecord(name, "", tables.wt, data, tables.applied_index),)
        if not data:
            tables.first_history = history
    return history


def enter(
    tables: Tables,
    job: Job,
    name: str,
    reason: str = "",
    data: StateData = (),
    *,
    token: int = 0,
    due_wt: int = 0,
    failures: int = KEEP,
    lost: int = KEEP,
    result: bytes | None = None,
) -> Job:
    """Take a job to a state by a legal transition. A grant (`token`) counts as a delivery."""
    (job_id, spec, created, created_wt, current, history, _, failed, deliveries, were_lost, _, was_due_wt, expired_lt,
     had, parameters, was_size) = job  # fmt: skip
    before = NO_STATE if current is None else current.name
    assert (before, name) in TRANSITIONS or is_legal(before, name), f"{before} to {name} is not in the table"
    record: StateRecord = new_tuple(StateRecord, (name, reason, tables.wt, data, tables.applied_index))
    size = was_size + weigh(record)
    history = (*history, record)
    if len(history) > tables.limits.history_max:
        history, size = _cut(tables, history, size)
    if had is not None:
        size -= len(had)
    if result is not None:
        size += len(result)
    tables.order = order = tables.order + 1
    has_ended = name in ENDED
    deliveries += token > 0
    failed = failed if failures == KEEP else failures
    were_lost = were_lost if lost == KEEP else lost
    expires_lt = expiry_of(tables, spec, name) if has_ended else 0
    new: Job = new_tuple(
        Job,
        (job_id, spec, created, created_wt, record, history, order, failed, deliveries, were_lost, token, due_wt,
         expires_lt, result, parameters, size),
    )  # fmt: skip
    if due_wt or was_due_wt or expired_lt or spec.parent_id or spec.batch_id:
        tables.change_job(job, new)
    else:
        tables.move_job(job_id, job, new, size - was_size, expires_lt)
    if tables.start_by and name not in (ENQUEUED, SCHEDULED):
        tables.set_start_by(job_id, 0)
    if has_ended:
        tables.ended_counts[name] = tables.ended_counts.get(name, 0) + 1
    if before in FINAL:
        tables.left_counts[before] = tables.left_counts.get(before, 0) + 1
    if has_ended or before in ENDED:
        after_change(tables, job_id, spec, before, name)
    return new


def with_record(tables: Tables, job: Job, record: StateRecord) -> tuple[tuple[StateRecord, ...], int]:
    """The history with one more record, cut to its limit, and the size of the job with it."""
    return _cut(tables, (*job.history, record), job.size + weigh(record))


def _cut(tables: Tables, history: tuple[StateRecord, ...], size: int) -> tuple[tuple[StateRecord, ...], int]:
    surplus = len(history) - tables.limits.history_max
    if surplus > 0:
        size -= sum(weigh(old) for old in history[:surplus])
        history = history[surplus:]
    return history, size


def expiry_of(tables: Tables, spec: NewJob, name: str) -> int:
    """When a job that ends now is evicted (log time); 0 for never, as for quarantined jobs."""
    own_ms = _own_ttl_ms(spec.retention_ms, name) if spec.retention_ms else 0
    if name == SUCCEEDED:
        ttl = own_ms or tables.limits.succeeded_ttl_ms
    elif name == DELETED:
        ttl = own_ms or tables.limits.deleted_ttl_ms
    elif name == FAILED:
        ttl = own_ms or tables.limits.failed_ttl_ms
    else:
        return 0
    if tables.keeps_unique_jobs and spec.unique_key and not own_ms:
        ttl = max(ttl, spec.unique_ms)  # `enqueue` returns this job for as long as it holds its key
    return tables.lt + ttl or 1


def _own_ttl_ms(retention: int | RetentionByEnd, name: str) -> int:
    """The job's own retention, 0 for none. A single number does not apply to failures."""
    if isinstance(retention, int):
        return 0 if name == FAILED else retention
    return {SUCCEEDED: retention.succeeded_ms, DELETED: retention.deleted_ms}.get(name, retention.failed_ms)


def set_state(tables: Tables, job: Job, record: StateRecord) -> Job:
    """A storage API call sets any state, without rules; expiry and statistics are left to the
    caller.

    The job's lease has been revoked unless the new state is Processing.
    """
    history, size = with_record(tables, job, record)
    new = job._replace(
        current=record,
        history=history,
        order=tables.next_order(),
        token=job.token if record.name == PROCESSING else 0,
        due_wt=0,
        size=size,
    )
    tables.change_job(job, new)
    tables.set_start_by(job.id, 0)
    after_change(tables, new.id, new.spec, job.state, record.name)
    parent_id = new.spec.parent_id
    if record.name == AWAITING and parent_id and tables.state_of_parent(parent_id) in ENDED:
        tables.unresolved[parent_id] = None  # a continuation waits again: resolve it
    return new


def add_record(tables: Tables, job: Job, record: StateRecord) -> Job:
    """History only: the current state stays what it is."""
    history, size = with_record(tables, job, record)
    new = job._replace(history=history, size=size)
    tables.change_job(job, new)
    return new


def forget_records(tables: Tables, job: Job, count: int) -> Job:
    """Without the last of its history: what comes next stands for them."""
    size = job.size - sum(map(weigh, job.history[-count:]))
    new = job._replace(history=job.history[:-count], size=size)
    tables.change_job(job, new)
    return new


def after_change(tables: Tables, job_id: str, spec: NewJob, before: str, name: str) -> None:
    """What follows from leaving one state and being in another."""
    if before in ENDED:
        _on_restarted(tables, job_id, spec)
    if name in ENDED:
        _ended(tables, job_id, spec)
    elif name == PROCESSING and spec.unique_ms == UNTIL_START:
        release_key(tables, job_id, spec)
    if spec.batch_id:
        recount(tables, spec.batch_id, before, name)


def _ended(tables: Tables, job_id: str, spec: NewJob) -> None:
    tables.outcome.finished.append(job_id)
    if spec.unique_key and spec.unique_ms <= 0:
        release_key(tables, job_id, spec)
    if job_id in tables.index.children:
        tables.unresolved[job_id] = None


def release_key(tables: Tables, job_id: str, spec: NewJob) -> bool:
    """Its unique key is free, unless another job has it by now. Returns whether this one had it."""
    unique = tables.unique_keys.get(spec.unique_key)
    if unique is None or unique.job_id != job_id:
        return False
    tables.remove_unique_key(unique)
    return True


def retake_key(tables: Tables, job_id: str, spec: NewJob) -> None:
    """It has its unique key again, unless another job has it by now."""
    if spec.unique_key not in tables.unique_keys:
        tables.add_unique_key(UniqueKey(spec.unique_key, job_id, 0))


def _on_restarted(tables: Tables, job_id: str, spec: NewJob) -> None:
    """It gets its unique key back if that is free, unless the key was held only until the start."""
    tables.unresolved.pop(job_id, None)
    if spec.unique_key and not spec.unique_ms:
        retake_key(tables, job_id, spec)


MEMBER_COUNTS: Final = {
    SUCCEEDED: "succeeded",
    FAILED: "failed",
    DELETED: "deleted",
    QUARANTINED: "quarantined",
}
"""By state of a member; in any other state it is pending."""


def join_batch(tables: Tables, batch_id: str) -> None:
    """Add an unfinished member. The batch exists and has not ended."""
    batch = tables.batches[batch_id]
    tables.change_batch(batch, batch._replace(pending=batch.pending + 1))


def recount(tables: Tables, batch_id: str, before: str, after: str) -> None:
    """A member has gone from one state to another."""
    was, now = MEMBER_COUNTS.get(before, "pending"), MEMBER_COUNTS.get(after, "pending")
    batch = tables.batches.get(batch_id)
    if batch is not None and was != now:
        counts = {was: getattr(batch, was) - 1, now: getattr(batch, now) + 1}
        settle_batch(tables, batch, batch._replace(**counts))


def forget_member(tables: Tables, batch_id: str, state: str) -> None:
    """A member was evicted. It counts as what it was, or as deleted if it had not ended."""
    if state not in MEMBER_COUNTS:
        recount(tables, batch_id, state, DELETED)


def settle_batch(tables: Tables, old: JobBatch, new: JobBatch) -> None:
    """The batch ends with its last pending member, and is pending again if one is restarted."""
    tables.unresolved.pop(new.reference, None)
    if new.pending:
        new = new._replace(completed_wt=0, expires_lt=0)
    else:
        limits = tables.limits
        ttl = limits.succeeded_ttl_ms if new.state == SUCCEEDED else limits.failed_ttl_ms
        expires_lt = max(1, tables.lt + (new.retention_ms or ttl))
        new = new._replace(completed_wt=old.completed_wt or tables.wt, expires_lt=expires_lt)
        if new.reference in tables.index.children:
            tables.unresolved[new.reference] = None
    tables.change_batch(old, new)


HOUR_MS: Final = 3600 * 1000
DAY_TTL_MS: Final = 31 * 24 * HOUR_MS
HOUR_TTL_MS: Final = 24 * HOUR_MS
LAST_HOUR: Final = 253402300799999 // HOUR_MS  # the year 9999 ends
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
COUNTED: Final = {SUCCEEDED: "stats:succeeded", FAILED: "stats:failed", DELETED: "stats:deleted"}


@lru_cache(maxsize=4)
def bucket_names(hour: int) -> tuple[str, str]:
    """(`yyyy-MM-dd`, `yyyy-MM-dd-HH`) of an hour since the epoch, UTC."""
    day = EPOCH + timedelta(hours=min(hour, LAST_HOUR))
    return day.strftime("%Y-%m-%d"), day.strftime("%Y-%m-%d-%H")


def count_ended(tables: Tables) -> None:
    """Add the jobs that ended in this apply to the counters. Leaving Succeeded or Deleted subtracts
    from the total."""
    counters, ended, left = tables.collections.counters, tables.ended_counts, tables.left_counts
    day, hour = bucket_names(tables.wt // HOUR_MS)
    for state, key in COUNTED.items():
        entered = ended.get(state, 0)
        change = entered - left.get(state, 0)
        if change:
            counters.add(key, change)
        if entered:
            counters.add(f"{key}:{day}", entered, _whole_hours(tables.lt + DAY_TTL_MS))
            counters.add(f"{key}:{hour}", entered, _whole_hours(tables.lt + HOUR_TTL_MS))
    ended.clear()
    left.clear()


def _whole_hours(lt: int) -> int:
    """Rounded up, so that a counter's expiry moves once an hour and not with every job."""
    return -(-lt // HOUR_MS) * HOUR_MS
