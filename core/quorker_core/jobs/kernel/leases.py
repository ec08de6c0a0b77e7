"""Ends the lease of a job when its worker reports it, releases it or is lost, or when it is
revoked.

Every report is fenced by its token. A stale token is refused with `lease_lost`: another worker has,
or had, the job. The right token of an ended job is refused with `wrong_state`: this delivery was
reported before.

Every path frees the slot and removes the lease before the job changes, so a job is Processing
exactly while it is leased.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final, TypeAlias, TypeVar

from quorker_core.jobs.capacity import check_capacity, evict_for
from quorker_core.jobs.commands.basic import CompleteJob, CompleteJobs, FailJob, ReleaseJob
from quorker_core.jobs.commands.bounds import DURATION_MAX
from quorker_core.jobs.commands.job_log import EMPTY, WriteJournal, written
from quorker_core.jobs.commands.new_job import RetryPolicy
from quorker_core.jobs.commands.outcome import OK, Cancelled, Notice, Reply, done, rejected
from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.dispatch import offer_slots, undo_start
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.transitions import add_record, enter, enter_all
from quorker_core.jobs.records.jobs import STARTED, Job, StateData, StateRecord, could_start_wt
from quorker_core.jobs.records.lifecycle import (
    DELETED,
    ENDED,
    ENQUEUED,
    FAILED,
    POSTPONED,
    QUARANTINED,
    SCHEDULED,
    SUCCEEDED,
)
from quorker_core.jobs.records.sessions import BUSY_KINDS, Lease, LeaseKind
from quorker_core.jobs.steps.commands import EndRun, WriteStep
from quorker_core.jobs.steps.lifecycle import divert_end, is_cancelled_run
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.commands import LendPlace

FencedCommand: TypeAlias = FailJob | LendPlace | ReleaseJob | WriteJournal | WriteStep | EndRun
FencedT = TypeVar("FencedT", bound=FencedCommand)


def free(tables: Tables, lease: Lease) -> None:
    """End a lease, and offer its slot again if it took one."""
    tables.leases.remove(lease)
    if lease.kind not in BUSY_KINDS:
        return
    session = tables.sessions[lease.session]
    session.busy -= 1
    if session.shares is not None:
        session.shares.count(lease.queue, -1)
    offer_slots(tables, session)


def revoke(tables: Tables, job: Job, reason: str) -> None:
    """End the lease of a job, and tell its worker to stop."""
    lease = tables.leases.get(job.token)
    if lease is None:
        return
    tables.outcome.notices.append(Notice(lease.session, "cancel", Cancelled(lease.token, job.id, reason)))
    free(tables, lease)


def release(tables: Tables, lease: Lease, reason: str) -> None:
    """Return the job to the head of its queue, without any penalty. An ended job stays as it is."""
    free(tables, lease)
    job = tables.jobs.get(lease.job_id)
    if job is None:
        return
    if lease.kind == LeaseKind.FETCHED:
        _return_fetched(tables, lease, job)
    else:
        enter(tables, job, ENQUEUED, reason)
        tables.return_to_queue(lease.queue, job.spec.priority, job.id)


def _return_fetched(tables: Tables, lease: Lease, job: Job) -> None:
    """Queue a fetched job again unless it has ended. It keeps its state and no longer expires."""
    if job.state in ENDED:
        return
    if job.expires_lt:
        tables.jobs.change(job, job._replace(expires_lt=0))
    tables.return_to_queue(lease.queue, job.spec.priority, job.id)


def lose(tables: Tables, lease: Lease, reason: str) -> None:
    """Requeue a job whose worker vanished. After too many losses, quarantine it, as it may crash
    workers.

    It returns to the head of its queue the first time, later to the tail, so that others get a
    turn.
    """
    job = tables.jobs.get(lease.job_id)
    if job is None or job.state in ENDED:
        free(tables, lease)
        return
    tables.failed_attempts.append((job, "lost"))
    lost = job.lost + 1
    if lost >= tables.limits.max_lost_deliveries:
        free(tables, lease)
        quarantine(tables, tables.jobs[job.id], lost, reason)
    elif lease.kind == LeaseKind.FETCHED:
        tables.jobs.change(job, job._replace(lost=lost))
        release(tables, lease, reason)
    else:
        free(tables, lease)
        enter(tables, tables.jobs[job.id], ENQUEUED, reason, lost=lost)
        if lost == 1:
            tables.return_to_queue(lease.queue, job.spec.priority, job.id)
        else:
            tables.append_to_queue(lease.queue, job.spec.priority, job.id)


def quarantine(tables: Tables, job: Job, lost: int, reason: str) -> None:
    revoke(tables, job, reason)  # a storage API call may have fetched it too
    tables.queues.remove_job(job)
    enter(tables, job, QUARANTINED, f"lost {lost} deliveries, the last one because {reason}", lost=lost)


REASON_MESSAGE_CHARS: Final = 100


@handles(CompleteJob)
def complete_job(tables: Tables, command: CompleteJob) -> Reply:
    """Store the result of one job, unless the token is stale."""
    lease = tables.leases.get(command.token)
    if (
        lease is None
        or lease.job_id != command.job_id
        or _complete(tables, [command.token], [command.result])
    ):
        return refuse_stale(tables, command.job_id, command.token)
    return OK


@handles(CompleteJobs)
def complete_jobs(tables: Tables, command: CompleteJobs) -> Reply:
    """Store the results of several jobs, and reply with the tokens that were stale."""
    if len(command.tokens) != len(command.results):
        return rejected("bad_command", "there must be one result for each token")
    return done(_complete(tables, command.tokens, command.results))


def _complete(tables: Tables, tokens: Iterable[int], results: Iterable[bytes]) -> tuple[int, ...]:
    """End the leases of these tokens, and let their jobs succeed. Return the stale tokens."""
    stale: list[int] = []
    ends: list[tuple[Job, StateData, int, bytes]] = []
    for token, result in zip(tokens, results, strict=True):
        lease = tables.leases.get(token)
        job = tables.jobs.get(lease.job_id) if lease else None
        if lease is None or job is None or job.token != token:
            stale.append(token)
            continue
        free(tables, lease)
        if job.id in tables.steps and divert_end(tables, job):
            continue
        latency_ms = lease.since_wt - (
            could_start_wt(job, STARTED) if tables.at_level.knows_waits else job.created_wt
        )
        duration_ms = tables.wt - lease.since_wt
        if latency_ms < 0 or duration_ms < 0:  # the clock was set back
            latency_ms, duration_ms = max(0, latency_ms), max(0, duration_ms)
        data = ("latency_ms", latency_ms), ("duration_ms", duration_ms), ("token", token)
        ends.append((job, data, tables.next_order(), result))
    if ends:
        jobs, timings, orders, accepted = zip(*ends, strict=True)
        enter_all(tables, jobs, SUCCEEDED, "", timings, orders, results=accepted)
    return tuple(stale)


def fenced(rule: Callable[[Tables, FencedT, Lease, Job], Reply]) -> Callable[[Tables, FencedT], Reply]:
    """Return a handler that refuses a stale token, and otherwise passes the lease and the job of
    the command to `rule`."""

    def handler(tables: Tables, command: FencedT) -> Reply:
        held = held_by(tables, command)
        return rule(tables, command, *held) if held else refuse_stale(tables, command.job_id, command.token)

    return handler


@handles(FailJob)
@fenced
def fail_job(tables: Tables, command: FailJob, lease: Lease, job: Job) -> Reply:
    """Record a failed attempt, and reply with the state that the job's retry policy leads to."""
    free(tables, lease)
    tables.failed_attempts.append((job, command.error_type))
    failure = (
        ("error_type", command.error_type),
        ("message", command.message),
        ("trace", command.trace),
        ("token", lease.token),
    )
    job = fail(tables, job, failure, command.message, command.final, command.delay_ms)
    is_undone_first = job.is_woken and tables.steps[job.id].progress.failure
    return done(FAILED if is_undone_first else job.state)


