"""Grants jobs to sessions with free slots, in turn, at the end of every apply; and decides whether
a job may start.

A session takes from the first non-empty queue of its own, or as its `shares` say; a queue gives its
most urgent job, oldest first, or as the turns of its tenants say.

A job skips workers without its task, and is put aside while none has it. Sessions with a free slot
are in `ready` of each of their queues, in the order of their `turn`. After an apply no queue has
both a job that may start and a ready session, unless the entry has run out of tokens.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import TENANT_HEADER, JobGrant, StartRules
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.queue_table import RULE_UPDATED
from quorker_core.jobs.kernel.transitions import enter, enter_all, forget_records, release_key, retake_key
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.lifecycle import (
    DELETED,
    NO_WORKER,
    PROCESSING,
    QUARANTINED,
    SCHEDULED,
    TAKEABLE,
)
from quorker_core.jobs.records.queues import Queue
from quorker_core.jobs.records.sessions import BUSY_KINDS, Lease, LeaseKind, Session
from quorker_core.jobs.steps.lifecycle import begin_run, has_version, steps_grant
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.workers.routing import is_suspect, postpone_suspect, session_for_suspect

_DISPATCHED: Final = LeaseKind.DISPATCHED  # looked up for every grant
_PREFETCHED: Final = LeaseKind.PREFETCHED
OFFERED_AGAIN_MS: Final = 1_000
OFFERED_AGAIN_MS_MAX: Final = 30_000
TOKENS_PER_RULE_UPDATE: Final = 64


def offer_slots(tables: Tables, session: Session) -> None:
    """Mark a session as ready in its queues, if it has a free slot."""
    if session.busy >= session.slots or (session.turn and not (session.shares and session.shares.slots)):
        return
    _take_turn(tables, session)
    for name in session.queues:
        if tables.queues[name].length:
            tables.queues.to_dispatch[name] = None


def withdraw_slots(tables: Tables, session: Session) -> None:
    """Remove a session from the ready sessions of its queues."""
    if session.turn:
        session.turn = 0
        for name in session.queues:
            tables.queues[name].ready.pop(session.id, None)


def _take_turn(tables: Tables, session: Session) -> None:
    """Move a session behind all other ready sessions of its queues."""
    session.turn = tables.order = tables.order + 1
    queues, shares = tables.queues, session.shares
    for name in session.queues:
        ready = queues.ensure(name).ready
        has_capacity = shares is None or shares.has_capacity(name)
        if has_capacity and len(ready) == 1 and session.id in ready:
            continue  # alone in this line
        ready.pop(session.id, None)
        if has_capacity:
            ready[session.id] = None


def settle(tables: Tables) -> None:
    """Grant jobs until no queue in `to_dispatch` has both a job and a ready session, or until the
    log entry runs out of tokens."""
    marked, queues = tables.queues.to_dispatch, tables.queues
    tables.running_a_suspect = set()
    while marked:
        able = [queues[name] for name in marked if name in queues and _can_give(queues[name])]
        if not able:
            break
        if not tables.tokens_left:
            return  # the next apply continues with these queues
        if len(able) == 1:
            _drain(tables, able[0])
        else:
            _give_once(tables, able)
    marked.clear()


def _can_give(queue: Queue) -> bool:
    return bool(queue.ready and not queue.paused and queue.has_next)


def _drain(tables: Tables, queue: Queue) -> None:
    """Grant jobs from the only queue that has both jobs and ready sessions."""
    sessions, ready = tables.sessions, queue.ready
    while (
        ready
        and queue.has_next
        and _give(tables, sessions[next(iter(ready))], queue, may_prefer_another=False)
    ):
        pass


def _give_once(tables: Tables, able: list[Queue]) -> None:
    """Grant one job to the session whose turn it is, from the queue that the session prefers."""
    first_in_line = [tables.sessions[next(iter(queue.ready))] for queue in able]
    session = min(first_in_line, key=lambda each: each.turn)
    _give(tables, session, _preferred(tables, session), may_prefer_another=True)


def _preferred(tables: Tables, session: Session) -> Queue:
    queues, shares = tables.queues, session.shares
    if shares is None:
        return next(queues[name] for name in session.queues if _can_give(queues[name]))
    ready = [name for name in session.queues if session.id in queues[name].ready and _can_give(queues[name])]
    return queues[shares.choose(ready)]


def _give(tables: Tables, session: Session, queue: Queue, *, may_prefer_another: bool) -> bool:
    """Grant the next job of a queue, or several if nothing competes. Return False if there is no
    job."""
    job = take_next(tables, queue)
    if job is None:
        return False
    jobs = [job]
    is_too_old = job.id in tables.steps and not has_version(tables, session, job)
    if is_too_old or not session.may_have(job.spec.task):
        able = (
            _one_with_version(tables, queue, job)
            if tables.steps.is_durable(job.id)
            else _one_with_task(tables, session, queue, job.spec.task)
        )
        if able is None:
            defer(tables, job)
            return True
        session = able
    elif len(queue.ready) == 1 and session.shares is None and not may_prefer_another:
        jobs += _take_followers(tables, session, queue, job)
    if job.lost and is_suspect(tables, job):
        apart = session_for_suspect(tables, session, queue, job)
        if apart is None:
            postpone_suspect(tables, job)
            return True
        session = apart
    hand_over(tables, session, queue.name, jobs)
    return True


def hand_over(tables: Tables, session: Session, queue_name: str, jobs: Sequence[Job]) -> list[JobGrant]:
    """Grant jobs that have left their queue to a session, notify it, and count its slots."""
    grants = grant(tables, session, queue_name, jobs, _DISPATCHED)
    tables.outcome.notices += [new_tuple(Notice, (session.id, "job", each)) for each in grants]
    session.busy = busy = session.busy + len(jobs)
    if session.shares is not None:
        session.shares.count(queue_name, 1)
    if busy < session.slots:
        _take_turn(tables, session)
    else:
        withdraw_slots(tables, session)
    return grants


def _take_followers(tables: Tables, session: Session, queue: Queue, first: Job) -> list[Job]:
    """Take the jobs that this session would get right after `first`, to grant them together. Start
    rules end the run, because each start can change which job is next."""
    most = min(session.slots - session.busy, tables.tokens_left) - 1
    if most <= 0 or not queue.length or queue.limited or first.spec.start or first.lost:
        return []
    head, taken = tables.queues.peek(queue, most), {first.id: first}
    for _, job_id in head:
        job = None if job_id in taken else tables.jobs.get(job_id)
        if job is None or job.spec.start or not is_takeable(job) or not session.may_have(job.spec.task):
            break
        if job.lost or job.id in tables.steps:  # It may be a suspect, or need a newer worker.
            break
        taken[job_id] = job
    del taken[first.id]
    tables.queues.remove_head(queue, head[: len(taken)])
    return [*taken.values()]


def is_takeable(job: Job) -> bool:
    """Return whether the job may be granted: its state allows it, and no session has it."""
    return not job.token and job.current is not None and job.current.name in TAKEABLE


def _one_with_task(tables: Tables, session: Session, queue: Queue, task: str) -> Session | None:
    """Choose who gets a job whose task this session lacks, or return None if no worker of the queue
    has the task.

    The next ready session with the task is preferred. If only busy ones may have it, this session
    gets the job, and its worker postpones it.
    """
    in_line = (tables.sessions[session_id] for session_id in queue.ready)
    able = next((each for each in in_line if task in each.task_set), None)
    if able is not None or not tables.limits.untaken_ms:
        return able or session
    takers = (each for each in tables.sessions.values() if each.asked and queue.name in each.queues)
    return session if any(each.may_have(task) for each in takers) else None


def _one_with_version(tables: Tables, queue: Queue, job: Job) -> Session | None:
    in_line = (tables.sessions[session_id] for session_id in queue.ready)
    return next((each for each in in_line if has_version(tables, each, job)), None)


def defer(tables: Tables, job: Job) -> None:
    """Postpone a job whose task no worker has, as during a deployment. The delay doubles up to half
    a minute, and after `untaken_ms` the job is quarantined."""
    tables.next_token()  # so that one entry does not defer more than it could grant
    since_lt = next((value for name, value in _data_before(job) if name == "since_lt"), None)
    if type(since_lt) is int:  # it was only offered again meanwhile
        job = forget_records(tables, job, 2)
    else:
        since_lt = tables.lt
    waited_ms = tables.lt - since_lt
    tables.queues.remove_job(job)
    if waited_ms >= tables.limits.untaken_ms:
        enter(tables, job, QUARANTINED, f"{NO_WORKER} for {waited_ms // 1000} s")
        return
    delay_ms = min(max(waited_ms, OFFERED_AGAIN_MS), OFFERED_AGAIN_MS_MAX)
    due_wt = tables.wt + delay_ms
    data = (*due_data(tables, due_wt, delay_ms), ("since_lt", since_lt))
    enter(tables, job, SCHEDULED, NO_WORKER, data, due_wt=due_wt)


def _data_before(job: Job) -> StateData:
    """Return the data of the job's previous state."""
    return job.history[-2].data if len(job.history) > 1 else ()


