"""Models the changes that operators make to existing jobs."""

from collections.abc import Callable
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import Reply
from quorker_sim.oracles.model.eviction import evict_surplus
from quorker_sim.oracles.model.leases import revive, withdraw
from quorker_sim.oracles.model.lifecycle import decide, enqueue, enter, schedule_in
from quorker_sim.oracles.model.state import ENDED, RELEASES, WAITING, ModelBatch, ModelJob, ModelState

FAILURES: Final = ("Failed", "Quarantined")


def cancel_batch(
    state: ModelState, batch: ModelBatch, after: int, cursor: int | None
) -> tuple[int, int | None]:
    """Delete the unfinished jobs in the next chunk of a batch. Return how many were deleted, and
    the store's cursor if more jobs may follow."""
    first = batch.cuts[after] + 1 if after else 0
    there = [position for position, job in enumerate(batch.members) if state.jobs.get(job.id) is job]
    chunk = [position for position in there if position >= first][: state.chunk_size]
    going_on = [job for position in chunk if (job := batch.members[position]).state not in ENDED]
    if state.level >= 10 and not after and len(chunk) == state.chunk_size:
        batch.cancel_began = state.change()
        for job in batch.members:
            job.is_being_cancelled = True
    count = len(going_on)
    if after and batch.cancel_began:
        gone = (job for position in chunk if (job := batch.members[position]).outcome == "Deleted")
        count += sum(job.entered > batch.cancel_began for job in gone)
    for job in going_on:
        _delete_job(state, job)
    if len(chunk) < state.chunk_size:
        return count, None
    batch.cuts[cursor or 0] = chunk[-1]
    return count, cursor or 0


def _moved(
    state: ModelState,
    command: c.DeleteJob | c.RequeueJob | c.RescheduleJob,
    is_done: Callable[[ModelJob], bool],
    move: Callable[[ModelJob], None],
) -> Reply:
    job = state.jobs.get(command.job_id)
    if job is None:
        return (1, "not_found", "")
    if command.expected_states and job.state not in command.expected_states:
        return (1, "wrong_state", "")
    if is_done(job):
        return (0, False)
    if not isinstance(command, c.DeleteJob) and _has_no_queue(state, job):
        return (1, "unknown_queue", "")
    move(job)
    return (0, True)


def _has_no_queue(state: ModelState, job: ModelJob) -> bool:
    return state.is_of_api(job) and not job.last_queue and job.spec.queue == "default"


def _delete(state: ModelState, command: c.DeleteJob) -> Reply:
    return _moved(state, command, lambda job: job.state == "Deleted", lambda job: _delete_job(state, job))


def _delete_many(state: ModelState, command: c.DeleteJobs) -> Reply:
    replies = [_delete(state, c.DeleteJob(job_id, command.expected_states)) for job_id in command.job_ids]
    return (0, replies.count((0, True)))


def _delete_job(state: ModelState, job: ModelJob) -> None:
    start_by = job.start_by if state.level >= 5 else 0
    withdraw(state, job)
    enter(state, job, "Deleted")
    job.former_start_by = start_by


def _restore(state: ModelState, command: c.RestoreJob) -> Reply:
    job = state.jobs.get(command.job_id)
    if job is None or job.state != "Deleted":
        return (1, "wrong_state" if job else "not_found", "")
    *_, former, last = ["", *(name for name, _ in job.transitions)]
    start_by = job.former_start_by or (state.start_options_of(job.id).by_wt if former == "Awaiting" else 0)
    if last != "Deleted" or 0 < start_by <= state.wt:
        return (1, "not_restorable", "")
    if refusal := _restore_refusal(state, job, former):
        return (1, refusal, "")
    state.too_late.discard(job.id)
    withdraw(state, job)
    job.start_by = start_by
    _return_to(state, job, former)
    children = [each.id for each in state.jobs.values() if each.deleted_with_parent and each.parent == job.id]
    return (0, (job.state, tuple(sorted(children)[:1000])))


def _restore_refusal(state: ModelState, job: ModelJob, former: str) -> str:
    if former in FAILURES:
        return ""
    if former not in (*WAITING, "Processing") or (former == "Scheduled" and not job.former_due[0]):
        return "not_restorable"
    parent = state.outcome_of(job.parent)
    if former == "Awaiting" and parent in {None, "Succeeded", "Deleted"} - {*RELEASES[job.spec.on]}:
        return "parent_deleted" if parent == "Deleted" else "not_restorable"
    if _needs_key(job) and state.key_holders(job.spec):
        return "key_held"
    return "unknown_queue" if _has_no_queue(state, job) else ""


def _needs_key(job: ModelJob) -> bool:
    window = job.spec.unique_ms
    return bool(job.spec.unique_key) and (window == 0 or (window < 0 and not job.deliveries))


def _return_to(state: ModelState, job: ModelJob, former: str) -> None:
    due_wt, due_lt = job.former_due
    if former in ("Enqueued", "Processing"):
        enqueue(state, job)
    else:
        enter(state, job, former, due=due_wt)
        job.due_lt = due_lt
    if former == "Failed":
        state.stats["failed"] -= 1  # A restore is not another failure.
        state.ended["failed"] -= 1
    if former == "Awaiting":
        decide(state, job, state.outcome_of(job.parent) or "")
    if former not in FAILURES and _needs_key(job):
        state.unique[state.key_name(job.spec)] = (job.id, 0)


def _requeue(state: ModelState, command: c.RequeueJob) -> Reply:
    def requeue(job: ModelJob) -> None:
        revive(state, job)
        enqueue(state, job)

    job = state.jobs.get(command.job_id)
    if command.from_step and job and job.state in (command.expected_states or (job.state,)):
        if _has_no_queue(state, job):
            return (1, "unknown_queue", "")
        return (1, "wrong_state" if job.token else "no_such_step", "")  # The model has no durable jobs.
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
    editable = WAITING + FAILURES if state.level >= 5 else WAITING
    if job.state not in editable or any(lent.job_id == job.id for lent in state.fetched.values()):
        return (1, "wrong_state", "")
    if len(command.args) > len(job.spec.args) and not evict_surplus(state, (job.id,)):
        return (1, "store_full", "")
    job.spec = job.spec._replace(args=command.args)
    return (0, None)


JOB_CHANGES: Final[dict[type, Callable[[ModelState, Any], Reply]]] = {
    c.DeleteJob: _delete,
    c.RequeueJob: _requeue,
    c.RescheduleJob: _reschedule,
    c.DeleteJobs: _delete_many,
    c.EditJob: _edit,
    c.RestoreJob: _restore,
    c.LoadJobs: lambda state, command: (0, None),
}
