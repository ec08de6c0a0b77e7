"""The store's own commands, numbers 64 and up: sessions, jobs, batches, locks, queues, maintenance.

Units: `*_ms` is a duration in milliseconds, `*_wt` an instant in milliseconds since the epoch.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Final, NamedTuple, cast, get_args

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import (
    Args,
    Author,
    BatchId,
    Duration,
    Flag,
    JobId,
    Key,
    MaybeDuration,
    MaybeInstant,
    Name,
    QueueName,
    QueueNames,
    Reason,
    Result,
    Slots,
    SomeQueueNames,
    StateNames,
    Token,
)
from quorker_core.jobs.commands.declaration import COMMANDS, Command, Urgency, declare
from quorker_core.jobs.commands.new_job import NewJob, new_job_from_wire
from quorker_core.jobs.commands.storage_api import Precondition, StorageCall
from quorker_core.jobs.commands.wire_form import from_numbered

SESSION_TTL_MIN_MS: Final = 1000
SESSION_TTL_MAX_MS: Final = 24 * 3600 * 1000

_PRECONDITIONS: Final = {each.KIND: each for each in get_args(Precondition)}
_STORAGE_CALLS: Final = {op: each for op, each in COMMANDS.items() if issubclass(each, StorageCall)}


def _precondition(wire: Any) -> Precondition:
    return cast("Precondition", from_numbered("precondition", wire, _PRECONDITIONS))


def _storage_call(wire: Any) -> StorageCall:
    call: StorageCall = from_numbered("operation of a batch", wire, _STORAGE_CALLS)
    return call


def _member(wire: Any) -> NewJob:
    job = new_job_from_wire(wire)
    if job.batch_id:
        bounds.refuse("member of a batch", "must not name a batch: it belongs to the new one")
    return job


def _callback(wire: Any) -> NewJob:
    job = new_job_from_wire(wire)
    if job.parent_id or job.batch_id or job.on == "deleted":
        bounds.refuse(
            "callback of a batch", "waits for success, failure or any end of this batch, and no other"
        )
    return job


@declare(64, urgency=Urgency.SESSION, makes_tokens=True)
class OpenSession(Command):
    """Value: the session id. Sent in session 0 with a random sequence, so that a retry finds its
    session.

    A late copy, after that session has ended, opens one that is never used; so it must not affect
    others.
    """

    name: Name
    ttl_ms: Annotated[int, bounds.whole("ttl", SESSION_TTL_MIN_MS, SESSION_TTL_MAX_MS)]


@declare(65, urgency=Urgency.SESSION)
class CloseSession(Command):
    """End this session: its jobs return to the head of their queues, its locks go to the next
    waiters."""


@declare(66, urgency=Urgency.REPORT)
class KeepAlive(Command):
    """Renew this session."""


@declare(67)
class ExpireSessions(Command):
    """End those of the sessions that are past their time. Value: how many ended."""

    session_ids: Annotated[tuple[int, ...], bounds.many("sessions", bounds.TOKEN, 0, 1000)]


@declare(100, level=4, urgency=Urgency.SESSION)
class SuspendSessions(Command):
    """Grant these sessions no more jobs until they send a command: their connections are gone.
    Value: how many were granted jobs."""

    session_ids: Annotated[tuple[int, ...], bounds.many("sessions", bounds.TOKEN, 0, 1000)]


@declare(68, urgency=Urgency.CLEANUP)
class Subscribe(Command):
    """Declare what this session takes: up to `slots` jobs at a time from these queues, the first
    most urgent.

    `weights`: share the slots among the queues by weight instead. `slots_by_queue`: the most jobs
    at a time from each queue. `tasks`: names of the tasks that it can run; empty if unknown.
    """

    queues: QueueNames
    slots: Slots
    weights: Annotated[
        tuple[int, ...], bounds.many("weights", bounds.WEIGHT, 0, bounds.QUEUES_PER_COMMAND_MAX)
    ] = ()
    slots_by_queue: Annotated[
        tuple[int, ...], bounds.many("slots by queue", bounds.SLOTS, 0, bounds.QUEUES_PER_COMMAND_MAX)
    ] = ()
    tasks: Annotated[tuple[str, ...], bounds.task_names] = ()


class SlotAllocation(NamedTuple):
    """As `Subscribe` carries it: one number for each queue, or none at all."""

    weights: tuple[int, ...] = ()
    slots_by_queue: tuple[int, ...] = ()


STRICT_ORDER: Final = SlotAllocation()
"""The first queue that has something is served first."""


@declare(69, urgency=Urgency.CLEANUP, makes_tokens=True)
class FetchJobs(Command):
    """Take up to `limit` jobs now. Value: a tuple of grants in the wire form of `grant_to_wire`.

    They reach a client in one frame: keep `limit` times the largest arguments below 16 MiB.
    """

    queues: SomeQueueNames
    limit: Annotated[int, bounds.whole("limit", 1, bounds.FETCH_MAX)]


@declare(70, makes_tokens=True)
class EnqueueJobs(Command):
    """Enqueue jobs, all or none. Value: their ids, in order."""

    jobs: Annotated[
        tuple[NewJob, ...], bounds.many("jobs", new_job_from_wire, 1, bounds.JOBS_PER_COMMAND_MAX)
    ]


@declare(103, level=5, makes_tokens=True)
class EnqueueUnique(EnqueueJobs):
    """Enqueue jobs like `EnqueueJobs`. Value: their ids, and for each job whether its unique key
    was taken, so that the id is that of an existing job."""


@declare(71, urgency=Urgency.REPORT)
class CompleteJob(Command):
    job_id: JobId
    token: Token
    result: Result = b""


@declare(102, level=4, urgency=Urgency.REPORT)
class CompleteJobs(Command):
    """`CompleteJob` for each token, with the result in its place. Value: the tokens for which that
    was refused."""

    tokens: Annotated[tuple[int, ...], bounds.tokens]
    results: Annotated[tuple[bytes, ...], bounds.small_results]


@declare(72, urgency=Urgency.REPORT)
class FailJob(Command):
    """Report a failure; the job's policy decides what follows. Value: the name of the new state.

    `final`: the error must not be retried. `delay_ms`: when to retry, instead of what the policy
    says.
    """

    job_id: JobId
    token: Token
    error_type: Annotated[str, bounds.text("error type", 0, bounds.ERROR_TYPE_CHARS_MAX)]
    message: Annotated[str, bounds.text("error message", 0, bounds.MESSAGE_CHARS_MAX)]
    trace: Annotated[str, bounds.text("trace", 0, bounds.TRACE_CHARS_MAX)]
    final: Flag = False
    delay_ms: MaybeDuration = None


@declare(73, urgency=Urgency.REPORT)
class ReleaseJob(Command):
    """Return the job to the head of its queue, or after `delay_ms` to its tail; no attempt is
    spent."""

    job_id: JobId
    token: Token
    delay_ms: Duration = 0


@declare(74, urgency=Urgency.CLEANUP)
class DeleteJob(Command):
    """Value: did it change. `expected_states`: refuse in any other state; empty means any."""

    job_id: JobId
    expected_states: StateNames = ()


@declare(75)
class RequeueJob(Command):
    """Put the job at the tail of its queue with all attempts before it. Value: did it change."""

    job_id: JobId
    expected_states: StateNames = ()


@declare(76)
class RescheduleJob(Command):
    """Run it not before `at_wt`, or after `delay_ms` when that is None. Value: did it change."""

    job_id: JobId
    at_wt: MaybeInstant = None
    delay_ms: Duration = 0
    expected_states: StateNames = ()


@declare(101, level=4)
class EditJob(Command):
    """Give a job that waits other arguments. Everything else about it stays."""

    job_id: JobId
    args: Args


@declare(77, makes_tokens=True)
class AcquireLock(Command):
    """Take a lock, or wait for it. Value: ("granted", token) or ("waiting", ticket).

    `ttl_ms`: the longest time it is held; 0 binds it to the session. A waiter gets a "lock" notice
    (resource, token, ticket) when it is granted. A lock is never re-entrant.
    """

    resource: Key
    ttl_ms: Duration = 0
    wait: Flag = False


@declare(78, urgency=Urgency.REPORT)
class ReleaseLock(Command):
    """Release by token, or stop waiting by ticket; releases if the ticket was granted meanwhile."""

    resource: Key
    token: Token


@declare(79)
class ReleaseDue(Command):
    """Enqueue scheduled jobs that are due, delete late ones, resolve continuations. Value: how
    many."""


@declare(80)
class ExpireRecords(Command):
    """Evict expired jobs, unique keys, collections and locks, a piece at a time. Value: how
    many."""


@declare(81, makes_tokens=True)
class Transaction(Command):
    """Storage API calls, all or none. Value: the value of each.

    A failed precondition refuses the transaction with `precondition_failed` and its position (from
    0).
    """

    NAME: ClassVar[str] = "Batch"
    preconditions: Annotated[tuple[Precondition, ...], bounds.many("preconditions", _precondition, 0, 256)]
    ops: Annotated[tuple[StorageCall, ...], bounds.many("operations", _storage_call, 0, 1000)]


@declare(82, urgency=Urgency.CLEANUP)
class SetQueuePaused(Command):
    """While a queue is paused, nothing is taken from it; running jobs continue."""

    queue: QueueName
    paused: Flag
    reason: Reason = ""
    author: Author = ""


@declare(83, urgency=Urgency.CLEANUP)
class SetLimits(Command):
    """Replace the limits of the store, in the order of `limits.Limits`.

    None leaves one as it is, so that concurrent changes of different limits do not undo each other.
    """

    values: Annotated[tuple[int | None, ...], bounds.many("limits", bounds.maybe(bounds.TOKEN), 1, 64)]


@declare(89, makes_tokens=True)
class EnqueueBatch(Command):
    """Make a batch: members, and callbacks that wait for its end as their `on` says, all or none.

    Value: (batch id, ids of the members, ids of the callbacks). A batch without members has
    succeeded. `EnqueueJobs` can add members until it has ended. `retention_ms`: how long to keep it
    after its end; 0 means as long as jobs.
    """

    name: Name
    jobs: Annotated[
        tuple[NewJob, ...], bounds.many("members of a batch", _member, 0, bounds.JOBS_PER_COMMAND_MAX)
    ]
    callbacks: Annotated[
        tuple[NewJob, ...], bounds.many("callbacks of a batch", _callback, 0, bounds.CALLBACKS_MAX)
    ] = ()
    retention_ms: Duration = 0


@declare(90, urgency=Urgency.CLEANUP)
class CancelBatch(Command):
    """Delete the unfinished members, a piece at a time, in order of creation.

    Value: (how many were deleted, `after` of the next piece or None). `after` is 0 at first.
    """

    batch_id: BatchId
    after: Token = 0


@declare(96, urgency=Urgency.SESSION)
class ReplaceSessions(Command):
    """End the older sessions of this session's name: their process is gone and has lost its jobs.
    Value: how many ended.

    It belongs to the new session, so that a late copy ends with it and cannot end a newer session.
    """


@declare(97)
class ClaimDigest(Command):
    """The chain of this member at `index`, for all members to compare with their own. It changes
    nothing. The leader claims its own regularly, other members when theirs differs."""

    index: Token
    node: Token
    digest: Annotated[bytes, bounds.binary("digest", 16)]


@declare(99, urgency=Urgency.CLEANUP)
class SetServerPaused(Command):
    """While a server is paused, sessions of its name take no jobs; running ones continue. Value:
    did it change.

    The pause survives restarts of the process, until it is resumed.
    """

    name: Name
    paused: Annotated[bool, bounds.flag("paused")]
    reason: Reason = ""
    author: Author = ""