def take_next(tables: Tables, queue: Queue) -> Job | None:
    """Take the next job that may run out of the queue; invalid entries are dropped on the way."""
    jobs = tables.jobs
    while queue.has_next and tables.tokens_left:
        job_id = tables.queues.pop_next(queue)
        if job_id == RULE_UPDATED:  # Spending tokens bounds the updates that one entry makes.
            tables.next_tokens(min(TOKENS_PER_RULE_UPDATE, tables.tokens_left))
        job = jobs.get(job_id)
        if job is None or not is_takeable(job):
            continue
        if job.spec.start is None or may_start(tables, queue, job, job.spec.start):
            return job
    return None


def grant(
    tables: Tables, session: Session, queue_name: str, jobs: Sequence[Job], kind: LeaseKind
) -> list[JobGrant]:
    """Grant jobs to a session: each becomes Processing, with a new token and a lease."""
    if session.versions:
        jobs = [begin_run(tables, session, job) for job in jobs]
    tokens, worker = tables.next_tokens(len(jobs)), ("worker", session.name)
    leases = [
        _start(tables, session, queue_name, job, token, kind) for job, token in zip(jobs, tokens, strict=True)
    ]
    orders = tables.next_orders(len(jobs), 2)  # between two grants, the session takes a turn
    data = [(worker, ("token", token)) for token in tokens]
    running = enter_all(tables, jobs, PROCESSING, "", data, orders, tokens=tokens)
    tables.leases.add(leases)
    return [_granted(tables, job, job.token, queue_name, kind) for job in running]


