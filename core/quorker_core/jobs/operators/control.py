"""Deletes, requeues, reschedules and edits jobs, cancels batches, pauses queues and sets limits.

A running job is revoked, and its worker gets an order to stop.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from quorker_core.jobs.capacity import check_capacity, evict_for
from quorker_core.jobs.commands.catalogue import (
    CancelJob,
    DeleteJob,
    DeleteJobs,
    EditJob,
    RequeueJob,
    RescheduleJob,
    SetLimits,
    SetQueuePaused,
)
from quorker_core.jobs.commands.outcome import NO, OK, YES, Reply, done, rejected
from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.enqueue import check_queue_capacity
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import revoke
from quorker_core.jobs.kernel.sessions import give_slots
from quorker_core.jobs.kernel.transitions import KEEP, enter, enter_all, replace_call
from quorker_core.jobs.operators.commands import SetServerPaused
from quorker_core.jobs.records.jobs import HAD_SUCCEEDED, Job, StateData
from quorker_core.jobs.records.lifecycle import (
    DELETED,
    ENDED,
    ENQUEUED,
    FAILURES,
    FINISHED,
    SCHEDULED,
    SUCCEEDED,
    WAITING,
)
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.sessions import ServerPause
from quorker_core.jobs.steps.children import (
    cancellable_children,
    deleted_with,
    deletion_data,
    has_cancelled_children,
)
from quorker_core.jobs.steps.lifecycle import cancel_started, check_rewind, prepare_requeue
from quorker_core.jobs.tables import Tables

PAUSES_MAX: Final = 1000  # pauses that are remembered for workers that are gone


@handles(DeleteJob)
def delete_job(tables: Tables, command: DeleteJob) -> Reply:
    job = tables.jobs.get(command.job_id)
    if job is None or not _is_expected(job, command):
        return _unexpected(job, command)
    return YES if _delete_by_hand(tables, [job]) else NO


@handles(DeleteJobs)
def delete_jobs(tables: Tables, command: DeleteJobs) -> Reply:
    found = map(tables.jobs.get, dict.fromkeys(command.job_ids))
    return done(_delete_by_hand(tables, [job for job in found if job and _is_expected(job, command)]))


def _delete_by_hand(tables: Tables, jobs: Sequence[Job]) -> int:
    """Delete the jobs that are not deleted yet, and return their number."""
    remaining = [job for job in jobs if job.state != DELETED]
    _delete(tables, remaining, "deleted by hand")
    return len(remaining)


def _delete(tables: Tables, jobs: Sequence[Job], reason: str) -> None:
    """Delete distinct jobs, and record their start deadlines so that they can be restored."""
    data: list[StateData] = []
    orders: list[int] = []
    for job in jobs:
        start_by_wt = tables.start_by.get(job.id) if tables.at_level.records_deleted_deadlines else None
        data.append((("start_by_wt", start_by_wt),) if start_by_wt else ())
        if job.state == SUCCEEDED and tables.at_level.keeps_successes:
            data[-1] += (HAD_SUCCEEDED,)
        if job.id in tables.steps:
            data[-1] += deletion_data(tables, job)
        # Freeing the job's slot may advance the counter `order`, so the number for the job's change
        # of state is taken right after `withdraw`.
        withdraw(tables, job, "deleted")
        orders.append(tables.next_order())
    for job in enter_all(tables, jobs, DELETED, reason, data, orders):
        if job.id in tables.steps and has_cancelled_children(job):
            tables.unresolved[job.id] = None


def cancel_children(tables: Tables, job_id: str, limit: int) -> int:
    """Cancel up to `limit` children of a durable job that was deleted, and return how many."""
    job = tables.jobs.get(job_id)
    if job is None or not has_cancelled_children(job):
        return 0
    return cancel_all(
        tables, [*islice(cancellable_children(tables, job), limit)], deleted_with(job), FINISHED
    )


@handles(CancelJob)
def cancel_job(tables: Tables, command: CancelJob) -> Reply:
    job = tables.jobs.get(command.job_id)
    if job is None or not _is_expected(job, command):
        return _unexpected(job, command)
    return YES if cancel_all(tables, [job], "deleted by hand") else NO


def cancel_all(tables: Tables, jobs: Sequence[Job], reason: str, spared: frozenset[str] = ENDED) -> int:
    """Cancel jobs, and return how many were cancelled. A durable job that has started begins to
    undo its steps. Any other job is deleted, unless its state is in `spared`."""
    others = [job for job in jobs if job.state not in spared and not tables.steps.has_started(job.id)]
    _delete(tables, others, reason)
    return len(others) + sum(cancel_started(tables, job) for job in jobs if tables.steps.has_started(job.id))


@handles(RequeueJob)
def requeue_job(tables: Tables, command: RequeueJob) -> Reply:
    """Put a job at the tail of its queue now, and reply whether anything changed."""
    job = tables.jobs.get(command.job_id)
    if job is None or not _is_expected(job, command):
        return _unexpected(job, command)
    if job.state == ENQUEUED and tables.queues.entries_of(job) and not command.from_step:
        return NO
    refusal = check_queue_is_known(tables, job) or check_queue_capacity(tables, [tables.queue_of(job)])
    if command.from_step:
        refusal = refusal or check_rewind(tables, job, command.from_step)
    if refusal is not None:
        return refusal
    prepare_requeue(tables, job, command.from_step)
    job = _restart(tables, job, ENQUEUED, "requeued")
    tables.append_to_queue(tables.queue_of(job), job.spec.priority, job.id)
    return YES


def check_queue_is_known(tables: Tables, job: Job) -> Reply | None:
    """Return a refusal if enqueueing a job of the storage API would need a guess of its queue."""
    if tables.at_level.follows_api_jobs and tables.api_notes.lacks_queue(job, tables.limits.history_max):
        return rejected(
            "unknown_queue",
            f"job {job.id} was created through the storage API, and its queue is unknown: "
            "enqueue it with `set_job_state` and `add_to_queue` of that API",
        )
    return None


@handles(RescheduleJob)
def reschedule_job(tables: Tables, command: RescheduleJob) -> Reply:
    job = tables.jobs.get(command.job_id)
    if job is None or not _is_expected(job, command):
        return _unexpected(job, command)
    if refusal := check_queue_is_known(tables, job):
        return refusal
    delay_ms = command.delay_ms if command.at_wt is None else None
    due_wt = max(1, command.at_wt or 0 if delay_ms is None else tables.wt + delay_ms)
    prepare_requeue(tables, job)
    _restart(tables, job, SCHEDULED, "rescheduled", due_data(tables, due_wt, delay_ms), due_wt)
    return YES


@handles(EditJob)
def edit_job(tables: Tables, command: EditJob) -> Reply:
    return _edit(tables, command, WAITING)


@handles(EditJob, from_level=5)
def edit_waiting_or_failed_job(tables: Tables, command: EditJob) -> Reply:
    return _edit(tables, command, (*WAITING, *FAILURES))


def _edit(tables: Tables, command: EditJob, editable: tuple[str, ...]) -> Reply:
    """Replace the arguments of a job. Longer arguments need capacity, like a new job."""
    job = tables.jobs.get(command.job_id)
    if job is None:
        return rejected("not_found", f"there is no job {command.job_id}")
    if job.state not in editable or job.id in tables.index.fetched:
        return rejected("wrong_state", job.state)
    if tables.steps.of(job.id).records:
        return rejected(
            "has_steps", f"job {job.id} has recorded steps with its arguments: enqueue a new job instead"
        )
    growth = len(command.args) - len(job.spec.args)
    refusal = check_capacity(tables, 0, (job.id,)) if growth > 0 else None
    if refusal is not None:
        return refusal
    if growth > 0:
        evict_for(tables, 0, (job.id,))
    replace_call(tables, job, job.spec._replace(args=command.args))
    return OK


def _is_expected(job: Job, command: CancelJob | DeleteJob | DeleteJobs | RequeueJob | RescheduleJob) -> bool:
    return not command.expected_states or job.state in command.expected_states


def _unexpected(job: Job | None, command: CancelJob | DeleteJob | RequeueJob | RescheduleJob) -> Reply:
    if job is None:
        return rejected("not_found", f"there is no job {command.job_id}")
    return rejected("wrong_state", job.state)


def withdraw(tables: Tables, job: Job, reason: str) -> Job:
    """End a job's lease, remove the job from all queues, and return it."""
    revoke(tables, job, reason)
    tables.queues.remove_job(job)
    return job