@handles(ReleaseJob)
@fenced
def release_job(tables: Tables, command: ReleaseJob, lease: Lease, job: Job) -> Reply:
    if not command.delay_ms:
        release(tables, lease, "released by its worker")
        return OK
    free(tables, lease)
    due_wt = tables.wt + command.delay_ms
    job = enter(tables, job, SCHEDULED, POSTPONED, due_data(tables, due_wt, command.delay_ms), due_wt=due_wt)
    undo_start(tables, job, lease)
    return OK


@handles(WriteJournal)
@fenced
def write_job_log(tables: Tables, command: WriteJournal, _: Lease, job: Job) -> Reply:
    """Add progress and lines to the log of a running job. A full store refuses them."""
    refusal = check_capacity(tables, 0)
    if refusal is not None:
        return refusal
    evict_for(tables, 0)
    job_log = tables.job_logs.get(job.id, EMPTY)
    report = command.progress, command.lines, command.dropped
    tables.job_logs.put(job.id, written(job_log, *report, job.failures + 1, tables.wt))
    return OK


def held_by(tables: Tables, command: FencedCommand) -> tuple[Lease, Job] | None:
    """Return the lease and the job of a report, or None if its token is stale or is that of a
    storage API fetch."""
    lease, job = tables.leases.get(command.token), tables.jobs.get(command.job_id)
    return None if lease is None or job is None or job.token != command.token else (lease, job)


