"""Models the changes that operators make to existing jobs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_sim.model.leases import revive, withdraw
from quorker_sim.model.lifecycle import enqueue, enter, schedule_in
from quorker_sim.model.state import ENDED, WAITING, ModelBatch, ModelJob, ModelState


def cancel_batch(
    state: ModelState, batch: ModelBatch, after: int, cursor: int | None
) -> tuple[int, int | None]:
    """Delete the next chunk of members. Return their number, and the store's cursor if more may
    follow."""
    first = batch.cuts[after] + 1 if after else 0
    there = [position for position, job in enumerate(batch.members) if state.jobs.get(job.id) is job]
    chunk = [position for position in there if position >= first][: state.chunk_size]
    going_on = [job for position in chunk if (job := batch.members[position]).state not in ENDED]
    for job in going_on:
        withdraw(state, job)
        enter(state, job, "Deleted")
    if len(chunk) < state.chunk_size:
        return len(going_on), None
    batch.cuts[cursor or 0] = chunk[-1]
    return len(going_on), cursor or 0


def _moved(
    state: ModelState, command: Any, is_done: Callable[[ModelJob], bool], move: Callable[[ModelJob], None]
) -> Reply:
    job = state.jobs.get(command.job_id)
    if job is None:
        return (1, "not_found", "")
    if command.expected_states and job.state not in command.expected_states:
        return (1, "wrong_state", "")
    if is_done(job):
        return (0, False)
    move(job)
    return (0, True)


def _delete(state: ModelState, command: c.DeleteJob) -> Reply:
    def delete(job: ModelJob) -> None:
        withdraw(state, job)
        enter(state, job, "Deleted")

    return _moved(state, command, lambda job: job.state == "Deleted", delete)


def _requeue(state: ModelState, command: c.RequeueJob) -> Reply:
    def requeue(job: ModelJob) -> None:
        revive(state, job)
        enqueue(state, job)

    is_there = state.is_queued(command.job_id)
    return _moved(state, command, lambda job: is_there and job.state == "Enqueued", requeue)


def _reschedule(state: ModelState, command: c.RescheduleJob) -> Reply:
    def reschedule(job: ModelJob) -> None:
        revive(state, job)
        if command.at_wt is None:
            schedule_in(state, job, command.delay_ms)
        else:
            enter(state, job, "Scheduled", due=max(1, command.at_wt))

    return _moved(state, command, lambda _: False, reschedule)


def _edit(state: ModelState, command: c.EditJob) -> Reply:
    """Replace the arguments of a job, and change nothing else."""
    job = state.jobs.get(command.job_id)
    if job is None:
        return (1, "not_found", "")
    if job.state not in WAITING or any(lent.job_id == job.id for lent in state.fetched.values()):
        return (1, "wrong_state", "")
    job.spec = job.spec._replace(args=command.args)
    return (0, None)


JOB_CHANGES: Final[dict[type[Any], Callable[[ModelState, Any], Reply]]] = {
    c.DeleteJob: _delete,
    c.RequeueJob: _requeue,
    c.RescheduleJob: _reschedule,
    c.EditJob: _edit,
}