def _restart(tables: Tables, job: Job, state: str, why: str, data: StateData = (), due_wt: int = 0) -> Job:
    """Move a job to a waiting state. If the job had ended, reset its counts of failed attempts and
    lost deliveries."""
    counted = 0 if job.state in ENDED else KEEP
    job = withdraw(tables, job, why)
    tables.start_by.put(job.id, 0)  # clear the start deadline: the caller decides when the job runs
    return enter(tables, job, state, f"{why} by hand", data, due_wt=due_wt, failures=counted, lost=counted)


@handles(SetQueuePaused)
def set_queue_paused(tables: Tables, command: SetQueuePaused) -> Reply:
    """Pause or resume a queue, and reply whether that changed it. Author, time and reason are kept
    during the pause."""
    queue = tables.queues.get(command.queue)
    if queue is None:
        refusal = check_queue_capacity(tables, [command.queue])
        if refusal is not None or not command.paused:
            return refusal or NO
        queue = tables.queues.ensure(command.queue)
    changed = queue.paused != command.paused
    queue.paused = command.paused
    queue.reason = command.reason if command.paused else ""
    queue.author = command.author if command.paused else ""
    if not command.paused:
        queue.paused_wt = 0
    elif changed:
        queue.paused_wt = tables.wt
    tables.queues.to_dispatch[queue.name] = None
    return YES if changed else NO


@handles(SetLimits)
def set_limits(tables: Tables, command: SetLimits) -> Reply:
    try:
        tables.limits = StoreLimits.from_values(command.values, tables.limits)
    except ValueError as error:
        return rejected("bad_limits", str(error))
    return OK


@handles(SetServerPaused)
def set_worker_paused(tables: Tables, command: SetServerPaused) -> Reply:
    """Pause or resume a worker, and reply whether that changed it. Pausing again replaces reason
    and author."""
    name = command.name
    pauses = tables.paused_workers
    before = pauses.get(name)
    if not command.paused:
        if before is not None:
            del pauses[name]
            _give_slots_to_all(tables, name)
        return YES if before else NO
    if before is None and name not in tables.sessions.by_name:
        return rejected("not_found", f"no server {name} is connected")
    pauses[name] = ServerPause(command.reason, command.author, before.since_wt if before else tables.wt)
    if before is None:
        _forget_pauses(tables)
        _give_slots_to_all(tables, name)
    return NO if before else YES


def _forget_pauses(tables: Tables) -> None:
    """Drop the oldest pauses of workers that are gone, so that they do not pile up."""
    gone = [name for name in tables.paused_workers if name not in tables.sessions.by_name]
    for name in gone[: max(0, len(tables.paused_workers) - PAUSES_MAX)]:
        del tables.paused_workers[name]


def _give_slots_to_all(tables: Tables, name: str) -> None:
    for session_id in tables.sessions.by_name.get(name, ()):
        give_slots(tables, tables.sessions[session_id])