def refuse_stale(tables: Tables, job_id: str, token: int) -> Reply:
    job = tables.jobs.get(job_id)
    if job is None:
        return rejected("not_found", f"there is no job {job_id}")
    if job.current is not None and ("token", token) in job.current.data:
        return rejected("wrong_state", job.state)
    return rejected("lease_lost", job.state)


def fail(
    tables: Tables,
    job: Job,
    failure: tuple[tuple[str, str | int | None], ...],
    message: str,
    final: bool,
    delay_ms: int | None = None,
) -> Job:
    """Record a failed attempt whose lease has ended, retry or end the job as its policy says, and
    return the changed job. `delay_ms` is the retry delay that the worker requested, if any."""
    failures = job.failures + 1
    failure = (*failure, ("attempt", failures))
    policy = job.spec.retry or DEFAULT_POLICY
    delay = None if final else retry_delay_ms(policy, job.id, failures)
    delay = delay if delay is None or delay_ms is None else delay_ms
    if delay is None or is_cancelled_run(tables, job):
        closing = divert_end(tables, job, failure) if job.id in tables.steps else None
        return closing or fail_for_good(tables, job, failure)
    job = add_record(tables, job, StateRecord(FAILED, "", tables.wt, failure, tables.applied_index))
    reason = f"retry {failures} of {policy.attempts}: {message[:REASON_MESSAGE_CHARS]}"
    if delay:
        due_wt = tables.wt + delay
        data = due_data(tables, due_wt, delay)
        return enter(tables, job, SCHEDULED, reason, data, due_wt=due_wt, failures=failures)
    job = enter(tables, job, ENQUEUED, reason, failures=failures)
    tables.append_to_queue(job.spec.queue, job.spec.priority, job.id)
    return job


def fail_for_good(tables: Tables, job: Job, failure: StateData) -> Job:
    """Let a job fail, or delete it if its policy says so. `failure` names the attempt."""
    failures = int(dict(failure)["attempt"] or 0)
    if (job.spec.retry or DEFAULT_POLICY).on_exceed == "fail":
        return enter(tables, job, FAILED, "", failure, failures=failures)
    job = add_record(tables, job, StateRecord(FAILED, "", tables.wt, failure, tables.applied_index))
    return enter(tables, job, DELETED, "no attempt is left", failures=failures)


def time_out(tables: Tables, token: int) -> None:
    """Fail an attempt that was not reported in time, although the worker's session lives."""
    lease = tables.leases[token]
    job = tables.jobs[lease.job_id]
    revoke(tables, job, "timeout")
    tables.failed_attempts.append((job, "JobTimeout"))
    message = f"not reported within its timeout of {job.spec.timeout_ms} ms"
    failure = (("error_type", "TimeoutError"), ("message", message), ("trace", ""), ("token", token))
    fail(tables, tables.jobs[job.id], failure, message, final=False)


DEFAULT_POLICY: Final = RetryPolicy()
JITTER_STEPS: Final = 30
_DOUBLINGS_MAX: Final = 40  # 2**40 ms is the longest duration there is


def retry_delay_ms(policy: RetryPolicy | None, job_id: str, failures: int) -> int | None:
    """Return the delay after the `failures`-th failure (from 1), or None if no attempt is left."""
    policy = policy or DEFAULT_POLICY
    if failures > policy.attempts:
        return None
    if policy.delays_ms:
        delay = policy.delays_ms[min(failures, len(policy.delays_ms)) - 1]
    elif policy.base_ms:
        delay = policy.base_ms << min(failures - 1, _DOUBLINGS_MAX)
        delay = min(delay, policy.cap_ms or DURATION_MAX, DURATION_MAX)
    else:
        return min(hangfire_delay_s(job_id, failures) * 1000, DURATION_MAX)
    return delay - _drawn(job_id, failures) % (delay // 2 + 1) if policy.jitter else delay


def hangfire_delay_s(job_id: str, failures: int) -> int:
    """Return Hangfire's retry delay after n failures: round((n-1)**4 + 15 + r*n) seconds, with r
    from 0 to 29. The first delay is 15 to 44 seconds, and the tenth is about 2 hours."""
    return (failures - 1) ** 4 + 15 + _drawn(job_id, failures) % JITTER_STEPS * failures


def _drawn(job_id: str, failures: int) -> int:
    """Return 64 pseudo-random bits that are the same on every member."""
    return int.from_bytes(blake2b(f"{job_id}:{failures}".encode(), digest_size=8).digest(), "big")
