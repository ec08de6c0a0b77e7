"""Answers "why is this job not running?" with the things that hold the job, its blockers.

This module has no rules of its own. It asks the functions and flags with which dispatch decides,
and names those that say no. A job that waits in a queue therefore has no blocker exactly if
dispatch would grant it. An answer visits the sessions and the job's own step records, but no other
jobs.

A job that waits for a time, a job or a signal is not in its queue yet. Its own wait comes first,
and then what would hold it in the queue. A full limit is named only for a scheduled job, which an
operator can make due at once. For a continuation, the job that fills it is often the parent.

The answer has only facts. Clients put them into words, with a remedy.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.debounce.merging import DEBOUNCED
from quorker_core.jobs.kernel.dispatch import is_takeable
from quorker_core.jobs.kernel.queue_table import Queue
from quorker_core.jobs.queries.form import AnyJobId, query
from quorker_core.jobs.queries.jobs import wall_time_at
from quorker_core.jobs.queries.rows import BlockerCode, BlockerRow
from quorker_core.jobs.records.jobs import Job, QueueEntry
from quorker_core.jobs.records.lifecycle import AWAITING, FINISHED, NO_WORKER, POSTPONED, QUARANTINED
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.limiters import KeyRefusal
from quorker_core.jobs.tenants.rule_table import GROUP_END
from quorker_core.jobs.workers.routing import ISOLATED

_DELAYS: Final[Mapping[str, BlockerCode]] = {
    DEBOUNCED: "debounce",
    POSTPONED: "postponed",
    NO_WORKER: "postponed",
    ISOLATED: "isolated",
}
"""Maps the reason for which a job was scheduled to the code of the blocker that is reported."""


def job_blockers(tables: Tables, job_id: AnyJobId) -> list[BlockerRow] | None:
    """Return the blockers of a job, or None if the job is missing. A job that is running, has
    finished or is about to be granted has none."""
    job = tables.jobs.get(job_id)
    return None if job is None else _blockers_of(tables, job)


def _blockers_of(tables: Tables, job: Job) -> list[BlockerRow]:
    if job.token or job.id in tables.index.fetched or job.state in FINISHED:
        return []
    if job.state == QUARANTINED:
        return [BlockerRow(code="quarantined")]
    if is_takeable(job) and (entries := tables.queues.entries_of(job)):
        return _of_queued_job(tables, job, entries[0])
    if job.due_wt:
        return _of_scheduled_job(tables, job)
    if job.is_parked:
        return [*_open_waits(tables, job), *_after_wait(tables, job)]
    if job.state == AWAITING and job.spec.parent_id:
        return [_parent(tables, job), *_after_wait(tables, job)]
    return [BlockerRow(code="storage_api")]


# Jobs in a queue --------------------------------------------------------------------------------


def _of_queued_job(tables: Tables, job: Job, entry: QueueEntry) -> list[BlockerRow]:
    queue = tables.queues[entry.queue]
    found = [*_paused_queue(queue), *_full_tenant(tables, entry.tenant), *_earlier_job(tables, job)]
    found += _limit_key(tables, entry) if entry.key else ()
    workers = _workers_of(tables, queue.name)
    found += _missing_worker(tables, job, queue.name, workers)
    return found or [*_busy_workers(queue, workers)]


def _paused_queue(queue: Queue | None) -> Iterator[BlockerRow]:
    if queue is not None and queue.paused:
        yield BlockerRow(code="queue_paused", subject=queue.name, detail=queue.reason)


def _full_tenant(tables: Tables, name: str) -> Iterator[BlockerRow]:
    tenant = tables.queues.tenants.by_name.get(name)
    if tenant is not None and tenant.is_blocked:
        yield BlockerRow(code="tenant", subject=name, number=tenant.running, limit=tenant.rule.concurrency)


def _earlier_job(tables: Tables, job: Job) -> Iterator[BlockerRow]:
    if first := tables.ordered_keys.first_ahead_of(job):
        key = job.spec.start.key if job.spec.start else ""
        yield BlockerRow(code="ordered", subject=first, state=tables.jobs[first].state, detail=key)


def _limit_key(tables: Tables, entry: QueueEntry) -> Iterator[BlockerRow]:
    """Yield the reasons why this entry's limit key lets no job start. Jobs with one key can have
    different limits, so a job may also be blocked by the limit of the key's next job."""
    limiter = tables.queues.limiters.by_key[entry.key]
    limit_queue = limiter.queues[entry.queue]
    own = limit_queue.entries[entry.position]
    first = limit_queue.turns.first() if limit_queue.turns else limit_queue.rows.head
    for waiting in (own, limit_queue.entries[first[1]] if first else own):
        code = limiter.refusal(waiting.limit, waiting.has_rate)
        if code == "concurrency" and own.is_behind:
            # The concurrency limit is used up by the job that is ahead in the same ordered key.
            # That job is reported as a separate blocker.
            return
        if code:
            yield _refusal(tables, entry.key, code, waiting.limit)
            return


