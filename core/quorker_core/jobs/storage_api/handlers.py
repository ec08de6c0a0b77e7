"""Applies the calls of Hangfire's storage API, alone or in a transaction.

Calls return primitive values and never refuse: for an unknown job they do nothing. So once a
transaction has passed its preconditions and the capacity check, no call in it can fail, and nothing
must be undone. Calls may set any state: `lifecycle.TRANSITIONS` does not apply to them.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final, TypeAlias, assert_never

from quorker_core.jobs.capacity import (
    CLUSTER_KEYS,
    DIGITS,
    LEAST_RETENTION,
    SETTINGS_KEY,
    check_capacity,
    check_reserve,
    evict,
    evict_for,
)
from quorker_core.jobs.commands.bounds import Pairs
from quorker_core.jobs.commands.catalogue import COMMANDS
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import Reply, done, rejected
from quorker_core.jobs.kernel.enqueue import check_queue_capacity
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import revoke
from quorker_core.jobs.kernel.transitions import add_record, create, expiry_of, with_state
from quorker_core.jobs.locks.handlers import try_lock, unlock
from quorker_core.jobs.records.jobs import Job, StateRecord
from quorker_core.jobs.records.lifecycle import AWAITING, ENDED, PROCESSING
from quorker_core.jobs.storage_api import commands as calls
from quorker_core.jobs.storage_api.commands import Transaction
from quorker_core.jobs.storage_api.fetching import (
    ack_fetched,
    fetch_next,
    note_queue,
    renew_fetched,
    requeue_fetched,
)
from quorker_core.jobs.storage_api.notes import ApiNote
from quorker_core.jobs.storage_api.table import ServerRow
from quorker_core.jobs.tables import Tables

CallHandler: TypeAlias = Callable[[Tables, Any], object]
"""Applies a call and returns its value."""

PARAMETERS_MAX: Final = 256
# Even in a full store, clients can write to a hash in which the cluster keeps its own data, such as
# its members, while that hash is below this size.
CLUSTER_HASH_BYTES_MAX: Final = 1 << 20

GROWING: Final = frozenset(
    {
        calls.SetJobParameter.OP,
        calls.AddToQueue.OP,
        calls.AddToSet.OP,
        calls.AddRangeToSet.OP,
        calls.InsertToList.OP,
        calls.SetRangeInHash.OP,
        calls.AnnounceServer.OP,
    }
)
"""These calls add data. They may use the store's reserve of memory, but not exceed it."""


@handles(Transaction)
def transaction(tables: Tables, command: Transaction) -> Reply:
    """Apply all calls and return their values, or refuse them all."""
    for position, precondition in enumerate(command.preconditions):
        if not holds(tables, precondition):
            return rejected("precondition_failed", f"{position}: {precondition}"[:1000])
    named = _named(tables, *command.preconditions, *command.ops)
    refusal = _reserve_capacity(tables, command.ops, named)
    if refusal is not None:
        return refusal
    return done(tuple([HANDLERS[call.OP](tables, call) for call in command.ops]))


def _reserve_capacity(tables: Tables, ops: Sequence[calls.StorageCall], named: set[str]) -> Reply | None:
    """Evict records until the calls fit into the store, or return a refusal if they cannot fit."""
    created = sum(type(op) is calls.CreateJob for op in ops)
    if created and (refusal := check_capacity(tables, created, named)):
        return refusal
    is_growing = any(op.OP in GROWING for op in ops)
    if is_growing and (refusal := check_reserve(tables, named)):
        return refusal
    queues = dict.fromkeys(op.queue for op in ops if type(op) is calls.AddToQueue)
    refusal = check_queue_capacity(tables, queues) if queues else None
    if refusal is None and (created or is_growing):
        evict_for(tables, created, named)
    return refusal


def _named(tables: Tables, *parts: calls.StorageCall | calls.Precondition) -> set[str]:
    """Return the job ids and result keys that these calls and preconditions name. Those jobs and
    results must not be evicted."""
    fields = ("job_id", "key") if tables.at_level.evicts_results else ("job_id",)
    return {getattr(part, field, "") for part in parts for field in fields}


def holds(tables: Tables, precondition: calls.Precondition) -> bool:
    match precondition:
        case calls.JobInState(job_id, states):
            job = tables.jobs.get(job_id)
            return job is not None and job.state in states
        case calls.JobMissing(job_id):
            return job_id not in tables.jobs
        case calls.LockHeld(resource, token):
            lock = tables.locks.get(resource)
            return lock is not None and lock.token == token and not 0 < lock.expires_lt <= tables.lt
        case calls.LeaseHeld(token):
            return token in tables.leases
        case calls.HashFieldIs(key, name, value):
            return tables.collections.hashes.field(key, name) == value
        case calls.SetHolds(key, value, present):
            return tables.collections.sets.contains(key, value) == present
        case _:
            assert_never(precondition)


# --- jobs and queues ---


