"""Changes the state of a job, with all consequences inside the store.

These functions keep expiry, statistics, unique keys, batches and continuations consistent. The
caller decides whether a change is wanted, and handles the lease and the queues.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import repeat
from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.batches.table import MEMBER_COUNTS, JobBatch
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd
from quorker_core.jobs.records.jobs import Job, StateData, StateRecord
from quorker_core.jobs.records.lifecycle import (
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
from quorker_core.jobs.records.table import Weights
from quorker_core.jobs.tables import Tables

KEEP: Final = -1
_NO_TOKENS: Final = repeat(0)
_NO_RESULTS: Final = repeat(None)


def create(
    tables: Tables,
    ids: Sequence[str],
    specs: Sequence[NewJob],
    name: str = NO_STATE,
    data: StateData = (),
    due_wt: int = 0,
    *,
    is_named: bool = False,
) -> list[Job]:
    """Create jobs in the state `name`, or without a state, and return them. Enqueued jobs also get
    their queue entries.

    The jobs must have the same queue, priority and start rules. `is_named` says that a caller chose
    their ids.
    """
    wt, weights = tables.wt, tables.jobs.weights
    record = StateRecord(name, "", wt, data, tables.applied_index) if name else None
    history = (record,) if record else ()
    size = weights.job + (_state_bytes(weights, record) if record else 0)
    orders = tables.next_orders(len(ids), 2 if name == ENQUEUED else 1)
    jobs = [
        Job(job_id, spec, order, wt, record, history, order, due_wt=due_wt, size=size + _spec_bytes(weights, spec))
        for job_id, spec, order in zip(ids, specs, orders, strict=True)
    ]  # fmt: skip
    tables.jobs.add(jobs, is_named=is_named)
    tables.made_in += [specs[0].queue] * len(jobs)
    if (rules := specs[0].start) is not None:
        for job in jobs:
            tables.start_by.put(job.id, rules.by_wt)
            if name != AWAITING:
                set_latest_start(tables, job, due_wt or wt)
    if name == ENQUEUED:
        tables.next_order()  # each entry has the running number after that of its job
        tables.queues.add_new(jobs)
    return jobs


def _spec_bytes(weights: Weights, spec: NewJob) -> int:
    size = len(spec.args) + len(spec.unique_key)
    for header, value in spec.headers:
        size += weights.header + len(header) + len(value)
    for tag in spec.tags:
        size += weights.tag + len(tag)
    if spec.start:
        size += len(spec.start.tenant)
    return size + weights.link if spec.parent_id or spec.batch_id or spec.start else size


def _state_bytes(weights: Weights, record: StateRecord) -> int:
    size = weights.state + len(record.reason)
    for _, value in record.data:
        if type(value) is str:
            size += len(value)
    return size


def set_latest_start(tables: Tables, job: Job, from_wt: int) -> None:
    """Set the start deadline of a job that may start from `from_wt` on, unless it has started
    before."""
    rules = job.spec.start
    if rules is None or not rules.within_ms or job.deliveries:
        return
    start_by_wt = from_wt + rules.within_ms
    tables.start_by.put(job.id, min(tables.start_by.get(job.id, start_by_wt), start_by_wt))


def enter(
    tables: Tables,
    job: Job,
    name: str,
    reason: str = "",
    data: StateData = (),
    *,
    due_wt: int = 0,
    failures: int = KEEP,
    lost: int = KEEP,
) -> Job:
    """Take one job to a state, as `enter_all` does, and return the changed job."""
    orders = [tables.next_order()]
    return enter_all(
        tables, [job], name, reason, [data], orders, due_wt=due_wt, failures=failures, lost=lost
    )[0]


def enter_all(
    tables: Tables,
    jobs: Sequence[Job],
    name: str,
    reason: str,
    data: Iterable[StateData],
    orders: Iterable[int],
    *,
    tokens: Iterable[int] = _NO_TOKENS,
    results: Iterable[bytes | None] = _NO_RESULTS,
    due_wt: int = 0,
    failures: int = KEEP,
    lost: int = KEEP,
) -> list[Job]:
    """Take jobs to a state by legal transitions, and return the changed jobs.

    `data`, `orders`, `tokens` and `results` have one item for each job. A token counts as a
    delivery.
    """
    weights, has_ended = tables.jobs.weights, name in ENDED
    wt, log_index, history_max = tables.wt, tables.applied_index, tables.limits.history_max
    changed: list[Job] = []
    for job, own_data, order, token, result in zip(jobs, data, orders, tokens, results, strict=False):
        before = job.current.name if job.current else NO_STATE
        assert (before, name) in TRANSITIONS or is_legal(before, name), (
            f"{before} to {name} is not in the table"
        )
        record: StateRecord = new_tuple(StateRecord, (name, reason, wt, own_data, log_index))
        history, size = (*job.history, record), job.size + _state_bytes(weights, record)
        if len(history) > history_max:
            history, size = _cut(tables, history, size)
        if result or job.result:
            size += len(result or b"") - len(job.result or b"")
        expires_lt = expiry_of(tables, job.spec, name) if has_ended else 0
        new: Job = new_tuple(Job, (  # `_replace` takes five times as long
            job.id, job.spec, job.created, job.created_wt, record, history, order,
            job.failures if failures == KEEP else failures,
            job.deliveries + (token > 0),
            job.lost if lost == KEEP else lost,
            token, due_wt, expires_lt, result, job.parameters, size,
        ))  # fmt: skip
        tables.jobs.change(job, new)
        changed.append(new)
        if job.id in tables.start_by and name not in (ENQUEUED, SCHEDULED):
            tables.start_by.put(job.id, 0)
        if before in FINAL:
            tables.left_counts[before] = tables.left_counts.get(before, 0) + 1
        if has_ended or before in ENDED:
            after_change(tables, job.id, job.spec, before, name)
    if has_ended and jobs:
        tables.ended_counts[name] = tables.ended_counts.get(name, 0) + len(jobs)
    return changed


def with_record(tables: Tables, job: Job, record: StateRecord) -> tuple[tuple[StateRecord, ...], int]:
    """Return the history with one more record, cut to its limit, and the size of the job with
    it."""
    return _cut(tables, (*job.history, record), job.size + _state_bytes(tables.jobs.weights, record))


def _cut(tables: Tables, history: tuple[StateRecord, ...], size: int) -> tuple[tuple[StateRecord, ...], int]:
    surplus = len(history) - tables.limits.history_max
    if surplus > 0:
        size -= sum(_state_bytes(tables.jobs.weights, old) for old in history[:surplus])
        history = history[surplus:]
    return history, size


def expiry_of(tables: Tables, spec: NewJob, name: str) -> int:
    """Return when a job that ends now is evicted (log time); 0 for never, as for quarantined
    jobs and for failed jobs that hold an ordered key."""
    own_ms = _own_ttl_ms(spec.retention_ms, name) if spec.retention_ms else 0
    ruled_ms = tables.history.keep_ms(spec.task, spec.queue) if tables.history.rules else 0
    if name == SUCCEEDED:
        ttl = own_ms or ruled_ms or tables.limits.succeeded_ttl_ms
    elif name == DELETED:
        ttl = own_ms or ruled_ms or tables.limits.deleted_ttl_ms
    elif name == FAILED and not (spec.start and spec.start.ordered == "hold"):
        ttl = own_ms or tables.limits.failed_ttl_ms
    else:
        return 0
    if tables.at_level.keeps_unique_jobs and spec.unique_key and not own_ms:
        ttl = max(ttl, spec.unique_ms)  # `enqueue` returns this job for as long as it holds its key
    return tables.lt + ttl or 1


def _own_ttl_ms(retention: int | RetentionByEnd, name: str) -> int:
    """Return the job's own retention, 0 for none. A single number does not apply to failures."""
    if isinstance(retention, int):
        return 0 if name == FAILED else retention
    return {SUCCEEDED: retention.succeeded_ms, DELETED: retention.deleted_ms}.get(name, retention.failed_ms)


