"""Restores deleted jobs together with the continuations that were deleted because of them.

The store restores one job for each command, and replies with its continuations, so that no command
takes long.
"""

from __future__ import annotations

from collections.abc import Iterable

from quorker.client.gateway import Submit, SubmitEach
from quorker.client.operations import Operation
from quorker.errors import JobNotFound
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import RestoreJob


def restore_job(job_id: str) -> Operation[list[str]]:
    """Restore a deleted job and its continuations. Returns their ids, or [] if the job is not
    deleted. Raises `JobNotFound` or `Rejected`."""
    try:
        _, continuations = yield Submit(RestoreJob(job_id))
    except Rejected as refused:
        if refused.reason == "wrong_state":
            return []
        if refused.reason == "not_found":
            raise JobNotFound(refused.detail) from None
        raise
    return [job_id, *(yield from restore_jobs(continuations))]


def restore_jobs(job_ids: Iterable[str]) -> Operation[list[str]]:
    """Restore the jobs that can be restored, with their continuations, and return their ids.

    The store refuses a job while its parent is deleted, so refused jobs are tried again as long as
    a round restores any job.
    """
    pending, restored = set(job_ids), list[str]()
    while pending:
        ids = sorted(pending)
        replies = yield SubmitEach(tuple(map(RestoreJob, ids)))
        done = {job_id: reply for job_id, reply in zip(ids, replies, strict=True) if reply}
        if not done:
            break
        restored += done
        pending = pending.union(*(continuations for _, continuations in done.values())) - done.keys()
    return restored
