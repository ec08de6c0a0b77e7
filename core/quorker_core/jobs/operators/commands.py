"""Declares the commands with which operators change jobs, queues, workers and limits."""

from typing import Annotated

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import (
    Args,
    Author,
    Duration,
    Flag,
    JobId,
    MaybeInstant,
    Name,
    QueueName,
    Reason,
    StateNames,
)
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.wire_form import FromLevel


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
    """Return a deleted job to its former state, with its due time, attempts and start deadline.

    Return the new state, and the ids of up to 1,000 continuations that were deleted because this
    job was. The caller restores those next.
    """

    job_id: JobId


@declare(101, level=4)
class EditJob(Command):
    """Replace the arguments of a waiting job, without changing its state. From format level 5 on,
    the job may also be failed or quarantined."""

    job_id: JobId
    args: Args


@declare(82, urgency=Urgency.CLEANUP)
class SetQueuePaused(Command):
    """Pause or resume a queue, and return whether it changed. Running jobs continue."""

    queue: QueueName
    paused: Flag
    reason: Reason = ""
    author: Author = ""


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


@declare(83, urgency=Urgency.CLEANUP)
class SetLimits(Command):
    """Replace the limits of the store. `values` is in the order of the fields of `StoreLimits`.

    None leaves a limit unchanged, so that concurrent changes of different limits do not undo each
    other.
    """

    values: Annotated[tuple[int | None, ...], bounds.many("limits", bounds.maybe(bounds.TOKEN), 1, 64)]


@declare(106, level=5, urgency=Urgency.CLEANUP)
class AppendAudit(Command):
    """Add an entry to the audit trail, even if the store or the disk is full. A `routine` entry
    records the ordinary work of an app, and displaces only other routine entries."""

    text: Annotated[str, bounds.text("audit entry", 1, 8192)]
    routine: bounds.Flag = False