def set_state(tables: Tables, job: Job, record: StateRecord) -> Job:
    """Set any state for a storage API call. Expiry and statistics are left to the caller.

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
    tables.jobs.change(job, new)
    tables.start_by.put(job.id, 0)
    after_change(tables, new.id, new.spec, job.state, record.name)
    parent_id = new.spec.parent_id
    if record.name == AWAITING and parent_id and tables.state_of_parent(parent_id) in ENDED:
        tables.unresolved[parent_id] = None  # a continuation waits again: resolve it
    return new


def add_record(tables: Tables, job: Job, record: StateRecord) -> Job:
    """Add a record to a job's history without changing its current state."""
    history, size = with_record(tables, job, record)
    new = job._replace(history=history, size=size)
    tables.jobs.change(job, new)
    return new


def replace_call(tables: Tables, job: Job, call: NewJob) -> Job:
    """Give a job the arguments and headers of `call`. The caller checks the capacity."""
    spec, weights = job.spec._replace(args=call.args, headers=call.headers), tables.jobs.weights
    new = job._replace(spec=spec, size=job.size + _spec_bytes(weights, spec) - _spec_bytes(weights, job.spec))
    tables.jobs.change(job, new)
    return new


def forget_records(tables: Tables, job: Job, count: int) -> Job:
    """Remove the last `count` records from a job's history."""
    size = job.size - sum(_state_bytes(tables.jobs.weights, old) for old in job.history[-count:])
    new = job._replace(history=job.history[:-count], size=size)
    tables.jobs.change(job, new)
    return new