def create_job(tables: Tables, call: calls.CreateJob) -> str:
    """Create a job without a state, and return its id. It expires unless the caller persists it."""
    job_id = call.job_id or tables.new_job_id()
    old = tables.jobs.get(job_id)
    if old is not None:
        revoke(tables, old, "replaced")
        evict(tables, tables.jobs[job_id])
    (job,) = create(tables, [job_id], [NewJob(call.task, call.args, call.queue)], is_named=bool(call.job_id))
    parameters = tuple(dict(call.parameters).items())
    size = job.size + sum(_parameter_bytes(tables, name, value) for name, value in parameters)
    expires_lt = max(1, tables.lt + call.expire_in_ms)
    tables.jobs.change(job, replace(job, parameters=parameters, size=size, expires_lt=expires_lt))
    if tables.at_level.follows_api_jobs:
        tables.api_notes[job_id] = ApiNote(is_own=True)
    return job_id


def _parameter_bytes(tables: Tables, name: str, value: str | None) -> int:
    return tables.jobs.weights.parameter + len(name) + len(value or "")


def set_job_parameter(tables: Tables, call: calls.SetJobParameter) -> bool:
    """Set a parameter. Return False if the job is missing or has too many parameters."""
    job = tables.jobs.get(call.job_id)
    if job is None:
        return False
    parameters = dict(job.parameters)
    size = job.size
    if call.name in parameters:
        size -= _parameter_bytes(tables, call.name, parameters[call.name])
    elif len(parameters) >= PARAMETERS_MAX:
        return False
    parameters[call.name] = call.value
    size += _parameter_bytes(tables, call.name, call.value)
    tables.jobs.change(job, replace(job, parameters=tuple(parameters.items()), size=size))
    return True


def set_job_state(tables: Tables, call: calls.SetJobState) -> bool:
    """Set a job's state, and return whether the job exists. A job that leaves Processing loses its
    lease."""
    job = tables.jobs.get(call.job_id)
    if job is None:
        return False
    if call.state != PROCESSING:
        revoke(tables, job, f"now {call.state}")
        job = tables.jobs[job.id]
    _set_state(tables, job, _record_of(tables, call))
    return True


def _set_state(tables: Tables, job: Job, record: StateRecord) -> None:
    """Set any state for a storage API call. Expiry and statistics are left to the caller.

    The job's lease has been revoked unless the new state is Processing.
    """
    states, size = with_state(tables, job, record)
    new = replace(
        job,
        current=record,
        states=states,
        order=tables.next_order(),
        token=job.token if record.name == PROCESSING else 0,
        due_wt=0,
        size=size,
    )
    tables.jobs.change(job, new)
    tables.start_by.put(job.id, 0)
    if record.name in ENDED:
        tables.outcome.finished.append(job.id)
    tables.on_state_change(job, new, job.state, record.name)
    parent_id = new.spec.parent_id
    if record.name == AWAITING and parent_id and tables.state_of_parent(parent_id) in ENDED:
        tables.unresolved[parent_id] = None  # the job waits for an ended parent, so resolve it again


def add_job_state(tables: Tables, call: calls.AddJobState) -> bool:
    """Add a state to a job's timeline, and return whether the job exists."""
    job = tables.jobs.get(call.job_id)
    if job is None:
        return False
    add_record(tables, job, _record_of(tables, call))
    return True


def _record_of(tables: Tables, call: calls.SetJobState | calls.AddJobState) -> StateRecord:
    data = _last_wins(call.data)
    return StateRecord(call.state, call.reason, tables.wt, data, tables.applied_index)


def _last_wins(data: Pairs) -> Pairs:
    """Return the pairs without duplicate keys, ignoring case. The last value of a key is kept."""
    return tuple({name.lower(): (name, value) for name, value in data}.values())


def expire_job(tables: Tables, call: calls.ExpireJob) -> bool:
    """Set a job's expiry, and return whether the job exists."""
    job = tables.jobs.get(call.job_id)
    if call.expire_in_ms is None:
        return job is not None and _set_expiry(tables, job.id, expiry_of(tables, job.spec, job.state))
    exists = _set_expiry(tables, call.job_id, max(1, tables.lt + call.expire_in_ms))
    if exists and tables.at_level.keeps_failures:
        tables.api_notes.note_expiry(tables.jobs[call.job_id], tables.limits.history_max)
    return exists


def _set_expiry(tables: Tables, job_id: str, expires_lt: int) -> bool:
    job = tables.jobs.get(job_id)
    if job is None:
        return False
    tables.jobs.change(job, replace(job, expires_lt=expires_lt))
    return True


def add_to_queue(tables: Tables, call: calls.AddToQueue) -> None:
    job = tables.jobs.get(call.job_id)
    tables.append_to_queue(call.queue, job.spec.priority if job else 0, call.job_id)
    if job is not None:
        note_queue(tables, job, call.queue)


# --- sets, lists, hashes, counters and servers ---


