"""Declares the commands that create and cancel a batch."""

from typing import Annotated

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BatchId, Duration, Name, Token
from quorker_core.jobs.commands.declaration import Command, Urgency, declare
from quorker_core.jobs.commands.new_job import NewJob, new_job_from_wire


def _member(wire: object) -> NewJob:
    job = new_job_from_wire(wire)
    if job.batch_id:
        bounds.refuse("member of a batch", "must not name a batch: it belongs to the new one")
    return job


def _callback(wire: object) -> NewJob:
    job = new_job_from_wire(wire)
    if job.parent_id or job.batch_id or job.on == "deleted":
        bounds.refuse(
            "callback of a batch", "waits for success, failure or any end of this batch, and no other"
        )
    return job


@declare(89, makes_tokens=True)
class EnqueueBatch(Command):
    """Create a batch atomically, with its jobs (members) and the callbacks that wait for its end.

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
    """Delete the next chunk of a batch's unfinished jobs, in order of creation.

    Return how many were deleted, and the value of `after` for the next chunk, or None if there is
    no next chunk. For the first chunk, `after` is 0.
    """

    batch_id: BatchId
    after: Token = 0
