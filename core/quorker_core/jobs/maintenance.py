"""Collects what is due in the kernel and in each feature, and applies it in a fixed order.

Everything is checked again when it is applied, as members never act on their own clocks. An idle
store has nothing due, so an idle cluster writes nothing.
"""

from __future__ import annotations

from dataclasses import replace
from operator import itemgetter
from typing import Final

from quorker_core.jobs.batches.handlers import evict_batches
from quorker_core.jobs.capacity import evict
from quorker_core.jobs.commands.catalogue import (
    AdvanceRecurring,
    ClaimDigest,
    ExpireRecords,
    ExpireSessions,
    Maintain,
    ReleaseDue,
    SetLimits,
    Wire,
    encode,
)
from quorker_core.jobs.commands.outcome import OK, DigestClaim, Reply, done, rejected
from quorker_core.jobs.kernel.clocks import CLOCK_ERROR_MS, set_back_ms
from quorker_core.jobs.kernel.expiry import enqueue_due, expired_jobs, time_out_overdue
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.locks.handlers import expire_locks
from quorker_core.jobs.options.continuations import delete_waiting, resolve
from quorker_core.jobs.options.deadlines import expire_late
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules.plan import due_steps, next_slot_due
from quorker_core.jobs.steps.waits import end_due_waits
from quorker_core.jobs.storage_api.fetching import reclaim_fetched
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.handlers import sweep

_INSTANT: Final = itemgetter(0)


@handles(ExpireRecords)
def expire_records(tables: Tables, command: ExpireRecords) -> Reply:
    """Remove expired records of all tables, and reply with how many were removed."""
    limit = tables.limits.piece
    evicted, orphans = evict_jobs(tables, limit)
    others = sum(table.expire_due(tables.lt, limit) for table in tables.all_tables)
    locks = expire_locks(tables, limit)
    batches = evict_batches(tables, limit)
    if tables.at_level.makes_room:
        tables.queues.drop_unused()
    return done(evicted + orphans + others + locks + batches)


def maintain(tables: Tables, command: Maintain) -> tuple[int, int, int, int, int, int]:
    """Remove what has expired. Return the numbers of evicted jobs, their queue entries, reclaimed
    leases, locks, collection keys and dropped queues."""
    limit = tables.limits.piece
    evicted, orphans = evict_jobs(tables, limit)
    tables.unique_keys.expire_due(tables.lt, limit)
    collections = tables.collections.expire_due(tables.lt, limit)
    locks = expire_locks(tables, limit)
    reclaimed = reclaim_fetched(tables, command.invisibility_ms, limit) + time_out_overdue(tables, limit)
    return evicted, orphans, reclaimed, locks, collections, tables.queues.drop_unused()


def due_commands(
    tables: Tables, wanted: StoreLimits | None, lt: int, wt: int, *, has_space: bool = True
) -> list[Wire]:
    """Return the commands that the leader should propose now. Each does a bounded amount of
    work."""
    lt = max(lt, tables.lt)
    found: list[Wire] = []
    limits = _limits_to_set(tables, wanted)
    if limits is not None:
        found.append(encode(SetLimits(limits.values())))
    sessions = tables.sessions.timed_out(lt, tables.limits.piece)
    if sessions:
        found.append(encode(ExpireSessions(tuple(sessions))))
    start = next_start(tables)
    opening = tables.queues.limiters.due.earliest()
    delay = next_delay(tables)
    is_due = (
        (start is not None and start <= wt)
        or (opening is not None and opening <= lt)
        or (delay is not None and delay <= lt)
    )
    must_replan = tables.recurring.plan.head is not None and set_back_ms(tables, lt, wt) > 0
    if tables.unresolved or tables.queues.to_dispatch or tables.run_rules.sweeps or is_due or must_replan:
        found.append(encode(ReleaseDue()))
    retention = next_retention(tables)
    if retention is not None and retention <= lt:
        found.append(encode(ExpireRecords()))
    lease = _next_lease(tables)
    if lease is not None and lease <= lt:
        found.append(encode(Maintain(tables.limits.invisibility_ms)))
    steps = due_steps(tables, wt) if has_space else ()
    if steps:
        found.append(encode(AdvanceRecurring(steps)))
    return found


