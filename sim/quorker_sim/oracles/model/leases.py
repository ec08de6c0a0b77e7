"""Models how a lease ends: it is reported, released, revoked, or lost with its session. When the
lease of a lock ends, the lock passes to its next waiter."""

from hashlib import blake2b

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import DURATION_MAX
from quorker_core.jobs.commands.catalogue import FailJob, RetryPolicy
from quorker_sim.oracles.model.dispatch import offer_slot
from quorker_sim.oracles.model.lifecycle import (
    add_to_queue,
    add_transition,
    enqueue,
    enter,
    remove_from_queues,
    schedule_in,
)
from quorker_sim.oracles.model.state import ENDED, Fetched, ModelJob, ModelLock, ModelSession, ModelState


def end_lease(state: ModelState, job_id: str) -> None:
    session = state.holder(job_id)
    assert session is not None
    session.held.remove(job_id)
    state.deadlines.pop(job_id, None)
    if job_id in session.dispatched:
        session.dispatched.remove(job_id)
        offer_slot(state, session)


def withdraw(state: ModelState, job: ModelJob) -> None:
    revoke(state, job)
    remove_from_queues(state, job.id)


def revoke(state: ModelState, job: ModelJob) -> None:
    """Take the job from the session that runs it."""
    session = state.holder(job.id)
    if session is not None:
        state.cancelled.append((session.id, job.id))
        end_lease(state, job.id)


def revive(state: ModelState, job: ModelJob) -> None:
    if job.state in ENDED:
        job.failures = job.lost = 0
    withdraw(state, job)
    job.start_by = 0


def lose(state: ModelState, job: ModelJob) -> None:
    end_lease(state, job.id)
    state.note("job lost with its worker")
    job.lost += 1
    if job.lost >= state.lost_max:
        remove_from_queues(state, job.id)
        enter(state, job, "Quarantined")
    else:
        enqueue(state, job, head=job.lost == 1, queue=job.taken_from)


def release(state: ModelState, job: ModelJob) -> None:
    end_lease(state, job.id)
    enqueue(state, job, head=True, queue=job.taken_from)


def end_session(state: ModelState, session: ModelSession, *, lost: bool) -> None:
    own = [(lock.granted, name) for name, lock in state.locks.items() if lock.session == session.id]
    bound = [name for _, name in sorted(own) if not state.locks[name].expires]
    session.had_leases = bool(session.held or bound)
    session.slots = 0
    if session.id in state.turns:
        state.turns.remove(session.id)
    for held in reversed(list(session.held)):
        # Quarantining an earlier job in this loop may already have revoked this lease.
        if held in session.held:
            _end_held(state, held, lost=lost)
    for lock in state.locks.values():
        lock.waiters = [waiter for waiter in lock.waiters if waiter[1] != session.id]
    for name in bound:
        pass_on(state, name)
    state.closed[session.id] = state.sessions.pop(session.id)


def _end_held(state: ModelState, held: str | int, *, lost: bool) -> None:
    if isinstance(held, str):
        (lose if lost else release)(state, state.jobs[held])
    elif lost:
        lose_fetched(state, held)
    else:
        requeue_fetched(state, c.RequeueFetched(held))


def report_refusal(state: ModelState, job_id: str, token: int) -> str | None:
    job = state.jobs.get(job_id)
    if job is None:
        return "not_found"
    if token and job.token == token:
        return None
    return "wrong_state" if token and job.reported == token else "lease_lost"


def complete(state: ModelState, job: ModelJob, token: int) -> None:
    end_lease(state, job.id)
    enter(state, job, "Succeeded")
    job.reported = token


def fail(state: ModelState, job: ModelJob, command: FailJob) -> str:
    end_lease(state, job.id)
    return spend_attempt(state, job, command.token, command.final, command.delay_ms)