def after_change(tables: Tables, job_id: str, spec: NewJob, before: str, name: str) -> None:
    """Update unique keys, continuations and batches after a job has changed its state."""
    if job_id in tables.steps:
        tables.steps.follow_state(job_id, name)
    if before in ENDED:
        _on_restarted(tables, job_id, spec)
    if name in ENDED:
        tables.outcome.finished.append(job_id)
        # A quarantined durable job is half done, and its signals must still find it by its key.
        is_half_done = name == QUARANTINED and tables.steps.is_durable(job_id)
        if spec.unique_key and spec.unique_ms <= 0 and not is_half_done:
            release_key(tables, job_id, spec)
        if job_id in tables.index.children or job_id in tables.steps.kept:
            tables.unresolved[job_id] = None
    elif name == PROCESSING and spec.unique_ms == UNTIL_START:
        release_key(tables, job_id, spec)
    if spec.batch_id:
        recount(tables, spec.batch_id, before, name)


def release_key(tables: Tables, job_id: str, spec: NewJob) -> bool:
    """Free a job's unique key if the job still holds it, and return whether it did."""
    unique = tables.unique_keys.get(spec.unique_key)
    if unique is None or unique.job_id != job_id:
        return False
    tables.unique_keys.remove(unique)
    return True


def retake_key(tables: Tables, job_id: str, spec: NewJob) -> None:
    """Give a job its unique key again, unless another job holds it."""
    if spec.unique_key not in tables.unique_keys:
        tables.unique_keys.add(spec.unique_key, job_id, 0)


def _on_restarted(tables: Tables, job_id: str, spec: NewJob) -> None:
    """Give a restarted job its unique key again if it is free, unless the key was held only until
    the start."""
    tables.unresolved.pop(job_id, None)
    if spec.unique_key and not spec.unique_ms:
        retake_key(tables, job_id, spec)


def join_batch(tables: Tables, batch_id: str, count: int) -> None:
    """Count new members of a batch that exists and has not ended."""
    batch = tables.batches[batch_id]
    tables.batches.change(batch, batch._replace(pending=batch.pending + count))


def recount(tables: Tables, batch_id: str, before: str, after: str) -> None:
    """Update the counts of a batch after a member has changed its state."""
    was, now = MEMBER_COUNTS.get(before, "pending"), MEMBER_COUNTS.get(after, "pending")
    batch = tables.batches.get(batch_id)
    if batch is not None and was != now:
        counts = {was: getattr(batch, was) - 1, now: getattr(batch, now) + 1}
        settle_batch(tables, batch, batch._replace(**counts))


def forget_member(tables: Tables, batch_id: str, state: str) -> None:
    """Count an evicted member as deleted if it had not ended."""
    if state not in MEMBER_COUNTS:
        recount(tables, batch_id, state, DELETED)


def settle_batch(tables: Tables, old: JobBatch, new: JobBatch) -> None:
    """Store a changed batch. It ends with its last pending member, and is pending again if a member
    is restarted."""
    tables.unresolved.pop(new.reference, None)
    if new.pending:
        new = new._replace(completed_wt=0, expires_lt=0)
    else:
        limits = tables.limits
        ttl = limits.succeeded_ttl_ms if new.state == SUCCEEDED else limits.failed_ttl_ms
        expires_lt = max(1, tables.lt + (new.retention_ms or ttl))
        new = new._replace(completed_wt=old.completed_wt or tables.wt, expires_lt=expires_lt)
        if new.reference in tables.index.children or new.reference in tables.steps.kept:
            tables.unresolved[new.reference] = None
    tables.batches.change(old, new)


HOUR_MS: Final = 3600 * 1000
DAY_TTL_MS: Final = 31 * 24 * HOUR_MS
HOUR_TTL_MS: Final = 24 * HOUR_MS
LAST_HOUR: Final = 253402300799999 // HOUR_MS  # the year 9999 ends
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
COUNTED: Final = {SUCCEEDED: "stats:succeeded", FAILED: "stats:failed", DELETED: "stats:deleted"}


@lru_cache(maxsize=4)
def bucket_names(hour: int) -> tuple[str, str]:
    """Return (`yyyy-MM-dd`, `yyyy-MM-dd-HH`) of an hour since the epoch, UTC."""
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
    """Round a log time up to an hour, so that a counter's expiry does not move with every job."""
    return -(-lt // HOUR_MS) * HOUR_MS
