"""Grants jobs to sessions with free slots, in turn, at the end of every apply; and decides whether
a job may start.

A session takes from the first non-empty queue of its own, or as its `shares` say; a queue gives its
most urgent job, oldest first. A job skips workers without its task, and is put
aside while none has it. Sessions with a free slot are in `ready` of each of their queues, in
the order of their `turn`. After an apply no queue has both a job that may start and a ready
session, unless the entry has run out of tokens.
"""

from __future__ import annotations

from typing import Final

from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import JobGrant, StartRules
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.rules import plain_jobs
from quorker_core.jobs.rules.clocks import due_data
from quorker_core.jobs.rules.transitions import enter, forget_records, release_key, retake_key
from quorker_core.jobs.tables.lifecycle import (
    DELETED,
    NO_SERVER,
    PROCESSING,
    QUARANTINED,
    SCHEDULED,
    TAKEABLE,
)
from quorker_core.jobs.tables.records import Job, Lease, LeaseKind, Queue, Session, StateData
from quorker_core.jobs.tables.tables import Tables

_DISPATCHED: Final = LeaseKind.DISPATCHED  # looked up for every grant
OFFERED_AGAIN_MS: Final = 1_000
OFFERED_AGAIN_MS_MAX: Final = 30_000


def offer_slots(tables: Tables, session: Session) -> None:
    """The session has a free slot: it joins the end of the lines it is not in."""
    if session.busy >= session.slots or (session.turn and not (session.shares and session.shares.slots)):
        return
    _take_turn(tables, session)
    for name in session.queues:
        if tables.queues[name].length:
            tables.queues_to_dispatch[name] = None


def withdraw_slots(tables: Tables, session: Session) -> None:
    """The session takes nothing more."""
    if session.turn:
        session.turn = 0
        for name in session.queues:
            tables.queues[name].ready.pop(session.id, None)


def _take_turn(tables: Tables, session: Session) -> None:
    """To the end of all its lines."""
    session.turn = tables.order = tables.order + 1
    queues, shares = tables.queues, session.shares
    for name in session.queues:
        ready = (queues.get(name) or tables.queue(name)).ready
        has_capacity = shares is None or shares.has_capacity(name)
        if has_capacity and len(ready) == 1 and session.id in ready:
            continue  # alone in this line
        ready.pop(session.id, None)
        if has_capacity:
            ready[session.id] = None


def settle(tables: Tables) -> None:
    """Grant until no queues_to_dispatch queue has both a job and a ready session."""
    queues_to_dispatch, queues = tables.queues_to_dispatch, tables.queues
    while queues_to_dispatch:
        lines = [queues[name] for name in queues_to_dispatch if name in queues and _can_give(queues[name])]
        if not lines:
            break
        if not tables.tokens_left:
            return  # the next apply continues with these queues
        if len(lines) == 1:
            _drain(tables, lines[0])
        else:
            _give_once(tables, lines)
    queues_to_dispatch.clear()


def _can_give(queue: Queue) -> bool:
    return bool(queue.ready and not queue.paused and queue.has_next)


def _drain(tables: Tables, queue: Queue) -> None:
    """Only this queue has something for a ready session, so none of them prefers another."""
    sessions, ready = tables.sessions, queue.ready
    while (
        ready
        and queue.has_next
        and _give(tables, sessions[next(iter(ready))], queue, may_prefer_another=False)
    ):
        pass


def _give_once(tables: Tables, lines: list[Queue]) -> None:
    """One grant, to the session whose turn it is, from the non-empty queue that it prefers."""
    first_in_line = [tables.sessions[next(iter(queue.ready))] for queue in lines]
    session = min(first_in_line, key=lambda each: each.turn)
    _give(tables, session, _preferred(tables, session), may_prefer_another=True)


def _preferred(tables: Tables, session: Session) -> Queue:
    queues, shares = tables.queues, session.shares
    if shares is None:
        return next(queues[name] for name in session.queues if _can_give(queues[name]))
    ready = [name for name in session.queues if session.id in queues[name].ready and _can_give(queues[name])]
    return queues[shares.choose(ready)]


def _give(tables: Tables, session: Session, queue: Queue, *, may_prefer_another: bool) -> bool:
    """False if there is nothing to give."""
    is_alone = len(queue.ready) == 1 and session.shares is None and not may_prefer_another
    count = plain_jobs.grant_some(tables, session, queue, session.slots - session.busy if is_alone else 1)
    if not count:
        job = take_next(tables, queue)
        if job is None:
            return False
        if not session.may_have(job.spec.task):
            able = _one_with_task(tables, session, queue, job.spec.task)
            if able is None:
                put_aside(tables, job)
                return True
            session = able
        granted = grant(tables, session, queue.name, job, _DISPATCHED)
        tables.outcome.notices.append(new_tuple(Notice, (session.id, "job", granted)))
    session.busy = busy = session.busy + (count or 1)
    if session.shares is not None:
        session.shares.count(queue.name, 1)
    if busy < session.slots:
        _take_turn(tables, session)
    else:
        withdraw_slots(tables, session)
    return True


def _one_with_task(tables: Tables, session: Session, queue: Queue, task: str) -> Session | None:
    """Instead of this session, which lacks the task and keeps its turn: the next ready one that has
    it. If only busy ones may have it, this one gets the job, and its worker puts it off. None if no
    server of the queue can have it."""
    in_line = (tables.sessions[session_id] for session_id in queue.ready)
    able = next((each for each in in_line if task in each.task_set), None)
    if able is not None or not tables.limits.untaken_ms:
        return able or session
    takers = (each for each in tables.sessions.values() if each.asked and queue.name in each.queues)
    return session if any(each.may_have(task) for each in takers) else None


