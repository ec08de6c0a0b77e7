"""Declares the store's own commands for sessions, jobs, batches, locks, queues and maintenance.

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
from quorker_core.jobs.commands.new_job import NewJob, new_job_from_wire, new_jobs_from_wire
from quorker_core.jobs.commands.storage_api import Precondition, StorageCall
from quorker_core.jobs.commands.wire_form import FromLevel, from_numbered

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
    """Open a session and return its id.

    It is sent in session 0 with a random sequence number, by which a retry finds the same session.
    A copy that arrives after the session has ended opens an unused one, so opening a session must
    not affect other sessions.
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
    """End the listed sessions whose time to live has passed, and return how many ended."""

    session_ids: Annotated[tuple[int, ...], bounds.many("sessions", bounds.TOKEN, 0, 1000)]


@declare(100, level=4, urgency=Urgency.SESSION)
class SuspendSessions(Command):
    """Grant disconnected sessions no more jobs until they send a command. Return how many of them
    were taking jobs."""

    session_ids: Annotated[tuple[int, ...], bounds.many("sessions", bounds.TOKEN, 0, 1000)]


@declare(68, urgency=Urgency.CLEANUP)
class Subscribe(Command):
    """Request up to `slots` jobs at a time for this session. Earlier queues are served first.

    With `weights`, the slots are shared among the queues by weight instead. `slots_by_queue` limits
    how many jobs of each queue run at a time. `tasks` names the tasks that the worker can run, and
    is empty if they are unknown. `durable` has the name and version of each durable task.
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
    durable: Annotated[tuple[tuple[str, int], ...], bounds.VERSIONS, FromLevel(5)] = ()


class SlotAllocation(NamedTuple):
    """Divides a worker's slots. Each field has one number for each queue, or is empty."""

    weights: tuple[int, ...] = ()
    slots_by_queue: tuple[int, ...] = ()


STRICT_ORDER: Final = SlotAllocation()
"""With this allocation, a free slot goes to the worker's first queue that has a job."""


@declare(107, level=5, urgency=Urgency.REPORT)  # It travels with completions, and must not delay them.
class PrefetchJobs(Command):
    """Request jobs of these tasks until the session has `count` more jobs than slots.

    The jobs are granted at the end of this log entry, after all free slots have been filled. The
    request then expires. `rules/prefetch.py` says which jobs can be prefetched.
    """

    count: Slots
    tasks: Annotated[tuple[str, ...], bounds.task_names]


@declare(69, urgency=Urgency.CLEANUP, makes_tokens=True)
class FetchJobs(Command):
    """Take up to `limit` jobs now. Return a tuple of grants in the wire form of `grant_to_wire`.

    They reach a client in one frame: keep `limit` times the largest arguments below 16 MiB.
    """

    queues: SomeQueueNames
    limit: Annotated[int, bounds.whole("limit", 1, bounds.FETCH_MAX)]


@declare(70, makes_tokens=True)
class EnqueueJobs(Command):
    """Enqueue jobs, all or none. Return their ids, in order."""

    jobs: Annotated[tuple[NewJob, ...], new_jobs_from_wire]


@declare(103, level=5, makes_tokens=True)
class EnqueueUnique(EnqueueJobs):
    """Enqueue jobs like `EnqueueJobs`. Return their ids, and for each job whether its unique key
    was taken, so that the id is that of an existing job."""


@declare(112, level=5, makes_tokens=True)
class EnqueueFollowUps(EnqueueJobs):
    """Enqueue jobs that continue a running job, like `EnqueueJobs`. They may use the reserve of a
    full store, because the running job cannot end and free its capacity without them."""


@declare(71, urgency=Urgency.REPORT)
class CompleteJob(Command):
    job_id: JobId
    token: Token
    result: Result = b""


@declare(102, level=4, urgency=Urgency.REPORT)
class CompleteJobs(Command):
    """Complete the job of each token with the result at the same index. Return the refused
    tokens."""

    tokens: Annotated[tuple[int, ...], bounds.tokens]
    results: Annotated[tuple[bytes, ...], bounds.small_results]