def _start(tables: Tables, session: Session, queue_name: str, job: Job, token: int, kind: LeaseKind) -> Lease:
    """Apply what a start does to the job's rate, deadline and unique key, and return its lease."""
    spec, lt = job.spec, tables.lt
    deadline_lt = lt + spec.timeout_ms + tables.limits.timeout_grace_ms if spec.timeout_ms else 0
    start_by_wt = tables.start_by.get(job.id, 0) if spec.start else 0
    limit_key = started_under(tables, job) if spec.start else ""
    had_key = spec.unique_ms == UNTIL_START and release_key(tables, job.id, spec)
    lease: Lease = new_tuple(Lease, (
        token, job.id, queue_name, session.id, kind, lt, tables.wt, deadline_lt, limit_key, start_by_wt,
        had_key, spec.start.tenant if spec.start else "", 0,
    ))  # fmt: skip
    return lease


def held_grants(tables: Tables, session: Session) -> list[JobGrant]:
    """Return the jobs dispatched to this session, oldest first: for a client that may have missed
    some."""
    leases = [tables.leases[token] for token in sorted(session.leases)]
    return [
        _granted(tables, tables.jobs[lease.job_id], lease.token, lease.queue, lease.kind)
        for lease in leases
        if lease.kind in BUSY_KINDS
    ]


def _granted(tables: Tables, job: Job, token: int, queue_name: str, kind: LeaseKind) -> JobGrant:
    spec = job.spec
    headers = spec.headers
    if spec.start and spec.start.tenant:
        headers += ((TENANT_HEADER, spec.start.tenant),)
    if job.id in tables.steps and tables.steps.has_started(job.id):
        headers += (steps_grant(tables, job).header,)
    granted: JobGrant = new_tuple(JobGrant, (
        job.id, token, queue_name, spec.task, spec.args, job.failures + 1, spec.timeout_ms,
        job.created_wt, job.deliveries, headers, spec.batch_id, spec.parent_id, kind is _PREFETCHED,
    ))  # fmt: skip
    return granted


def may_start(tables: Tables, queue: Queue, job: Job, rules: StartRules) -> bool:
    """Return whether a job that was just taken from its queue may start. If not, delete it or queue
    it again."""
    start_by_wt = tables.start_by.get(job.id, 0)
    if 0 < start_by_wt <= tables.wt:
        tables.next_token()  # so that one entry does not end more than it could grant
        expire(tables, job)
        return False
    if not tables.queues.admits(job, rules):  # its place was there before the job was
        tables.append_to_queue(queue.name, job.spec.priority, job.id)
        return False
    return True


def started_under(tables: Tables, job: Job) -> str:
    """Count a start against the job's rate and clear its start deadline. Return its limit key, if
    any."""
    rules = job.spec.start
    if rules is None:
        return ""
    tables.start_by.put(job.id, 0)
    if rules.key and tables.run_rules:
        rules = tables.run_rules.effective("limit", rules.key).applied_to(rules)
    if rules.rate and not job.is_woken:
        tables.queues.limiters.spend(rules, tables.lt)
    return rules.key


def undo_start(tables: Tables, job: Job, lease: Lease) -> None:
    """Restore the start deadline of a job that its worker postponed, and its unique key if that is
    free. A durable job may have run steps, so it must not expire."""
    if tables.steps.has_started(job.id):
        return
    tables.start_by.put(job.id, lease.start_by_wt)
    if lease.had_key:
        retake_key(tables, job.id, job.spec)


def expire(tables: Tables, job: Job) -> None:
    """Delete a job that has not started in time."""
    data = (("start_by_wt", tables.start_by[job.id]),)
    tables.queues.remove_job(job)
    enter(tables, job, DELETED, "expired: not started in time", data)


def expire_late(tables: Tables, limit: int) -> int:
    """End up to `limit` jobs that have not started in time. Returns how many."""
    due = tables.start_by.timers.due(tables.wt, limit)
    for job_id in due:
        expire(tables, tables.jobs[job_id])
    return len(due)


def open_due(tables: Tables) -> None:
    """Unblock a bounded number of the limit keys whose rate allows another start."""
    tables.queues.limiters.open_due(tables.lt, tables.limits.piece)
    tables.queues.dispatch_opened()
