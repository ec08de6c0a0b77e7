"""Answers queries about the whole store: statistics, queues, workers, sessions, locks, limits and
health."""

from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from itertools import chain, islice, takewhile
from typing import Annotated, Any, Final, Literal, TypeAlias

from quorker_core.jobs.capacity import (
    FAILED_EVICTED,
    FAILED_EVICTED_RECENTLY,
    LEAST_RETENTION,
    least_retention_ms,
)
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Key, TaskName, Token
from quorker_core.jobs.locks.table import LockState
from quorker_core.jobs.queries.form import PAGE_ROWS_MAX, AnyQueue, Count, Start, page_end, query
from quorker_core.jobs.queries.hidden_keys import MASK, group_of, hidden_words, hides_limit_key
from quorker_core.jobs.queries.jobs import enqueued_jobs, scheduled_count, wall_time_at
from quorker_core.jobs.queries.rows import (
    AnnouncementRow,
    ClockRow,
    LimitRow,
    LockRow,
    PauseRow,
    QueueRow,
    SessionRow,
    StoreSizesRow,
    TicketRow,
)
from quorker_core.jobs.records.jobs import could_start_wt
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, FAILED, FAILURES, PROCESSING, QUARANTINED
from quorker_core.jobs.records.ordered import OrderedRows
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.limiters import FairQueue, Limiter

RETRIES_SET: Final = "retries"
RECURRING_SET: Final = "recurring-jobs"
RETURNED_EXAMINED_MAX: Final = 100
WAITERS_SHOWN: Final = 20
LAST_INSTANT_MS: Final = 253_402_300_799_999  # the end of the year 9999, where the calendar ends

LANES_EXAMINED_MAX: Final = 32


def statistics(tables: Tables) -> dict[str, int]:
    """Return the store's counts. `succeeded` and `deleted` are all-time totals, and the other
    fields count what is in memory. A member adds its history (`history/counts.py`).

    `servers` counts the sessions that take jobs and the workers announced through the storage API.
    `limits` counts the limit keys in use, and `limited` the jobs that are enqueued under a limit
    key.
    """
    count = tables.index.count
    sets = tables.collections.sets
    counters = tables.collections.counters
    return {
        "servers": len(tables.collections.servers) + sum(each.asked > 0 for each in tables.sessions.values()),
        "recurring": len(tables.recurring) + sets.size(RECURRING_SET),
        "enqueued": count(ENQUEUED),
        "queued": tables.queues.total_length,
        "fetched": len(tables.leases),
        "queues": len(tables.queues),
        "scheduled": scheduled_count(tables),
        "processing": count(PROCESSING),
        "succeeded": counters.value("stats:succeeded"),
        "failed": count(FAILED),
        "deleted": counters.value("stats:deleted"),
        "retries": len(tables.index.retries) + sets.size(RETRIES_SET),
        "awaiting": count(AWAITING),
        "quarantined": count(QUARANTINED),
        "jobs": len(tables.jobs),
        "limits": len(tables.queues.limiters.by_key),
        "limited": tables.queues.limiters.waiting,
    }


def state_counts(tables: Tables) -> dict[str, int]:
    """Return the number of jobs in each state that has jobs, sorted by the state's name."""
    counts = ((name, tables.index.count(name)) for name in sorted(tables.index.states))
    return {name: count for name, count in counts if count}


Counted: TypeAlias = Literal["succeeded", "failed", "deleted"]
Unit: TypeAlias = Literal["day", "hour"]