@declare(72, urgency=Urgency.REPORT)
class FailJob(Command):
    """Report a failed attempt, and return the name of the state that the retry policy leads to.

    If `final` is true, the job is not retried. `delay_ms` replaces the policy's delay before the
    retry.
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
    """Delete a job, and return whether it changed. If `expected_states` is not empty, a job in any
    other state is refused."""

    job_id: JobId
    expected_states: StateNames = ()


@declare(108, level=5, urgency=Urgency.CLEANUP)
class DeleteJobs(Command):
    """Apply `DeleteJob` to each job, skipping those that it refuses. Return how many changed."""

    job_ids: Annotated[tuple[str, ...], bounds.many("jobs", bounds.JOB_ID, 1, bounds.JOBS_PER_COMMAND_MAX)]
    expected_states: StateNames = ()


@declare(75)
class RequeueJob(Command):
    """Put a job at the tail of its queue, and return whether it changed. An ended job gets all its
    attempts back. A durable job drops the step record at `from_step` and all later ones."""

    job_id: JobId
    expected_states: StateNames = ()
    from_step: Annotated[str, bounds.PLACE, FromLevel(5)] = ""


@declare(76)
class RescheduleJob(Command):
    """Schedule a job for `at_wt`, or for `delay_ms` from now if that is None. Return True."""

    job_id: JobId
    at_wt: MaybeInstant = None
    delay_ms: Duration = 0
    expected_states: StateNames = ()


@declare(105, level=5)
class RestoreJob(Command):
    """Return a deleted job to its former state, with its due time, attempts and latest start.

    Return the new state, and the ids of up to 1,000 continuations that were deleted because this
    job was. The caller restores those next.
    """

    job_id: JobId


@declare(101, level=4)
class EditJob(Command):
    """Replace the arguments of a waiting job, or from level 5 on of a failed or quarantined one.
    Its state does not change."""

    job_id: JobId
    args: Args


@declare(77, makes_tokens=True)
class AcquireLock(Command):
    """Take a lock, or wait for it. Return ("granted", token) or ("waiting", ticket).

    The lock is held for at most `ttl_ms`, or until the session ends if `ttl_ms` is 0. A waiter gets
    a "lock" notice (resource, token, ticket) when the lock is granted. A lock is never re-entrant.
    """

    resource: Key
    ttl_ms: Duration = 0
    wait: Flag = False


@declare(78, urgency=Urgency.REPORT)
class ReleaseLock(Command):
    """Release a lock by its token, or stop waiting by ticket. A ticket that was granted meanwhile
    releases the lock."""

    resource: Key
    token: Token


@declare(79)
class ReleaseDue(Command):
    """Enqueue scheduled jobs that are due, delete jobs that missed their start deadline, and
    resolve continuations. Return the number of jobs that changed."""


@declare(80)
class ExpireRecords(Command):
    """Evict a chunk of the expired jobs, unique keys, collections and locks. Return how many."""


@declare(81, makes_tokens=True)
class Transaction(Command):
    """Apply storage API calls atomically, and return the value of each.

    A failed precondition refuses the transaction with `precondition_failed` and its position (from
    0).
    """

    NAME: ClassVar[str] = "Batch"
    preconditions: Annotated[tuple[Precondition, ...], bounds.many("preconditions", _precondition, 0, 256)]
    ops: Annotated[tuple[StorageCall, ...], bounds.many("operations", _storage_call, 0, 1000)]


@declare(82, urgency=Urgency.CLEANUP)
class SetQueuePaused(Command):
    """Pause or resume a queue, and return whether it changed. Running jobs continue."""

    queue: QueueName
    paused: Flag
    reason: Reason = ""
    author: Author = ""


@declare(83, urgency=Urgency.CLEANUP)
class SetLimits(Command):
    """Replace the limits of the store. `values` is in the order of the fields of `limits.Limits`.

    None leaves a limit unchanged, so that concurrent changes of different limits do not undo each
    other.
    """

    values: Annotated[tuple[int | None, ...], bounds.many("limits", bounds.maybe(bounds.TOKEN), 1, 64)]


@declare(89, makes_tokens=True)
class EnqueueBatch(Command):
    """Create a batch atomically, with its members and the callbacks that wait for its end.

    Return (batch id, ids of the members, ids of the callbacks). A batch without members has
    succeeded. `EnqueueJobs` can add members until the batch has ended. An ended batch is kept for
    `retention_ms`, or as long as jobs are if that is 0.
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
    """Delete the next chunk of a batch's unfinished members, in order of creation.

    Return how many were deleted, and `after` for the next chunk or None. `after` starts at 0.
    """

    batch_id: BatchId
    after: Token = 0


@declare(96, urgency=Urgency.SESSION)
class ReplaceSessions(Command):
    """End the older sessions that have this session's name, and return how many ended. Their
    process is gone and has lost its jobs.

    The command is sent in the new session. A delayed copy is therefore refused once that session
    has ended, and cannot end a newer session.
    """


@declare(97)
class ClaimDigest(Command):
    """Publish a member's digest at `index`, so that all members compare it with their own. The
    leader does so regularly, and other members when their digest differs."""

    index: Token
    node: Token
    digest: Annotated[bytes, bounds.binary("digest", 16)]


@declare(99, urgency=Urgency.CLEANUP)
class SetServerPaused(Command):
    """Pause or resume the worker of this name, and return whether it changed. Its running jobs
    continue.

    The pause survives restarts of the process, until it is resumed.
    """

    name: Name
    paused: Annotated[bool, bounds.flag("paused")]
    reason: Reason = ""
    author: Author = ""


@declare(106, level=5, urgency=Urgency.CLEANUP)
class AppendAudit(Command):
    """Add an entry to the audit trail, even if the store or the disk is full. A `routine` entry
    records the ordinary work of an app, and displaces only other routine entries."""

    text: Annotated[str, bounds.text("audit entry", 1, 8192)]
    routine: bounds.Flag = False
