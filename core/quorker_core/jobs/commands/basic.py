"""Declares the commands of sessions, workers and maintenance. Each feature declares its own.

Units: `*_ms` is a duration in milliseconds, `*_wt` an instant in milliseconds since the epoch.
"""

from typing import Annotated, Final, NamedTuple

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import (
    Duration,
    Flag,
    JobId,
    MaybeDuration,
    Name,
    QueueNames,
    Result,
    Slots,
    SomeQueueNames,
    Token,
)
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.new_job import NewJob, new_jobs_from_wire
from quorker_core.jobs.commands.wire_form import FromLevel

SESSION_TTL_MIN_MS: Final = 1000
SESSION_TTL_MAX_MS: Final = 24 * 3600 * 1000


@declare(64, urgency=Urgency.SESSION, makes_tokens=True)
class OpenSession(Command):
    """Open a session and return its id.

    The command is sent with session id 0 and a random sequence number, by which a retry finds the
    same session. A duplicate that arrives after the session has ended opens a session that nobody
    uses, so opening a session must not affect other sessions.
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

    @property
    def abilities(self) -> tuple[tuple[str, ...], tuple[tuple[str, int], ...]]:
        """Return the worker's task names, and the name and version of each durable task."""
        return self.tasks, self.durable


class SlotAllocation(NamedTuple):
    """Divides a worker's slots. Each field has one number for each queue, or is empty."""

    weights: tuple[int, ...] = ()
    slots_by_queue: tuple[int, ...] = ()


STRICT_ORDER: Final = SlotAllocation()
"""With this allocation, a free slot goes to the worker's first queue that has a job."""


# This command is sent together with completions, and must not delay them.
@declare(107, level=5, urgency=Urgency.REPORT)
class PrefetchJobs(Command):
    """Request jobs of these tasks until the session has `count` more jobs than slots.

    The jobs are granted at the end of this log entry, after all free slots have been filled. The
    request then expires. `workers/prefetch.py` says which jobs can be prefetched.
    """

    count: Slots
    tasks: Annotated[tuple[str, ...], bounds.task_names]


@declare(69, urgency=Urgency.CLEANUP, makes_tokens=True)
class FetchJobs(Command):
    """Take up to `limit` jobs now. Return a tuple of grants in the wire form of `grant_to_wire`.

    The grants reach a client in one message, so keep `limit` times the largest arguments below 16
    MiB.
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
    tokens.

    The command and its reply have each token as its difference from `base`, which saves bytes.
    """

    tokens: Annotated[tuple[int, ...], bounds.tokens]
    results: Annotated[tuple[bytes, ...], bounds.small_results]
    base: Annotated[int, bounds.TOKEN, FromLevel(7)] = 0

    @classmethod
    def shortened(cls, tokens: tuple[int, ...], results: tuple[bytes, ...], level: int) -> CompleteJobs:
        """Return the command for these tokens, with a `base` if this format level accepts one."""
        if level < 7:
            return cls(tokens, results)
        base = min(tokens)
        return cls(tuple([token - base for token in tokens]), results, base)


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


@declare(34)
class Maintain(Command):
    """Evict expired records, time out overdue jobs, reclaim fetched jobs that were not renewed for
    `invisibility_ms`, and drop empty queues.

    Return the numbers of evicted jobs, their queue entries, reclaimed leases, expired locks,
    expired collection keys and dropped queues.
    """

    invisibility_ms: Duration


@declare(79)
class ReleaseDue(Command):
    """Enqueue scheduled jobs that are due, delete jobs that missed their start deadline, and
    resolve continuations. Return the number of jobs that changed."""


@declare(80)
class ExpireRecords(Command):
    """Evict a chunk of the expired jobs, unique keys, collections and locks. Return how many."""


@declare(96, urgency=Urgency.SESSION)
class ReplaceSessions(Command):
    """End the older sessions that have this session's name, and return how many ended. Their
    process is gone and has lost its jobs.

    The command is sent in the new session. A delayed copy of the command is therefore refused once
    that session has ended, and cannot end a newer session.
    """


@declare(97)
class ClaimDigest(Command):
    """Publish a member's digest at `index`, so that all members compare it with their own. The
    leader does so regularly, and other members when their digest differs."""

    index: Token
    node: Token
    digest: Annotated[bytes, bounds.binary("digest", 16)]