def put_aside(tables: Tables, job: Job) -> None:
    """No server has its task, as during a deployment: it is offered again after as long as it has
    waited, at most half a minute, and quarantined in the end."""
    tables.next_token()  # so that one entry does not put aside more than it could grant
    since_lt = next((value for name, value in _data_before(job) if name == "since_lt"), None)
    if type(since_lt) is int:  # it was only offered again meanwhile
        job = forget_records(tables, job, 2)
    else:
        since_lt = tables.lt
    waited_ms = tables.lt - since_lt
    tables.take_from_queues(job.id)
    if waited_ms >= tables.limits.untaken_ms:
        enter(tables, job, QUARANTINED, f"{NO_SERVER} for {waited_ms // 1000} s")
        return
    delay_ms = min(max(waited_ms, OFFERED_AGAIN_MS), OFFERED_AGAIN_MS_MAX)
    due_wt = tables.wt + delay_ms
    data = (*due_data(tables, due_wt, delay_ms), ("since_lt", since_lt))
    enter(tables, job, SCHEDULED, NO_SERVER, data, due_wt=due_wt)


def _data_before(job: Job) -> StateData:
    """Of the state that it had before its present one."""
    return job.history[-2].data if len(job.history) > 1 else ()


def take_next(tables: Tables, queue: Queue) -> Job | None:
    """Take the next job that may run out of the queue; invalid entries are dropped on the way."""
    jobs = tables.jobs
    while queue.has_next and tables.tokens_left:
        job = jobs.get(tables.pop_from_queue(queue))
        if job is None:
            continue
        _, spec, _, _, current, _, _, _, _, _, token, _, _, _, _, _ = job
        if token or current is None or current.name not in TAKEABLE:
            continue
        if spec.start is None or may_start(tables, queue, job, spec.start):
            return job
    return None


def grant(tables: Tables, session: Session, queue_name: str, job: Job, kind: LeaseKind) -> JobGrant:
    """Grant a job to a session: Processing, a new token, a lease."""
    token = tables.next_token()
    start_by_wt = tables.start_by.get(job.id, 0) if tables.start_by else 0
    job = enter(tables, job, PROCESSING, "", (("worker", session.name), ("token", token)), token=token)
    granted = _granted(job, token, queue_name)
    lt, timeout_ms = tables.lt, granted.timeout_ms
    deadline = lt + timeout_ms + tables.limits.timeout_grace_ms if timeout_ms else 0
    key = started_under(tables, job) if job.spec.start is not None else ""
    had_key = False
    if tables.unique_keys and job.spec.unique_ms == UNTIL_START:
        had_key = release_key(tables, job.id, job.spec)
    fields = (
        token, granted.job_id, queue_name, session.id, kind, lt, tables.wt, deadline, key, start_by_wt, had_key,
    )  # fmt: skip
    tables.add_lease(new_tuple(Lease, fields))
    return granted


def held_grants(tables: Tables, session: Session) -> list[JobGrant]:
    """The jobs dispatched to this session, oldest first: for a client that may have missed some."""
    leases = [tables.leases[token] for token in sorted(session.leases)]
    return [
        _granted(tables.jobs[lease.job_id], lease.token, lease.queue)
        for lease in leases
        if lease.kind is LeaseKind.DISPATCHED
    ]


def _granted(job: Job, token: int, queue_name: str) -> JobGrant:
    job_id, spec, _, created_wt, _, _, _, failures, deliveries, _, _, _, _, _, _, _ = job
    task, args, _, _, timeout_ms, _, _, _, _, _, parent_id, _, headers, _, _, batch_id, _ = spec
    fields = (
        job_id, token, queue_name, task, args, failures + 1, timeout_ms, created_wt, deliveries, headers, batch_id, parent_id,
    )  # fmt: skip
    granted: JobGrant = new_tuple(JobGrant, fields)
    return granted


def may_start(tables: Tables, queue: Queue, job: Job, rules: StartRules) -> bool:
    """For a job just taken out of its queue. If it may not start, it is deleted or waits again."""
    start_by_wt = tables.start_by.get(job.id, 0)
    if 0 < start_by_wt <= tables.wt:
        tables.next_token()  # so that one entry does not end more than it could grant
        expire(tables, job)
        return False
    if rules.key and not tables.limiters.admits(rules):  # its place was there before the job was
        tables.append_to_queue(queue.name, job.spec.priority, job.id)
        return False
    return True


def started_under(tables: Tables, job: Job) -> str:
    """The job starts: it uses its rate and can no longer be late. Returns its limit key or ""."""
    rules = job.spec.start
    if rules is None:
        return ""
    tables.set_start_by(job.id, 0)
    if rules.rate:
        tables.limiters.spend(rules, tables.lt)
    return rules.key


def take_back_start(tables: Tables, job: Job, lease: Lease) -> None:
    """Its worker postponed it: it can be late again, and has its unique key again if that is
    free."""
    tables.set_start_by(job.id, lease.start_by_wt)
    if lease.had_key:
        retake_key(tables, job.id, job.spec)


def expire(tables: Tables, job: Job) -> None:
    """Too late: deleted, whatever its state."""
    data = (("start_by_wt", tables.start_by[job.id]),)
    tables.take_from_queues(job.id)
    enter(tables, job, DELETED, "expired: not started in time", data)


def expire_late(tables: Tables, limit: int) -> int:
    """End up to `limit` jobs that have not started in time. Returns how many."""
    due = [job_id for start_by_wt, job_id in tables.late.page(0, limit) if start_by_wt <= tables.wt]
    for job_id in due:
        expire(tables, tables.jobs[job_id])
    return len(due)


def open_due(tables: Tables) -> None:
    """Open keys whose rate allows another start, a piece at a time."""
    tables.limiters.open_due(tables.lt, tables.limits.piece)
    tables.dispatch_opened()
