"""Models the storage API calls, with which callers build their own lifecycle of jobs.

These calls follow no table of states. Their jobs, queues and locks are the same as those of the
store's own lifecycle, and either side may move them.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.packing import Decoded
from quorker_sim.oracles.model.dispatch import allow_takes, take_entry
from quorker_sim.oracles.model.eviction import drop
from quorker_sim.oracles.model.leases import expire_lock, pass_on, pop_fetched, requeue_fetched, revoke
from quorker_sim.oracles.model.lifecycle import (
    add_queue_entry,
    add_transition,
    ends_instead_of_starting,
    holds_its_key,
    retention,
    set_state,
)
from quorker_sim.oracles.model.limits import count_start
from quorker_sim.oracles.model.state import ENDED, Fetched, ModelJob, ModelLock, ModelState


def perform_call(state: ModelState, op: c.Command, actual: Decoded, session: int) -> object:
    """Apply a call and return its value. New ids and tokens come from the `actual` value."""
    state.call_value = actual
    state.caller = session
    return STORAGE_CALLS[type(op)](state, op)


def _create(state: ModelState, op: c.CreateJob) -> str:
    job_id = op.job_id or str(state.call_value)
    old = state.jobs.get(job_id)
    if old is not None and not op.job_id:
        return f"an id that no job has, unlike {job_id}"
    if old is not None:
        revoke(state, old)
        drop(state, job_id)
    job = ModelJob(job_id, c.NewJob(op.task, op.args, op.queue), "", state.change())
    job.expires = max(1, state.lt + op.expire_in_ms)
    job.parameters = dict(op.parameters)
    job.created_wt = state.wt
    job.is_of_api = state.level >= 9
    job.has_reusable_id = bool(op.job_id) and not re.fullmatch("[0-9a-f]{32}", op.job_id)
    state.jobs[job_id] = job
    state.touched[job_id] = state.foreign[job_id] = None
    return job_id


def _set_parameter(state: ModelState, op: c.SetJobParameter) -> bool:
    job = state.jobs.get(op.job_id)
    if job is not None:
        job.parameters[op.name] = op.value
        state.touched[op.job_id] = None
    return job is not None


def _set_state(state: ModelState, op: c.SetJobState) -> bool:
    state.foreign[op.job_id] = None
    job = state.jobs.get(op.job_id)
    if job is None:
        return False
    if op.state != "Processing":
        revoke(state, job)
        job.token = 0
    set_state(state, job, op.state)
    job.start_by = 0
    if op.state == "Awaiting" and state.state_of(job.parent) in ENDED:
        state.leave_unresolved(job.parent)
    return True


def _add_state(state: ModelState, op: c.AddJobState) -> bool:
    job = state.jobs.get(op.job_id)
    if job is not None:
        add_transition(state, job, op.state)
        job.has_extra_transition = True
        job.former_due = (0, 0)
    return job is not None


def _expire(state: ModelState, op: c.ExpireJob) -> bool:
    state.foreign[op.job_id] = None
    job = state.jobs.get(op.job_id)
    if op.expire_in_ms is not None:
        expires = max(1, state.lt + op.expire_in_ms)
        if job is not None and state.level >= 9 and not state.is_of_api(job):
            job.api_expires = expires
        return _set_expiry(state, op.job_id, expires)
    if job is None or job.state not in state.kept or holds_its_key(job):
        return _set_expiry(state, op.job_id, 0)
    return _set_expiry(state, op.job_id, state.lt + retention(state, job) or 1)


def _set_expiry(state: ModelState, job_id: str, expires: int) -> bool:
    job = state.jobs.get(job_id)
    if job is not None:
        job.expires = expires
    return job is not None


def _add_to_queue(state: ModelState, op: c.AddToQueue) -> None:
    job = state.jobs.get(op.job_id)
    add_queue_entry(state, op.queue, 0 if job is None else job.spec.priority, op.job_id)
    if job is not None:
        state.note_queue(job, op.queue)


def _fetch_next(state: ModelState, op: c.FetchNext) -> object:
    allow_takes(state)
    for name in [name for name in op.queues if name not in state.paused]:
        while (entry := take_entry(state, name)) is not None:
            job = state.jobs.get(entry[2])
            if job is not None and not ends_instead_of_starting(state, job):
                return job.id, name, _lend(state, job, name)
    return None


def _lend(state: ModelState, job: ModelJob, queue: str) -> int:
    token = int(state.call_value[2]) if state.call_value else 0
    if token in state.fetched:
        return 0
    state.foreign[job.id] = None
    options = state.own_options_of(job.id)
    state.fetched[token] = Fetched(job.id, queue, state.caller, state.lt, options.key, options.tenant)
    count_start(state, job)
    state.note_queue(job, queue)
    if state.caller:
        state.sessions[state.caller].held.append(token)
    return token


def _renew(state: ModelState, op: c.RenewFetched) -> bool:
    lent = state.fetched.pop(op.token, None)
    if lent is not None:
        lent.renewed = state.lt
        state.fetched[op.token] = lent
    return lent is not None


def _try_lock(state: ModelState, op: c.TryLock) -> int:
    expire_lock(state, op.resource)
    lock = state.locks.get(op.resource)
    if lock is None and state.has_all_locks:
        return 0
    if lock is None:
        expires = state.lt + max(1, op.lease_ms)
        lock = ModelLock(0, int(state.call_value or 0), 0, expires, state.change(), owner=op.owner)
        state.locks[op.resource] = lock
    elif lock.owner != op.owner:
        return 0
    lock.expires = max(lock.expires, state.lt + op.lease_ms)
    return lock.token or -1  # 0 would mean that the lock is taken


def _unlock(state: ModelState, op: c.Unlock) -> bool:
    lock = state.locks.get(op.resource)
    if lock is None or lock.owner != op.owner:
        return False
    pass_on(state, op.resource)
    return True


STORAGE_CALLS: Final[dict[type, Callable[[ModelState, Any], object]]] = {
    c.CreateJob: _create,
    c.SetJobParameter: _set_parameter,
    c.SetJobState: _set_state,
    c.AddJobState: _add_state,
    c.ExpireJob: _expire,
    c.PersistJob: lambda state, op: _set_expiry(state, op.job_id, 0),
    c.AddToQueue: _add_to_queue,
    c.FetchNext: _fetch_next,
    c.AckFetched: lambda state, op: pop_fetched(state, op.token) is not None,
    c.RequeueFetched: requeue_fetched,
    c.RenewFetched: _renew,
    c.TryLock: _try_lock,
    c.Unlock: _unlock,
}