def _increment(tables: Tables, call: calls.IncrementCounter) -> int:
    """Add to a counter and return its new value, which saturates at 64 bits."""
    expires_lt = None if call.expire_in_ms is None else tables.lt + call.expire_in_ms
    return tables.collections.counters.add(call.key, call.delta, expires_lt)


def _announce(tables: Tables, call: calls.AnnounceServer) -> None:
    lt = tables.lt
    wt = tables.wt
    tables.collections.servers.announce(ServerRow(call.server_id, call.worker_count, call.queues, wt, lt, wt))


HANDLERS: Final[dict[int, CallHandler]] = {
    calls.CreateJob.OP: create_job,
    calls.SetJobParameter.OP: set_job_parameter,
    calls.SetJobState.OP: set_job_state,
    calls.AddJobState.OP: add_job_state,
    calls.ExpireJob.OP: expire_job,
    calls.PersistJob.OP: lambda t, call: _set_expiry(t, call.job_id, 0),
    calls.AddToQueue.OP: add_to_queue,
    calls.FetchNext.OP: fetch_next,
    calls.AckFetched.OP: ack_fetched,
    calls.RequeueFetched.OP: requeue_fetched,
    calls.RenewFetched.OP: renew_fetched,
    calls.TryLock.OP: try_lock,
    calls.Unlock.OP: unlock,
    calls.IncrementCounter.OP: _increment,
    calls.AddToSet.OP: lambda t, call: t.collections.sets.add(call.key, call.value, call.score),
    calls.AddRangeToSet.OP: lambda t, call: t.collections.sets.add_range(call.key, call.values),
    calls.RemoveFromSet.OP: lambda t, call: t.collections.sets.remove(call.key, call.value),
    calls.RemoveSet.OP: lambda t, call: t.collections.sets.drop(call.key),
    calls.ExpireSet.OP: lambda t, call: t.collections.sets.expire(call.key, t.lt + call.expire_in_ms),
    calls.PersistSet.OP: lambda t, call: t.collections.sets.persist(call.key),
    calls.InsertToList.OP: lambda t, call: t.collections.lists.prepend(call.key, call.value),
    calls.RemoveFromList.OP: lambda t, call: t.collections.lists.remove(call.key, call.value),
    calls.TrimList.OP: lambda t, call: t.collections.lists.trim(call.key, call.keep_from, call.keep_to),
    calls.ExpireList.OP: lambda t, call: t.collections.lists.expire(call.key, t.lt + call.expire_in_ms),
    calls.PersistList.OP: lambda t, call: t.collections.lists.persist(call.key),
    calls.SetRangeInHash.OP: lambda t, call: t.collections.hashes.merge(call.key, dict(call.fields)),
    calls.RemoveHash.OP: lambda t, call: t.collections.hashes.drop(call.key),
    calls.ExpireHash.OP: lambda t, call: t.collections.hashes.expire(call.key, t.lt + call.expire_in_ms),
    calls.PersistHash.OP: lambda t, call: t.collections.hashes.persist(call.key),
    calls.AnnounceServer.OP: _announce,
    calls.RemoveServer.OP: lambda t, call: t.collections.servers.remove(call.server_id),
    calls.Heartbeat.OP: lambda t, call: t.collections.servers.heartbeat(call.server_id, t.lt, t.wt),
    calls.RemoveTimedOutServers.OP: lambda t, call: t.collections.servers.remove_timed_out(
        t.lt - call.timeout_ms
    ),
}
"""Maps the wire number of each call to its function."""


@handles(*(COMMANDS[op] for op in HANDLERS))
def call_alone(tables: Tables, call: calls.StorageCall) -> Reply:
    refusal = _reserve_capacity(tables, (call,), _named(tables, call))
    return refusal or done(HANDLERS[call.OP](tables, call))


@handles(calls.SetRangeInHash, from_level=5)
def set_range_in_hash(tables: Tables, call: calls.SetRangeInHash) -> Reply:
    """Write to a hash. Even a store that has used up its memory reserve accepts a new minimum
    retention, because lowering it frees memory. From format level 6 on, such a store also accepts
    writes to the cluster's own hashes, because they must match Raft's membership changes, which a
    full store does not prevent."""
    refusal = _reserve_capacity(tables, (call,), _named(tables, call))
    if refusal and not (_sets_only_least_retention(call) or _sets_cluster_rows(tables, call)):
        return refusal
    return done(HANDLERS[call.OP](tables, call))


def _sets_cluster_rows(tables: Tables, call: calls.SetRangeInHash) -> bool:
    hashes = tables.collections.hashes
    if not tables.at_level.accepts_member_rows or call.key not in CLUSTER_KEYS:
        return False
    is_small = hashes.entries(call.key) is None or hashes.bytes_of(call.key) < CLUSTER_HASH_BYTES_MAX
    return tables.session is None or is_small


def _sets_only_least_retention(call: calls.SetRangeInHash) -> bool:
    return call.key == SETTINGS_KEY and all(
        name == LEAST_RETENTION and DIGITS.fullmatch(value or "") for name, value in call.fields
    )
