"""Handles what the passing of time does to jobs, leases and sessions.

No member acts on its own clock. The leader sees that something is due (`due.py`) and proposes a
command, and every member checks again by the times of that entry. Each call handles at most `limit`
records.
"""

from itertools import islice, takewhile

from quorker_core.jobs.commands.basic import ExpireRecords, ExpireSessions, Maintain, ReleaseDue
from quorker_core.jobs.commands.outcome import Reply, done
from quorker_core.jobs.kernel.clocks import CLOCK_ERROR_MS
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import fail, revoke
from quorker_core.jobs.kernel.sessions import end_session
from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.kernel.transitions import requeue


@handles(ExpireSessions)
def expire_sessions(kernel: Kernel, command: ExpireSessions) -> Reply:
    """End the named sessions, except those that were renewed after the leader proposed this
    command. Reply with how many ended."""
    ended = 0
    for session_id in command.session_ids:
        session = kernel.sessions.get(session_id)
        if session is not None and session.expires_lt <= kernel.lt:
            end_session(kernel, session, "expired", lost=True)
            ended += 1
    return done(ended)


@handles(Maintain)
def maintain(kernel: Kernel, command: Maintain) -> Reply:
    """Time out the overdue jobs, and remove old jobs and unused queues. `Maintain` describes the
    reply."""
    limit = kernel.limits.piece
    evicted, entries = evict_jobs(kernel, limit)
    reclaimed, locks, keys = kernel.before_time_outs(command.invisibility_ms, limit)
    reclaimed += time_out_overdue(kernel, limit)
    return done((evicted, entries, reclaimed, locks, keys, kernel.queues.drop_unused()))


def time_out_overdue(kernel: Kernel, limit: int) -> int:
    """Fail the attempts that are past their timeout, and return how many."""
    due = [token for deadline_lt, token in kernel.leases.deadlines.page(0, limit) if deadline_lt <= kernel.lt]
    for token in due:
        time_out(kernel, token)
    return len(due)


def time_out(kernel: Kernel, token: int) -> None:
    """Fail an attempt that was not reported in time, although the worker's session lives."""
    lease = kernel.leases[token]
    job = kernel.jobs[lease.job_id]
    revoke(kernel, job, "timeout")
    kernel.failed_attempts.append((job, "JobTimeout"))
    message = f"not reported within its timeout of {job.spec.timeout_ms} ms"
    failure = (("error_type", "TimeoutError"), ("message", message), ("trace", ""), ("token", token))
    fail(kernel, kernel.jobs[job.id], failure, message, final=False)


@handles(ReleaseDue)
def release_due(kernel: Kernel, command: ReleaseDue) -> Reply:
    """Enqueue the delayed jobs and the retries that are due. Reply with how many jobs changed."""
    limit = kernel.limits.piece
    return done(kernel.before_release(limit) + enqueue_due(kernel, limit) + kernel.after_release(limit))


def enqueue_due(kernel: Kernel, limit: int) -> int:
    """Enqueue the scheduled jobs that are due by wall time or by log time, and return how many."""
    rows = kernel.index.schedule.page(0, limit)
    due = {job_id: None for due_wt, _, job_id in rows if due_wt <= kernel.wt}
    for due_lt, _, job_id in kernel.index.delays.page(0, limit - len(due)):
        if due_lt + CLOCK_ERROR_MS <= kernel.lt:
            due[job_id] = None
    for job in map(kernel.jobs.__getitem__, due):
        requeue(kernel, job, f"retry {job.failures}" if job.failures else "due")
    return len(due)


@handles(ExpireRecords)
def expire_records(kernel: Kernel, command: ExpireRecords) -> Reply:
    """Remove the expired records of all tables, and reply with how many were removed."""
    limit = kernel.limits.piece
    removed = sum(evict_jobs(kernel, limit))
    removed += sum(table.expire_due(kernel.lt, limit) for table in kernel.all_tables)
    removed += kernel.after_expiry(limit)
    if kernel.at_level.makes_room:
        kernel.queues.drop_unused()
    return done(removed)


def evict_jobs(kernel: Kernel, limit: int) -> tuple[int, int]:
    """Remove the jobs whose retention is over, the earliest first. Return the numbers of jobs and
    of their queue entries."""
    expired = [*islice(takewhile(lambda expiry: expiry[0] <= kernel.lt, kernel.index.expiring()), limit)]
    entries = [kernel.evict(kernel.jobs[job_id]) for job_id in kernel.evictable(expired, limit)]
    return len(entries), sum(entries)