def history(
    tables: Tables,
    what: Annotated[Counted, bounds.word("what", Counted)],
    unit: Annotated[Unit, bounds.word("unit", Unit)],
    count: Annotated[int, bounds.whole("count", 0, 1000)],
) -> list[tuple[str, int]]:
    """Return (label, how many) for the last `count` UTC days or hours, newest first, with the
    current one.

    Labels: `2026-11-24` and `2026-11-24-07`, as in the keys of the counters.
    """
    now = datetime.fromtimestamp(min(tables.wt, LAST_INSTANT_MS) // 1000, UTC)
    step, form = _UNITS[unit]
    labels = [(now - step * back).strftime(form) for back in range(count)]
    return [(label, tables.collections.counters.value(f"stats:{what}:{label}")) for label in labels]


_UNITS: Final = {"day": (timedelta(days=1), "%Y-%m-%d"), "hour": (timedelta(hours=1), "%Y-%m-%d-%H")}


def queues(
    tables: Tables,
    start: Start = 0,
    count: Count = 20,
    first: Annotated[int, bounds.whole("first", 0, 100)] = 5,
) -> list[QueueRow]:
    """Return a page of queues sorted by name, each with up to `first` entries from its head. A
    page of very many queues has fewer entries for each."""
    names = tables.queues.names.page(start, page_end(start, count))
    first = min(first, PAGE_ROWS_MAX // max(1, len(names)))
    return [_queue_fields(tables, tables.queues[name], first) for (name,) in names]


def _queue_fields(tables: Tables, queue: FairQueue, first: int) -> QueueRow:
    return QueueRow(
        waiting_since_wt=waiting_since_wt(tables, queue),
        name=queue.name,
        length=queue.length,
        fetched=len(queue.fetched),
        paused=queue.paused,
        paused_wt=queue.paused_wt,
        reason=queue.reason,
        author=queue.author,
        first=enqueued_jobs(tables, queue.name, 0, first) if first and queue.length else [],
    )


def waiting_since_wt(tables: Tables, queue: FairQueue) -> int:
    """Return the wall time at which the queue's longest-waiting job became ready to start, or 0 if
    no job can start now. If the queue has many tenants, only the tenants that will be served next
    are examined."""
    found: list[str] = []
    for level in queue.levels.values():
        if level.front:
            found += (level.front[next(iter(level.front))], level.front[next(reversed(level.front))])
        if (first := level.back.first()) is not None:
            found.append(first[1])
    lanes = [queue.turns.lanes[rank[-1]].offers for rank in queue.turns.ranks.page(0, LANES_EXAMINED_MAX)]
    for _, _, key, job_id in chain.from_iterable(map(_oldest_candidates, [queue.open_limits, *lanes])):
        if not key:
            found.append(job_id)
            continue
        limited = tables.queues.limiters.by_key[key].queues[queue.name]
        found += [limited.entries[position].id for _, position in _oldest_candidates(limited.rows)]
    return min(map(could_start_wt, filter(None, map(tables.jobs.get, found))), default=0)


def _oldest_candidates(rows: OrderedRows[Any]) -> Iterator[Any]:
    """Yield the rows that may have waited longest. Each row begins with (-priority, position).

    Jobs that workers returned stand first in their priority, with negative positions, although they
    have only just begun to wait. So the first row behind them is a candidate, too.
    """
    first = rows.head
    while first is not None:
        behind_returned = first[0], 0
        yield from islice(takewhile(behind_returned.__gt__, rows.since(first)), RETURNED_EXAMINED_MAX)
        yield from islice(rows.since(behind_returned), 1)
        first = next(rows.since((first[0] + 1,)), None)


def servers(tables: Tables, start: Start = 0, count: Count = bounds.INT64_MAX) -> list[AnnouncementRow]:
    """Return the workers that have announced themselves through the storage API, in order of id.
    Without `count`, return all of them."""
    return [AnnouncementRow(**row._asdict()) for row in tables.collections.servers.page(start, start + count)]


def sessions(tables: Tables, start: Start = 0, count: Count = 20) -> list[SessionRow]:
    """Return client sessions, the oldest first."""
    page = islice(tables.sessions.values(), start, page_end(start, count))
    return [_session_fields(tables, session) for session in page]


def session(tables: Tables, session: Token) -> SessionRow | None:
    found = tables.sessions.get(session)
    return _session_fields(tables, found) if found else None


def has_task(tables: Tables, task: TaskName, queue: AnyQueue) -> bool:
    """Return whether a worker of this queue, even a paused one, has declared this task."""
    return any(
        each.asked and task in each.task_set and queue in each.queues for each in tables.sessions.values()
    )


def _session_fields(tables: Tables, of: Session) -> SessionRow:
    return SessionRow(
        id=of.id,
        name=of.name,
        ttl_ms=of.ttl_ms,
        expires_in_ms=of.expires_lt - tables.lt,
        opened_wt=of.opened_wt,
        queues=of.queues,
        slots=of.asked,
        pause=_pause_fields(tables, of.name),
        weights=dict(of.shares.weights) if of.shares else {},
        slots_by_queue=dict(of.shares.slots) if of.shares else {},
        tasks=of.tasks,
        busy=of.busy,
        leases=len(of.leases),
        locks=len(of.locks),
        waits=len(of.waits),
    )


def _pause_fields(tables: Tables, name: str) -> PauseRow | None:
    """Return who paused a worker, why and when, or None if it is not paused."""
    pause = tables.paused_workers.get(name)
    return None if pause is None else PauseRow(**pause._asdict())


def locks(tables: Tables, start: Start = 0, count: Count = 20) -> list[LockRow]:
    """Return a page of the held locks."""
    page = islice(tables.locks.values(), start, page_end(start, count))
    return [_lock_fields(tables, lock) for lock in page]


def lock(tables: Tables, resource: Key) -> LockRow | None:
    """Return who holds a lock; None when it is free."""
    found = tables.locks.get(resource)
    return _lock_fields(tables, found) if found else None


def lock_ticket(tables: Tables, resource: Key, ticket: Token) -> TicketRow:
    """Return whether the lock request with this ticket is still waiting, and its token if it holds
    the lock."""
    found = tables.locks.get(resource)
    if found is None:
        return TicketRow(token=0, waiting=False)
    return TicketRow(token=found.token if found.ticket == ticket else 0, waiting=ticket in found.waiters)


def _lock_fields(tables: Tables, of: LockState) -> LockRow:
    holder = tables.sessions.get(of.session)
    return LockRow(
        resource=of.resource,
        token=of.token,
        owner=of.owner,
        session=of.session,
        worker=holder.name if holder else "",
        granted_wt=of.granted_wt,
        expires_in_ms=of.expires_lt - tables.lt if of.expires_lt else None,
        expires_wt=wall_time_at(tables, of.expires_lt),
        waiting=len(of.waiters),
        waiters=[waiter.session for waiter in islice(of.waiters.values(), WAITERS_SHOWN)],
    )


def limits(tables: Tables, start: Start = 0, count: Count = 20) -> list[LimitRow]:
    """Return a page of limit keys, sorted by name."""
    page = tables.queues.limiters.page(start, page_end(start, count))
    running = _running_by_key(tables)
    return [_limit_fields(tables, each, running) for each in page]


def limit(tables: Tables, key: Key) -> LimitRow | None:
    """Return one limit key; None when it is not in use."""
    found = tables.queues.limiters.by_key.get(key)
    return _limit_fields(tables, found, _running_by_key(tables)) if found else None


def _running_by_key(tables: Tables) -> dict[str, str]:
    return {lease.limit_key: lease.job_id for lease in tables.leases.values()}


def _is_hidden(tables: Tables, of: Limiter, running: dict[str, str]) -> bool:
    """Return whether a job of the key hides it. A key that is only kept for its rate has no job, so
    a job of the task that names its group decides. Without any job, the key is hidden."""
    waiting = (entry.id for queue in of.queues.values() for entry in queue.entries.values())
    job_id = next(waiting, None) or running.get(of.key) or _newest_job(tables, group_of(of.key))
    job = tables.jobs.get(job_id)
    return hides_limit_key(of.key, hidden_words(job.spec.headers) if job else [MASK])


def _newest_job(tables: Tables, task: str) -> str:
    listing = tables.index.tasks.get(task)
    return listing.page(0, 1, True)[0] if listing else ""


def _limit_fields(tables: Tables, of: Limiter, running: dict[str, str]) -> LimitRow:
    first = tables.ordered_keys.first(of.key)
    next_lt = of.due_lt if of.closed else 0
    return LimitRow(
        key=of.key,
        holders=of.holders,
        paused=tables.run_rules.effective("limit", of.key).paused,
        held_by=first if first and tables.jobs.state_of(first) in FAILURES else "",
        waiting=of.waiting,
        next_lt=next_lt,
        next_wt=wall_time_at(tables, next_lt),
        is_hidden=_is_hidden(tables, of, running),
    )


def clock(tables: Tables) -> ClockRow:
    """Return log time and wall time of the last applied entry, in ms, and the restore epoch."""
    return ClockRow(lt=tables.lt, wt=tables.wt, epoch=tables.epoch)


def store_limits(tables: Tables) -> dict[str, int]:
    """Return the current limits by their names in `StoreLimits`, and the minimum retention if one
    is set. Limits that only a later format level has are left out."""
    least_ms = least_retention_ms(tables)
    known = dict(zip(asdict(tables.limits), tables.limits.values(), strict=False))
    return known | ({LEAST_RETENTION: least_ms} if least_ms else {})


def health(tables: Tables) -> StoreSizesRow:
    """Return the sizes of the tables with their limits, and the store's position in the log."""
    sizes = {
        "applied_index": tables.applied_index,
        **clock(tables),
        **_size(tables, "jobs"),
        "state_bytes": tables.state_bytes,
        "state_bytes_max": tables.limits.max_state_bytes,
        **_size(tables, "sessions"),
        **_size(tables, "queues"),
        **_size(tables, "locks"),
        "leases": len(tables.leases),
        "unique_keys": len(tables.unique_keys),
        **_size(tables, "recurring"),
        **_size(tables, "batches"),
        "failed_evicted": tables.collections.counters.value(FAILED_EVICTED),
        "failed_evicted_recently": tables.collections.counters.value(FAILED_EVICTED_RECENTLY),
    }
    return StoreSizesRow.of(sizes)


def _size(tables: Tables, name: str) -> dict[str, int]:
    return {name: len(getattr(tables, name)), f"{name}_max": getattr(tables.limits, f"max_{name}")}


QUERIES: Final = {
    each.__name__: query(each)
    for each in (
        statistics, state_counts, history, queues, servers, sessions, session, has_task, locks, lock, lock_ticket, limits,
        limit, clock, store_limits, health,
    )
}  # fmt: skip