def _limits_to_set(tables: Tables, wanted: StoreLimits | None) -> StoreLimits | None:
    """Return the limits that this leader should propose, or None if they already apply.
    `untaken_ms` stays 0 at a format level that does not support it."""
    if wanted is None:
        return None
    now = tables.limits
    limits = replace(wanted, untaken_ms=now.untaken_ms and (wanted.untaken_ms or now.untaken_ms))
    return None if limits == now else limits


def next_due(
    tables: Tables, wanted: StoreLimits | None, *, has_space: bool = True
) -> tuple[int | None, int | None]:
    """Return the earliest (log time, wall time) at which maintenance is due. A time is None if
    nothing waits for that clock."""
    due_wt = _earliest(next_start(tables), next_slot_due(tables) if has_space else None)
    if (
        tables.unresolved
        or tables.queues.to_dispatch
        or tables.run_rules.sweeps
        or _limits_to_set(tables, wanted) is not None
    ):
        return tables.lt, due_wt
    due_lt = _earliest(
        tables.sessions.next_timeout(),
        next_retention(tables),
        _next_lease(tables),
        tables.queues.limiters.due.earliest(),
        next_delay(tables),
    )
    return due_lt, due_wt


def _earliest(*instants: int | None) -> int | None:
    return min([each for each in instants if each is not None], default=None)


def _next_lease(tables: Tables) -> int | None:
    """Return the earliest log time at which a lease is overdue for renewal or its job times out, or
    None."""
    instants: list[int] = []
    if tables.leases.fetched:
        instants.append(
            tables.leases[next(iter(tables.leases.fetched))].since_lt + tables.limits.invisibility_ms
        )
    first = tables.leases.deadlines.head
    if first is not None:
        instants.append(first[0])
    return min(instants, default=None)


def next_retention(tables: Tables) -> int | None:
    """Return the earliest log time at which a record of any table expires, or None."""
    return _earliest(*[table.next_expiry() for table in tables.expiring_tables])


def evict_jobs(tables: Tables, limit: int) -> tuple[int, int]:
    """Evict up to `limit` expired jobs without a lease. Returns (jobs, queue entries).

    Continuations that still wait for an evicted job are deleted first, and count as well.
    """
    evicted = orphans = spent = 0
    children = tables.continuations.children
    for expires_lt, _, job_id in expired_jobs(tables, limit):
        if spent >= limit or job_id in tables.unresolved:
            break  # The continuations of an ended job must be released before the job is evicted.
        job = tables.jobs[job_id]
        if job.expires_lt != expires_lt:
            continue  # The job waited for an earlier job of this list, and was deleted just now.
        if job_id in children:
            spent += delete_waiting(tables, job_id, limit - spent)
            if job_id in children:
                break  # the next command continues with this job's continuations
            job = tables.jobs[job_id]
        spent += 1
        orphans += evict(tables, job)
        evicted += 1
    return evicted, orphans


def next_start(tables: Tables) -> int | None:
    """Return the earliest wall time (ms) at which a scheduled job or a wait is due, or a job
    misses its start deadline, or None."""
    firsts = (tables.index.schedule.head, tables.start_by.timers.head, tables.steps.by_wt.head)
    return min(map(_INSTANT, filter(None, firsts)), default=None)


@handles(ReleaseDue)
def release_due(tables: Tables, command: ReleaseDue) -> Reply:
    """Enqueue due jobs and delete late ones, by the times of this entry. Reply with their
    number."""
    limit = tables.limits.piece
    sweep(tables)
    expired = expire_late(tables, limit)
    due = enqueue_due(tables, limit)
    return done(expired + due + end_due_waits(tables, limit) + resolve(tables, limit))


@handles(ClaimDigest)
def claim_digest(tables: Tables, command: ClaimDigest) -> Reply:
    """Pass another member's digest on to this member, which compares it with its own."""
    if tables.session is not None:
        return rejected("bad_command", "only members make claims about digests")
    tables.outcome.claims.append(DigestClaim(command.index, command.node, command.digest))
    return OK


def next_delay(tables: Tables) -> int | None:
    """Return the earliest log time at which a delay has passed, whatever the wall clock says."""
    first, wait = tables.index.delays.head, tables.steps.by_lt.head
    if wait and (not first or wait[0] < first[0]):
        return wait[0] + CLOCK_ERROR_MS
    return first[0] + CLOCK_ERROR_MS if first else None
