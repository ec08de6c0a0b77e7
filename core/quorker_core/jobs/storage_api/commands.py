"""Declares the calls of Hangfire's storage API, numbers 1 to 33, and the preconditions of a
transaction. The API's last call, `Maintain`, belongs to the kernel.

Units: `*_ms` is a duration in milliseconds of log time, counted from the moment of the call.
"""

from typing import Annotated, ClassVar, Final, TypeAlias, cast, get_args

from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import (
    Args,
    Duration,
    Flag,
    HashFields,
    Int64,
    JobId,
    Key,
    MaybeDuration,
    MaybeJobId,
    MaybeText,
    Name,
    Parameters,
    QueueName,
    QueueNames,
    Reason,
    SomeQueueNames,
    StateName,
    StateNames,
    TaskName,
    Text,
    Texts,
    Token,
)
from quorker_core.jobs.commands.declaration import COMMANDS, Command, Urgency, declare
from quorker_core.jobs.commands.wire_form import from_numbered

OPERATIONS_MAX: Final = 1000
PRECONDITIONS_MAX: Final = 256
NOT_REQUEUED: Final = "ended"
"""This value counts as true, because the holder of the fetched job has not lost its lease."""


class StorageCall(Command):
    """A storage call can be sent alone or as part of a `Transaction`."""

    __slots__ = ()


@declare(1, makes_tokens=True)
class CreateJob(StorageCall):
    """Store a job without a state. Return its id. An existing job of that id is replaced."""

    job_id: MaybeJobId  # if empty, the store generates an id
    task: TaskName
    args: Args
    queue: QueueName
    parameters: Parameters
    expire_in_ms: Duration


@declare(2)
class SetJobParameter(StorageCall):
    """Set or replace a parameter of a job. An unknown job is ignored."""

    job_id: JobId
    name: Name
    value: MaybeText


@declare(3)
class SetJobState(StorageCall):
    """Set a job's state and add it to its timeline. The keys of `data` ignore case."""

    job_id: JobId
    state: StateName
    reason: Reason
    data: Parameters


@declare(4)
class AddJobState(StorageCall):
    """Add a state to a job's timeline without making it current."""

    job_id: JobId
    state: StateName
    reason: Reason
    data: Parameters


@declare(5, urgency=Urgency.CLEANUP)
class ExpireJob(StorageCall):
    """Set when a job is evicted. None means the usual retention of its state, and no expiry for a
    job that has not ended."""

    job_id: JobId
    expire_in_ms: MaybeDuration


@declare(6)
class PersistJob(StorageCall):
    job_id: JobId


@declare(7)
class AddToQueue(StorageCall):
    """Append a job id to a queue, even if the job is unknown or already queued."""

    queue: QueueName
    job_id: JobId


@declare(8, urgency=Urgency.CLEANUP, makes_tokens=True)
class FetchNext(StorageCall):
    """Take the next job id of the first non-empty queue. Return (job id, queue, token), or None."""

    queues: SomeQueueNames


@declare(9, urgency=Urgency.CLEANUP)
class AckFetched(StorageCall):
    """Acknowledge a fetched job, and return whether its lease still existed."""

    token: Token


@declare(10, urgency=Urgency.CLEANUP)
class RequeueFetched(StorageCall):
    """Put a fetched job back at the head of its queue, unless it has ended. Return whether its
    lease still existed, or from level 9 on `NOT_REQUEUED` if the lease existed but the job has
    ended."""

    token: Token


@declare(11, urgency=Urgency.CLEANUP)
class RenewFetched(StorageCall):
    """Renew the lease of a fetched job, and return whether it still existed."""

    token: Token


@declare(12)
class IncrementCounter(StorageCall):
    key: Key
    delta: Int64
    expire_in_ms: MaybeDuration = None


@declare(13)
class AddToSet(StorageCall):
    key: Key
    value: Text
    score: Annotated[float, bounds.real("score")] = 0.0


@declare(14)
class AddRangeToSet(StorageCall):
    """Add values to a set with score 0. A value that is already in the set gets score 0 too."""

    key: Key
    values: Texts


@declare(15, urgency=Urgency.CLEANUP)
class RemoveFromSet(StorageCall):
    key: Key
    value: Text


@declare(16, urgency=Urgency.CLEANUP)
class RemoveSet(StorageCall):
    key: Key


@declare(17, urgency=Urgency.CLEANUP)
class ExpireSet(StorageCall):
    key: Key
    expire_in_ms: Duration


@declare(18)
class PersistSet(StorageCall):
    key: Key


@declare(19)
class InsertToList(StorageCall):
    """Insert a value at the front of a list."""

    key: Key
    value: Text


