"""Lets a job that waits for another job lend that job its place under a concurrency limit.

A parent that waits for its child still counts as running for its tenant and its limit key. If it
fills the limit, the child could never start. The parent's worker therefore looks for the blocked
job with `find_borrower`, and sends `LendPlace`. That job starts at once, beyond the limit.

A lease lends its place to one job at a time. The worker lends only while the parent is idle, and
keeps it idle while `is_lent` is true (see `quorker.client.lending`). So no more jobs *work* than
the limit allows. Only concurrency is lent: order, rates, pauses and expiry apply as usual.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from quorker_core.jobs.commands.catalogue import BATCH_REFERENCE, LendPlace, StartOptions
from quorker_core.jobs.commands.outcome import Reply, done
from quorker_core.jobs.kernel.dispatch import hand_over
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import fenced
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED
from quorker_core.jobs.records.sessions import Lease, Session
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.workers.routing import is_suspect

SEARCHED_MAX: Final = 2000  # how many dependencies (jobs and batches) of an awaited job are searched


@handles(LendPlace)
@fenced
def lend_place(tables: Tables, command: LendPlace, lease: Lease, _: Job) -> Reply:
    borrower = tables.jobs.get(command.borrower_id)
    session = None if borrower is None else session_for(tables, lease, borrower)
    if borrower is None or session is None:
        return done(None)
    tables.queues.remove_job(borrower)
    (grant,) = hand_over(tables, session, borrower.spec.queue, [borrower])
    tables.leases[lease.token] = lease._replace(lent_to=grant.token)
    return done(grant.token)


def is_lent(tables: Tables, lease: Lease) -> bool:
    """Return whether another job uses the place of a lease.

    A borrower may lend the place again and then lose its lease. The store does not record who has
    the place after that, but it shows as a later job that is one too many for its limit.
    """
    if not lease.lent_to or lease.lent_to in tables.leases:
        return bool(lease.lent_to)
    working = [each for each in tables.leases.values() if each.lent_to not in tables.leases]
    of_tenant = [each for each in working if each.tenant == lease.tenant != ""]
    of_key = [each for each in working if each.limit_key == lease.limit_key != ""]
    if 0 < tables.run_rules.effective("tenant", lease.tenant).concurrency < len(of_tenant) and any(
        each.token > lease.lent_to for each in of_tenant
    ):
        return True
    return any(each.token > lease.lent_to and 0 < _limit_of(tables, each) < len(of_key) for each in of_key)


def _limit_of(tables: Tables, lease: Lease) -> int:
    job = tables.jobs.get(lease.job_id)
    options = job and job.spec.start
    return tables.run_rules.effective("limit", lease.limit_key).applied_to(options).limit if options else 0


def find_borrower(tables: Tables, lease: Lease, awaited_id: str) -> str | None:
    """Return the id of the awaited job, or of a job that it depends on, if that job could start by
    borrowing the lease's share of a concurrency limit. Otherwise return None."""
    references = [awaited_id]
    seen = {awaited_id}
    for reference in references:
        job = tables.jobs.get(reference)
        if job is not None and session_for(tables, lease, job):
            return job.id
        fresh = (each for each in _dependencies(tables, reference, job) if each not in seen)
        found = dict.fromkeys(islice(fresh, SEARCHED_MAX - len(references)))
        references += found
        seen.update(found)
    return None


def _dependencies(tables: Tables, reference: str, job: Job | None) -> Iterator[str]:
    """Yield the jobs and batches that must end before a job or a batch can."""
    if job is None:
        members = tables.index.batches.get(reference.removeprefix(BATCH_REFERENCE), ())
        yield from (job_id for _, job_id in members)
    elif job.is_parked:
        durable = tables.steps[job.id]
        yield from chain.from_iterable(
            each.jobs for each in durable.records.values() if durable.is_open(each)
        )
    elif job.state == AWAITING:
        yield job.spec.parent_id
    elif first := tables.ordered_keys.first_ahead_of(job):
        yield first


def session_for(tables: Tables, lease: Lease, job: Job) -> Session | None:
    """Return the session that would run a job if the job borrowed a lease's share of a concurrency
    limit, or None if the job cannot start that way. The lender's own session needs no free slot,
    because the lending job is idle."""
    queue = tables.queues.get(job.spec.queue)
    rules = job.spec.start
    if queue is None or queue.paused or rules is None or lease.lent_to in tables.leases:
        return None
    if not (_is_ready(tables, job, rules) and _is_blocked_by(tables, lease, rules)):
        return None
    own = tables.sessions[lease.session]
    is_serving = own.slots and queue.name in own.queues and len(own.leases) < tables.limits.max_session_leases
    ready: Iterable[Session] = (tables.sessions[session_id] for session_id in queue.ready)
    able = (each for each in chain([own] if is_serving else [], ready) if each.may_have(job.spec.task))
    return next((each for each in able if has_version(tables, each, job)), None)


def _is_ready(tables: Tables, job: Job, options: StartOptions) -> bool:
    """Return whether only a concurrency limit or the lack of a slot keeps a job from starting. A
    job that is suspected of crashing workers is never ready, because it could crash its parent's
    worker."""
    if job.state != ENQUEUED or not tables.queues.entries_of(job) or job.id in tables.index.fetched:
        return False
    if 0 < tables.start_by.get(job.id, 0) <= tables.wt or is_suspect(tables, job):
        return False
    limiter = tables.queues.limiters.by_key.get(options.key)
    rule = tables.run_rules.effective("limit", options.key)
    is_paced = limiter is not None and limiter.closed and rule.applied_to(options).rate > 0
    return not (rule.paused or is_paced or tables.ordered_keys.first_ahead_of(job))


def _is_blocked_by(tables: Tables, lease: Lease, options: StartOptions) -> bool:
    """Return whether a job is blocked by at least one concurrency limit, and the lease counts
    against every limit that blocks the job."""
    tenant = tables.queues.tenants.by_name.get(options.tenant)
    limiter = tables.queues.limiters.by_key.get(options.key)
    is_shared: list[bool] = []
    if tenant and 0 < tables.run_rules.effective("tenant", tenant.name).concurrency <= tenant.running:
        is_shared.append(lease.tenant == tenant.name)
    if (
        limiter
        and 0 < tables.run_rules.effective("limit", options.key).applied_to(options).limit <= limiter.holders
    ):
        is_shared.append(lease.limit_key == options.key)
    return bool(is_shared) and all(is_shared)