def _refusal(tables: Tables, key: str, code: KeyRefusal, limit: int) -> BlockerRow:
    limiter = tables.queues.limiters.by_key[key]
    return BlockerRow(
        code=code,
        subject=key,
        detail=_paused_rule(tables, key) if code == "limit_paused" else "",
        number=limiter.holders,
        limit=limiter.rule.concurrency or limit,
        until_wt=wall_time_at(tables, limiter.due_lt) if code == "rate" else 0,
    )


def _paused_rule(tables: Tables, key: str) -> str:
    """Return the name to resume in order to unpause a limit key: the key's group if that is paused,
    and otherwise the key itself."""
    group = key.partition(GROUP_END)[0]
    return group if tables.run_rules.effective("limit", group).paused else key


def _workers_of(tables: Tables, queue_name: str) -> list[Session]:
    return [each for each in tables.sessions.values() if each.asked and queue_name in each.queues]


def _missing_worker(
    tables: Tables, job: Job, queue_name: str, workers: list[Session]
) -> Iterator[BlockerRow]:
    """Yield the first requirement that none of the queue's workers meets."""
    with_task = [each for each in workers if each.may_have(job.spec.task)]
    able = [each for each in with_task if has_version(tables, each, job)]
    paused = [each.name for each in able if each.name in tables.paused_workers]
    if not with_task and tables.api_notes.is_own(job, tables.limits.history_max):
        yield BlockerRow(code="storage_api", subject=queue_name)
    elif not workers:
        is_polled = any(queue_name in each.queues for each in tables.collections.servers)
        yield BlockerRow(code="storage_api" if is_polled else "no_worker", subject=queue_name)
    elif not with_task:
        yield BlockerRow(code="unknown_task", subject=queue_name, number=len(workers))
    elif not able:
        yield BlockerRow(
            code="old_version", subject=queue_name, limit=tables.steps.of(job.id).progress.version_needed
        )
    elif len(paused) == len(able):
        reason = tables.paused_workers[paused[0]].reason
        yield BlockerRow(code="workers_paused", subject=paused[0], detail=reason, number=len(paused))
    elif not any(each.slots for each in able):
        yield BlockerRow(code="workers_offline", subject=queue_name, number=len(able) - len(paused))


def _busy_workers(queue: Queue, workers: list[Session]) -> Iterator[BlockerRow]:
    if not queue.ready:
        active = sum(each.slots > 0 for each in workers)
        yield BlockerRow(code="workers_busy", subject=queue.name, number=queue.length, limit=active)


# Jobs that wait for a time, a job or a signal ---------------------------------------------------