@declare(20, urgency=Urgency.CLEANUP)
class RemoveFromList(StorageCall):
    """Remove all occurrences of a value from a list."""

    key: Key
    value: Text


@declare(21, urgency=Urgency.CLEANUP)
class TrimList(StorageCall):
    """Keep only the items from `keep_from` to `keep_to`, counted from the newest."""

    key: Key
    keep_from: Int64
    keep_to: Int64


@declare(22, urgency=Urgency.CLEANUP)
class ExpireList(StorageCall):
    key: Key
    expire_in_ms: Duration


@declare(23)
class PersistList(StorageCall):
    key: Key


@declare(24)
class SetRangeInHash(StorageCall):
    key: Key
    fields: HashFields


@declare(25, urgency=Urgency.CLEANUP)
class RemoveHash(StorageCall):
    key: Key


@declare(26, urgency=Urgency.CLEANUP)
class ExpireHash(StorageCall):
    key: Key
    expire_in_ms: Duration


@declare(27)
class PersistHash(StorageCall):
    key: Key


@declare(28)
class AnnounceServer(StorageCall):
    """Register a worker, replacing an earlier registration."""

    server_id: Name
    worker_count: Annotated[int, bounds.whole("workers", 0, 2**31)]
    queues: QueueNames


@declare(29, urgency=Urgency.CLEANUP)
class RemoveServer(StorageCall):
    server_id: Name


@declare(30, urgency=Urgency.CLEANUP)
class Heartbeat(StorageCall):
    """Record a heartbeat, and return whether the worker is registered."""

    server_id: Name


@declare(31, urgency=Urgency.CLEANUP)
class RemoveTimedOutServers(StorageCall):
    """Remove the workers whose last heartbeat is older than `timeout_ms`, and return how many."""

    timeout_ms: Duration


@declare(32, makes_tokens=True)
class TryLock(StorageCall):
    """Take or renew the lock of a named owner. Return its token, or 0 when another holds it."""

    resource: Key
    owner: Name
    lease_ms: Duration


@declare(33, urgency=Urgency.CLEANUP)
class Unlock(StorageCall):
    """Release a lock, and return whether this owner held it."""

    resource: Key
    owner: Name


@record
class JobInState:
    """A precondition that the job exists and is in one of `states`, such as `("Enqueued",)`. The
    name "" means that the job has no state yet."""

    KIND: ClassVar[int] = 1
    job_id: JobId
    states: StateNames


@record
class JobMissing:
    """A precondition that no job has this id, for example because it has expired."""

    KIND: ClassVar[int] = 2
    job_id: JobId


@record
class LockHeld:
    """A precondition that the lock on `resource` is held under this token, which is the `token` of
    a `DistributedLock` or the value of `try_lock`. The commit does not release the lock."""

    KIND: ClassVar[int] = 3
    resource: Key
    token: Token


@record
class LeaseHeld:
    """A precondition that the fetched job with this `token` is still leased. The commit does not
    acknowledge the job."""

    KIND: ClassVar[int] = 4
    token: Token


@record
class HashFieldIs:
    """A precondition that a hash field has this value. None means that it is absent or null."""

    KIND: ClassVar[int] = 5
    key: Key
    field_name: Key
    value: MaybeText


@record
class SetHolds:
    """A precondition that the set contains the value, or, if `present` is false, that it does
    not."""

    KIND: ClassVar[int] = 6
    key: Key
    value: Text
    present: Flag = True


Precondition: TypeAlias = JobInState | JobMissing | LockHeld | LeaseHeld | HashFieldIs | SetHolds


_PRECONDITIONS: Final = {each.KIND: each for each in get_args(Precondition)}
_STORAGE_CALLS: Final = {op: each for op, each in COMMANDS.items() if issubclass(each, StorageCall)}


def _precondition(wire: object) -> Precondition:
    return cast("Precondition", from_numbered("precondition", wire, _PRECONDITIONS))


def _storage_call(wire: object) -> StorageCall:
    call: StorageCall = from_numbered("operation of a batch", wire, _STORAGE_CALLS)
    return call


@declare(81, makes_tokens=True)
class Transaction(Command):
    """Apply storage API calls atomically, and return the value of each.

    A failed precondition refuses the transaction with `precondition_failed` and its position (from
    0).
    """

    preconditions: Annotated[
        tuple[Precondition, ...], bounds.many("preconditions", _precondition, 0, PRECONDITIONS_MAX)
    ]
    ops: Annotated[tuple[StorageCall, ...], bounds.many("operations", _storage_call, 0, OPERATIONS_MAX)]
