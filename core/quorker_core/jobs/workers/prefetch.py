"""Grants jobs beyond the slots of a session, so that its worker does not idle during a commit.

Requests are served at the end of their log entry, after dispatch has filled all free slots. So no
job is prefetched that another worker could start now. A prefetched job counts as busy like any
other, and the session gets ordinary grants again once it has fewer jobs than slots.

A prefetched job starts later than it is granted, or not at all. A job is therefore not prefetched
if its grant would take a slot under a limit, use a rate, end an expiry or free a unique key. Nor
is a job that has lost a worker, which could otherwise be quarantined without ever running, or a
durable job, whose first step counts as begun from its grant on.
Prefetching stops at the first such job, so the order of the queues is kept.

`FetchJobs` also grants jobs without slots, to a client that polls instead of subscribing.
"""

from collections.abc import Sequence
from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.basic import FetchJobs
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.catalogue import PrefetchJobs
from quorker_core.jobs.commands.new_job import grant_to_wire
from quorker_core.jobs.commands.outcome import OK, Notice, Reply, done
from quorker_core.jobs.kernel.dispatch import grant, is_takeable, take_next
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.sessions import NEEDS_SESSION
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.sessions import LeaseKind, Session
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.limiters import FairQueue
from quorker_core.jobs.workers.routing import defer
from quorker_core.packing import Decoded

ARGS_BYTES_MAX: Final = 32 * 1024


@handles(PrefetchJobs)
def prefetch_jobs(tables: Tables, command: PrefetchJobs) -> Reply:
    """Store a prefetch request, to be served at the end of this log entry. It replaces an earlier
    request of the same session."""
    if tables.session is None:
        return NEEDS_SESSION
    # If a single lost delivery quarantines a job, prefetching could quarantine jobs that never ran.
    if tables.limits.max_lost_deliveries > 1:
        tables.prefetches[tables.session.id] = command
    return OK


def serve_prefetches(tables: Tables) -> None:
    """Grant the jobs that the `PrefetchJobs` commands of this log entry have requested."""
    requests, tables.prefetches = tables.prefetches, {}
    for session_id, request in requests.items():
        session = tables.sessions.get(session_id)
        if session is None or (session.shares and session.shares.slots):
            # A worker does not enforce per-queue slot limits itself, so prefetched jobs could
            # exceed them.
            continue
        if 0 < session.slots <= session.busy:
            _top_up(tables, session, request)


def _top_up(tables: Tables, session: Session, request: PrefetchJobs) -> None:
    total = min(session.slots + request.count, tables.limits.max_session_leases)
    tasks = frozenset(request.tasks).difference(session.versions)
    shares = session.shares
    own = [tables.queues[name] for name in session.queues if name in tables.queues]
    while (count := min(total - session.busy, tables.tokens_left, tables.takes_left)) > 0:
        queues = [queue for queue in own if queue.has_next and not queue.paused]
        queues = queues if shares else queues[:1]  # With weights, any of the queues may be next.
        most = count if len(queues) == 1 else 1
        heads = {queue.name: _next_jobs(tables, queue, tasks, most) for queue in queues}
        if not heads or not all(heads.values()):
            return
        name = shares.choose([*heads]) if shares else queues[0].name
        _grant(tables, session, tables.queues[name], heads[name])


def _next_jobs(tables: Tables, queue: FairQueue, tasks: frozenset[str], most: int) -> list[Job]:
    """Return up to `most` of the next jobs of the queue, as far as they can be prefetched."""
    if tables.queues.is_limited_next(queue):
        return []
    jobs: dict[str, Job] = {}  # The storage API can put an id into a queue twice.
    for _, job_id in tables.queues.peek(queue, 1 if queue.open_limits.head else most):
        job = tables.jobs.get(job_id)
        if job is None or job_id in jobs or job_id in tables.steps or not can_prefetch(job, tasks):
            break
        jobs[job_id] = job
    return [*jobs.values()]


def can_prefetch(job: Job, tasks: frozenset[str]) -> bool:
    """Return whether the job may be granted before it has a slot."""
    spec = job.spec
    needs_slot = spec.start is not None or spec.unique_ms == UNTIL_START or job.lost
    return not needs_slot and spec.task in tasks and len(spec.args) <= ARGS_BYTES_MAX and is_takeable(job)


def _grant(tables: Tables, session: Session, queue: FairQueue, jobs: Sequence[Job]) -> None:
    tables.queues.remove_head(queue, tables.queues.peek(queue, len(jobs)))
    tables.takes_left -= len(jobs)
    grants = grant(tables, session, queue.name, jobs, LeaseKind.PREFETCHED)
    tables.outcome.notices += [new_tuple(Notice, (session.id, "job", each)) for each in grants]
    session.busy += len(jobs)
    if session.shares is not None:
        session.shares.count(queue.name, len(jobs))


@handles(FetchJobs)
def fetch_jobs(tables: Tables, command: FetchJobs) -> Reply:
    """Grant up to `limit` jobs that take no slot, trying the queues in order. Reply with the
    grants."""
    session = tables.session
    if session is None:
        return NEEDS_SESSION
    is_paused = session.name in tables.paused_workers
    most = 0 if is_paused else min(command.limit, tables.limits.max_session_leases - len(session.leases))
    granted: list[Decoded] = []
    tables.allow_takes(command.limit)
    for name in command.queues:
        queue = tables.queues.get(name)
        while queue is not None and len(granted) < most and not queue.paused:
            job = take_next(tables, queue)
            if job is None:
                break
            if job.id in tables.steps and not has_version(tables, session, job):
                defer(tables, job)
                continue
            granted += map(grant_to_wire, grant(tables, session, name, [job], LeaseKind.PULLED))
    return done(tuple(granted))