def _of_scheduled_job(tables: Tables, job: Job) -> list[BlockerRow]:
    """Return the blockers of a scheduled job. Its delay is not among them if the store postponed
    the job only because no worker can run it."""
    reason = job.current.reason if job.current else ""
    found = [*_after_wait(tables, job), *_full_limits(tables, job)]
    if reason == NO_WORKER and any(_missing_worker_of(tables, job)):
        return found
    code: BlockerCode = _DELAYS.get(reason) or ("retry" if job.failures else "delay")
    return [BlockerRow(code=code, number=job.failures, until_wt=job.due_wt), *found]


def _after_wait(tables: Tables, job: Job) -> Iterator[BlockerRow]:
    """Yield the missing workers, earlier jobs and pauses that would hold a job in its queue."""
    yield from _missing_worker_of(tables, job)
    yield from _earlier_job(tables, job)
    yield from _paused_queue(tables.queues.get(job.spec.queue))
    key = job.spec.start.key if job.spec.start else ""
    if key and tables.run_rules.effective("limit", key).paused:
        yield BlockerRow(code="limit_paused", subject=key, detail=_paused_rule(tables, key))


def _missing_worker_of(tables: Tables, job: Job) -> Iterator[BlockerRow]:
    queue_name = tables.queue_of(job)
    return _missing_worker(tables, job, queue_name, _workers_of(tables, queue_name))


def _full_limits(tables: Tables, job: Job) -> Iterator[BlockerRow]:
    """Yield the limits that would hold a job if it were in its queue now."""
    if (start := job.spec.start) is None:
        return
    yield from _full_tenant(tables, start.tenant)
    limiter = tables.queues.limiters.by_key.get(start.key)
    code = limiter.refusal(start.limit, bool(start.rate)) if limiter else None
    # The job that is ahead in the same ordered key, and a pause, are reported already.
    if code == "rate" or (code == "concurrency" and not tables.ordered_keys.first_ahead_of(job)):
        yield _refusal(tables, start.key, code, start.limit)


def _parent(tables: Tables, job: Job) -> BlockerRow:
    parent_id = job.spec.parent_id
    state = tables.state_of_parent(parent_id) or ""
    if not parent_id.startswith(BATCH_REFERENCE):
        return BlockerRow(code="parent", subject=parent_id, state=state, detail=job.spec.on)
    batch_id = parent_id.removeprefix(BATCH_REFERENCE)
    batch = tables.batches.get(batch_id)
    pending, total = (batch.pending, batch.total) if batch else (0, 0)
    return BlockerRow(
        code="batch", subject=batch_id, state=state, detail=job.spec.on, number=pending, limit=total
    )


def _open_waits(tables: Tables, job: Job) -> Iterator[BlockerRow]:
    """Yield the first wait of each kind, with the number of such waits."""
    by_code: dict[BlockerCode, list[BlockerRow]] = {}
    for wait in _waits(tables, job):
        by_code.setdefault(wait.code, []).append(wait)
    for waits in by_code.values():
        first = min(waits, key=lambda each: (not each.until_wt, each.until_wt))
        yield BlockerRow.of(first, number=sum(each.number for each in waits))


def _waits(tables: Tables, job: Job) -> Iterator[BlockerRow]:
    durable = tables.steps[job.id]
    for wait in filter(durable.is_open, durable.records.values()):
        if wait.kind in ("sleep", "step"):
            code: BlockerCode = "sleep" if wait.kind == "sleep" else "step_retry"
            yield BlockerRow(code=code, subject=wait.place, number=1, until_wt=wait.due_wt)
        if wait.signals:
            yield BlockerRow(
                code="signal", subject=wait.signals[0], number=len(wait.signals), until_wt=wait.due_wt
            )
        if wait.jobs:
            state = tables.state_of_parent(wait.jobs[0]) or ""
            yield BlockerRow(
                code="child", subject=wait.jobs[0], state=state, number=len(wait.jobs), until_wt=wait.due_wt
            )


QUERIES: Final = {"job_blockers": query(job_blockers)}
