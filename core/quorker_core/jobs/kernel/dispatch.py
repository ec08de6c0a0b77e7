"""Grants waiting jobs to sessions with free slots, at the end of every log entry.

A session with a free slot is *ready*. It is listed in `Queue.ready` of each of its queues, and
moves to the end of these lists whenever it gets a job, so sessions take turns. A session takes from
the first of its queues that has a job, or as its `shares` say. A queue gives its most urgent job,
oldest first.

Any change that may allow a grant adds the queue to `to_dispatch`. One entry takes a bounded number
of jobs from the queues, because every member applies it on the thread that also sends heartbeats.
If that bound is reached, the queues stay in `to_dispatch`, and the leader proposes another entry to
continue the work.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorker_core import self_checks
from quorker_core.frozen import constructor_of, new_tuple
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.kernel.queue_table import NO_ENTRY, Queue
from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.kernel.transitions import enter_all
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import PROCESSING, TAKEABLE
from quorker_core.jobs.records.ordered import Line
from quorker_core.jobs.records.sessions import BUSY_KINDS, Lease, LeaseKind, Session

_DISPATCHED: Final = LeaseKind.DISPATCHED  # cached, because looking up an enum member is slow
_PREFETCHED: Final = LeaseKind.PREFETCHED
_new_lease: Final = constructor_of(Lease)
TOKENS_PER_EMPTY_POP: Final = 64


def offer_slots(kernel: Kernel, session: Session) -> None:
    """Mark a session as ready in its queues, if it has a free slot."""
    if session.busy >= session.slots or (session.turn and not (session.shares and session.shares.slots)):
        return
    _take_turn(kernel, session)
    for name in session.queues:
        if kernel.queues[name].length:
            kernel.queues.to_dispatch[name] = None


def withdraw_slots(kernel: Kernel, session: Session) -> None:
    """Remove a session from the ready sessions of its queues."""
    if session.turn:
        session.turn = 0
        for name in session.queues:
            kernel.queues[name].ready.pop(session.id, None)


def _take_turn(kernel: Kernel, session: Session) -> None:
    """Move a session behind all other ready sessions of its queues."""
    session.turn = kernel.order = kernel.order + 1
    queues = kernel.queues
    shares = session.shares
    for name in session.queues:
        ready = (queues.get(name) or queues.ensure(name)).ready
        has_capacity = shares is None or shares.has_capacity(name)
        if has_capacity and len(ready) == 1 and session.id in ready:
            continue  # no other session is waiting for this queue
        ready.pop(session.id, None)
        if has_capacity:
            ready[session.id] = None


def settle(kernel: Kernel) -> None:
    """Grant jobs until no queue in `to_dispatch` has both a job and a ready session, or until this
    log entry has reached its limit of grants."""
    queues = kernel.queues
    marked = dict[str, None]()
    line = Line(partial(_first_turn, kernel))
    while True:
        if queues.to_dispatch:  # A grant can add more queues to `to_dispatch`.
            marked |= queues.to_dispatch
            line.add(queues.to_dispatch)
            queues.to_dispatch = {}
        if (name := line.first()) is None:
            return
        if not kernel.takes_left or not kernel.tokens_left:
            queues.to_dispatch = marked
            return
        line.drop_first()
        queue = queues[name]
        has_rivals = line.first() is not None
        if has_rivals:
            session = _first_ready(kernel, queue)
            _give(kernel, session, _preferred(kernel, session), has_rivals=True)
        else:
            _drain(kernel, queue)
        line.add([name])


def _first_turn(kernel: Kernel, name: str) -> int:
    """Return the `turn` of the first session that waits for a job from this queue, or 0 if the
    queue can grant no job. The lowest `turn` is served first."""
    queue = kernel.queues.get(name)
    if queue is None or not queue.ready or queue.paused or not queue.has_next:
        return 0
    return kernel.sessions[next(iter(queue.ready))].turn


def _first_ready(kernel: Kernel, queue: Queue) -> Session:
    return kernel.sessions[next(iter(queue.ready))]


def _drain(kernel: Kernel, queue: Queue) -> None:
    """Grant jobs from the only queue that has both jobs and ready sessions."""
    while queue.ready and _give(kernel, _first_ready(kernel, queue), queue, has_rivals=False):
        pass


def _preferred(kernel: Kernel, session: Session) -> Queue:
    """Return the queue from which a session takes its next job."""
    able: list[str] = []
    for name in session.queues:
        queue = kernel.queues[name]
        if session.id in queue.ready and not queue.paused and queue.has_next:
            if session.shares is None:
                return queue
            able.append(name)
    assert session.shares is not None
    return kernel.queues[session.shares.choose(able)]


def _give(kernel: Kernel, session: Session, queue: Queue, *, has_rivals: bool) -> bool:
    """Grant the next job of a queue, or several jobs if no other queue or session is waiting to be
    served. Return False if there is no job."""
    job = take_next(kernel, queue)
    if job is None:
        return False
    if chosen := kernel.route(job, queue, session):
        is_alone = len(queue.ready) == 1 and chosen.shares is None and not has_rivals
        followers = _take_followers(kernel, chosen, queue, job) if is_alone else []
        hand_over(kernel, chosen, queue.name, [job, *followers])
    return True


def hand_over(kernel: Kernel, session: Session, queue_name: str, jobs: Sequence[Job]) -> list[JobGrant]:
    """Grant a session jobs that were taken from their queue, notify the session, and count its
    slots as busy."""
    grants = grant(kernel, session, queue_name, jobs, _DISPATCHED)
    kernel.outcome.notices += [new_tuple(Notice, (session.id, "job", each)) for each in grants]
    session.busy = busy = session.busy + len(jobs)
    if session.shares is not None:
        session.shares.count(queue_name, 1)
    if busy < session.slots:
        _take_turn(kernel, session)
    else:
        withdraw_slots(kernel, session)
    return grants


def _take_followers(kernel: Kernel, session: Session, queue: Queue, first: Job) -> list[Job]:
    """Take the jobs that this session would get right after `first`, to grant them together. Stop
    at a job with start options, because starting it can change which job is next."""
    most = min(session.slots - session.busy - 1, kernel.tokens_left - 1, kernel.takes_left)
    if most <= 0 or not queue.length or queue.limited or first.spec.start or first.lost:
        return []
    if not session.may_have(first.spec.task):
        return []
    head = kernel.queues.peek(queue, most)
    taken = {first.id: first}
    for _, job_id in head:
        job = None if job_id in taken else kernel.jobs.get(job_id)
        if job is None or job.spec.start or not is_takeable(job) or not session.may_have(job.spec.task):
            break
        if job.lost or job.id in kernel.watched:  # It may be routed to another session.
            break
        taken[job_id] = job
    del taken[first.id]
    kernel.queues.remove_head(queue, head[: len(taken)])
    kernel.takes_left -= len(taken)
    return [*taken.values()]


def is_takeable(job: Job) -> bool:
    """Return whether the job may be granted: its state allows it, and no session has it."""
    return not job.token and job.current is not None and job.current.name in TAKEABLE


def take_next(kernel: Kernel, queue: Queue) -> Job | None:
    """Take the next job that may run out of a queue. Invalid entries are dropped on the way."""
    while queue.has_next and kernel.takes_left and kernel.tokens_left:
        job = _pop_job(kernel, queue)
        if job and is_takeable(job) and (job.spec.start is None or kernel.may_start(job, queue)):
            return job
    return None


def _pop_job(kernel: Kernel, queue: Queue) -> Job | None:
    """Remove the next entry of a queue, and return its job if there is one."""
    job_id = kernel.queues.pop_next(queue)
    if job_id == NO_ENTRY:
        # No queue entry was removed, because a feature had to apply a changed rule to the queue
        # first. Use up some of the limited number of tokens that this log entry may issue, so that
        # this cannot happen too often in one log entry.
        kernel.next_tokens(min(TOKENS_PER_EMPTY_POP, kernel.tokens_left))
        return None
    kernel.takes_left -= 1
    return kernel.jobs.get(job_id)


def grant(
    kernel: Kernel, session: Session, queue_name: str, jobs: Sequence[Job], kind: LeaseKind
) -> list[JobGrant]:
    """Grant jobs to a session: each becomes Processing, with a new token and a lease."""
    assert not self_checks.ON or all(map(is_takeable, jobs)), "only a waiting job is granted"
    assert not self_checks.ON or len(jobs) <= kernel.tokens_left, "the tokens of an entry suffice"
    tokens = kernel.next_tokens(len(jobs))
    worker = ("worker", session.name)
    starts = [
        _start(kernel, session, queue_name, job, token, kind) for job, token in zip(jobs, tokens, strict=True)
    ]
    starting, leases = zip(*starts, strict=True)
    # Each grant advances the counter `order` by two: once for the job's change of state, and once
    # for the session's new position among the ready sessions.
    orders = kernel.next_orders(len(jobs), 2)
    data = [(worker, ("token", token)) for token in tokens]
    running = enter_all(kernel, starting, PROCESSING, "", data, orders, tokens=tokens)
    kernel.leases.add(leases)
    return _describe(kernel, running, leases)


def _start(
    kernel: Kernel, session: Session, queue_name: str, job: Job, token: int, kind: LeaseKind
) -> tuple[Job, Lease]:
    """Return a job that is about to be granted, and its lease."""
    spec = job.spec
    lease = _new_lease(
        token=token,
        job_id=job.id,
        queue=queue_name,
        session=session.id,
        kind=kind,
        since_lt=kernel.lt,
        since_wt=kernel.wt,
        deadline_lt=kernel.lt + spec.timeout_ms + kernel.limits.timeout_grace_ms if spec.timeout_ms else 0,
    )
    return kernel.on_start(job, lease) if spec.start or spec.unique_ms or session.versions else (job, lease)


def held_grants(kernel: Kernel, session: Session) -> list[JobGrant]:
    """Return the grants of the jobs dispatched to this session, oldest first, so that they can be
    resent to a client that may have missed some."""
    leases = [kernel.leases[token] for token in sorted(session.leases)]
    busy = [lease for lease in leases if lease.kind in BUSY_KINDS]
    return _describe(kernel, [kernel.jobs[lease.job_id] for lease in busy], busy)


def _describe(kernel: Kernel, jobs: Sequence[Job], leases: Sequence[Lease]) -> list[JobGrant]:
    return [
        job.as_grant(
            lease.queue,
            kernel.grant_headers(job) if job.spec.start or job.id in kernel.watched else (),
            is_prefetched=lease.kind is _PREFETCHED,
        )
        for job, lease in zip(jobs, leases, strict=True)
    ]