def spend_attempt(
    state: ModelState, job: ModelJob, token: int, final: bool, requested_ms: int | None = None
) -> str:
    """Count a failed attempt, and return the job's new state. `requested_ms` overrides the retry
    delay."""
    job.failures += 1
    policy = job.spec.retry or RetryPolicy()
    is_over = final or job.failures > policy.attempts
    if is_over and policy.on_exceed == "fail":
        enter(state, job, "Failed")
        job.reported = token
        return job.state
    add_transition(state, job, "Failed")
    if is_over:
        enter(state, job, "Deleted")
    elif delay := retry_delay(policy, job) if requested_ms is None else requested_ms:
        schedule_in(state, job, delay)
    else:
        enqueue(state, job)
    return job.state


def postpone(state: ModelState, job: ModelJob, delay_ms: int) -> None:
    end_lease(state, job.id)
    schedule_in(state, job, delay_ms)
    job.start_by, had_key = job.gave_up
    if had_key:
        state.retake_key(job)


def retry_delay(policy: RetryPolicy, job: ModelJob) -> int:
    """Return the milliseconds until the next retry. The default is Hangfire's curve."""
    nth = job.failures
    drawn = int.from_bytes(blake2b(f"{job.id}:{nth}".encode(), digest_size=8).digest(), "big")
    if policy.delays_ms:
        delay = [*policy.delays_ms, *[policy.delays_ms[-1]] * nth][nth - 1]
    elif policy.base_ms:
        delay = min(policy.base_ms * 2 ** (nth - 1), policy.cap_ms or DURATION_MAX)
    else:
        return ((nth - 1) ** 4 + 15 + drawn % 30 * nth) * 1000
    return delay - drawn % (delay // 2 + 1) if policy.jitter else delay


def pop_fetched(state: ModelState, token: int) -> Fetched | None:
    lent = state.fetched.pop(token, None)
    if lent is not None and lent.session:
        state.sessions[lent.session].held.remove(token)
    return lent


def requeue_fetched(state: ModelState, op: c.RequeueFetched) -> bool | str:
    lent = pop_fetched(state, op.token)
    if lent is None:
        return False
    _return_fetched(state, lent)
    return "ended" if state.level >= 9 and state.state_of(lent.job_id) in (None, *ENDED) else True


def _return_fetched(state: ModelState, lent: Fetched) -> None:
    """Put a fetched job back at the head of its queue, unless it has ended."""
    job = state.jobs.get(lent.job_id)
    if job is not None and job.state not in ENDED:
        job.expires = 0
        add_to_queue(state, job, head=True, queue=lent.queue)


def lose_fetched(state: ModelState, token: int) -> None:
    """Count a lost delivery of a fetched job whose holder vanished or did not renew it."""
    lent = pop_fetched(state, token)
    job = None if lent is None else state.jobs.get(lent.job_id)
    if lent is None or job is None or job.state in ENDED:
        return
    job.lost += 1
    if job.lost < state.lost_max:
        _return_fetched(state, lent)
    else:
        withdraw(state, job)
        enter(state, job, "Quarantined")


# ---------------------------------------------------------------------- locks


def pass_on(state: ModelState, name: str) -> None:
    lock = state.locks.pop(name)
    if lock.waiters:
        ticket, session, ttl = lock.waiters[0]
        expires = state.lt + ttl if ttl else 0
        state.locks[name] = ModelLock(session, 0, ticket, expires, state.change(), lock.waiters[1:])
        state.lock_granted.append((session, name))


def expire_lock(state: ModelState, name: str) -> None:
    if name in state.locks and 0 < state.locks[name].expires <= state.lt:
        pass_on(state, name)


def expire_locks(state: ModelState) -> int:
    due = sorted((lock.expires, name) for name, lock in state.locks.items() if lock.expires)[
        : state.chunk_size
    ]
    gone = [name for expires, name in due if expires <= state.lt]
    for name in gone:
        pass_on(state, name)
    return len(gone)
