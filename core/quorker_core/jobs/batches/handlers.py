"""Creates, cancels and removes batches."""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from quorker_core.jobs.batches.commands import EnqueueBatch
from quorker_core.jobs.batches.members import settle_batch
from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.capacity import PASSED_OVER_MAX, check_capacity, evict_for
from quorker_core.jobs.commands.catalogue import CancelBatch
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import Reply, done, rejected
from quorker_core.jobs.history.failures import PROLONGED_MS, is_awaited_failed_batch
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.transitions import enter
from quorker_core.jobs.operators.control import cancel_all
from quorker_core.jobs.options.continuations import delete_waiting
from quorker_core.jobs.options.enqueue import check_targets, make_jobs, parent_of
from quorker_core.jobs.options.key_scopes import KeyMap, key_name
from quorker_core.jobs.options.unique_keys import holders_of
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, WITH_BATCH
from quorker_core.jobs.records.ordered import OrderedIds
from quorker_core.jobs.tables import Tables

NEW_BATCH: Final = "new"  # stands for the id of a batch that does not exist yet


@handles(EnqueueBatch)
def enqueue_batch(tables: Tables, command: EnqueueBatch) -> Reply:
    """Create a whole batch or nothing. Reply with its id and the ids of its jobs and callbacks."""
    refusal = _check_new_batch(tables, command)
    if refusal is not None:
        return refusal
    if tables.at_level.evicts_before_batches:
        jobs = (*command.jobs, *command.callbacks)
        evict_for(tables, len(jobs), map(parent_of, jobs))
    evict_for_batch(tables, map(parent_of, command.jobs))
    batch_id = tables.new_job_id()
    # The batch counts itself as pending until all its jobs are created. So it ends only then, even
    # if it is empty.
    batch = JobBatch(
        batch_id, command.name, tables.next_order(), tables.wt, pending=1, retention_ms=command.retention_ms
    )
    tables.batches.add(batch)
    members = make_jobs(tables, tuple([spec._replace(batch_id=batch_id) for spec in command.jobs]))
    callbacks = make_jobs(tables, tuple([_waiting(spec, batch) for spec in command.callbacks]))
    batch = tables.batches[batch_id]
    settle_batch(tables, batch, batch._replace(pending=batch.pending - 1, callbacks=callbacks))
    return done((batch_id, members, callbacks))


def _waiting(spec: NewJob, batch: JobBatch) -> NewJob:
    return spec._replace(parent_id=batch.reference)


def _check_new_batch(tables: Tables, command: EnqueueBatch) -> Reply | None:
    jobs = (*command.jobs, *command.callbacks)
    if tables.at_level.has_exact_quotas:
        # A debounced job of this batch cannot merge with a job outside the batch, so quotas must
        # count it.
        jobs = tuple([spec._replace(batch_id=NEW_BATCH) for spec in jobs])
    refusal = check_batch_capacity(tables, map(parent_of, jobs)) or check_capacity(
        tables, len(jobs), map(parent_of, jobs)
    )
    return refusal or check_targets(tables, jobs) or check_batch_keys(tables, command.jobs, command.callbacks)


def check_batch_keys(
    tables: Tables, members: tuple[NewJob, ...], callbacks: tuple[NewJob, ...]
) -> Reply | None:
    """Return a refusal if an existing job holds the unique key of a job in a new batch. The batch's
    jobs (`members`) may share a key, but each callback needs its own."""
    level = tables.at_level
    taken = KeyMap[None]()
    for spec in members:
        key = spec.unique_key
        if not key:
            continue
        if holders_of(tables, spec):
            return rejected("key_held", f"the unique key {key} of a member of a batch stands for another job")
        taken.put(key_name(level, spec), None)
    for spec in callbacks:
        key = spec.unique_key
        if not key:
            continue
        if taken.met_by(level, spec) or holders_of(tables, spec):
            return rejected(
                "key_held", f"the unique key {key} of a callback of a batch stands for another job"
            )
        taken.put(key_name(level, spec), None)
    return None


@handles(CancelBatch)
def cancel_batch(tables: Tables, command: CancelBatch) -> Reply:
    """Cancel some unfinished jobs of a batch. Reply with their number, and with the cursor for the
    next command or None."""
    if command.batch_id not in tables.batches:
        return rejected("not_found", f"there is no batch {command.batch_id}")
    members = tables.index.batches.get(command.batch_id, OrderedIds())
    limit = tables.limits.piece
    page = list(islice(members.after(command.after), limit))
    cursor = page[-1][0] if len(page) == limit else None
    if tables.at_level.cancels_whole_batches and not command.after and cursor is not None:
        tables.batches.cancels[command.batch_id] = tables.order
    jobs = [tables.jobs[job_id] for _, job_id in page]
    ahead = _deleted_since_cancel(tables, command.batch_id, jobs) if command.after else 0
    return done((ahead + cancel_all(tables, jobs, WITH_BATCH), cursor))


def _deleted_since_cancel(tables: Tables, batch_id: str, jobs: list[Job]) -> int:
    """Count the jobs that the earlier commands of a cancel have deleted ahead of their turn, such
    as the continuations of their jobs."""
    began = tables.batches.cancels.get(batch_id)
    return sum(job.outcome == DELETED and job.order > began for job in jobs) if began else 0


def cancel_instead_of_start(tables: Tables, job: Job) -> bool:
    """Delete a job that was just taken from its queue if its batch is being cancelled, and return
    whether it was. Otherwise each command of the cancel would free the job's ordered key or limit
    for a job that the next command deletes."""
    if not tables.batches.is_cancelling(job) or tables.steps.has_started(job.id):
        return False
    tables.next_token()  # A log entry has a limited number of tokens, which bounds its work.
    tables.queues.remove_job(job)
    enter(tables, job, DELETED, WITH_BATCH)
    return True


def evict_batches(tables: Tables, limit: int) -> int:
    """Evict up to `limit` expired batches, and return how many. Jobs that still wait for such a
    batch are deleted first. A batch stays while a durable job can read it, or while jobs wait for
    its failed jobs."""
    evicted = spent = 0
    for expires_lt, batch_id in tables.batches.expiry.page(0, limit):
        batch = tables.batches[batch_id]
        reference = batch.reference
        if expires_lt > tables.lt or spent >= limit or reference in tables.unresolved:
            break
        if reference in tables.steps.kept or is_awaited_failed_batch(tables, batch):
            tables.batches.change(batch, batch._replace(expires_lt=tables.lt + PROLONGED_MS))
            continue
        spent += 1 + delete_waiting(tables, reference, limit - spent)
        if reference in tables.continuations.children:
            break  # The next command deletes the remaining jobs that wait for this batch.
        tables.batches.remove(batch)
        evicted += 1
    return evicted


def check_batch_capacity(tables: Tables, needed: Iterable[str]) -> Reply | None:
    """Return a refusal if there are too many batches and none can be evicted."""
    count = len(tables.batches)
    limit = tables.limits.max_batches
    if count < limit or _ended_batch(tables, needed):
        return None
    return rejected("store_full", f"there are {count} batches of {limit}")


def evict_for_batch(tables: Tables, needed: Iterable[str]) -> None:
    batch = _ended_batch(tables, needed) if len(tables.batches) >= tables.limits.max_batches else None
    if batch is not None:
        tables.batches.remove(batch)


def _ended_batch(tables: Tables, needed: Iterable[str]) -> JobBatch | None:
    if not tables.at_level.makes_room:
        return None
    batches = (tables.batches[batch_id] for _, batch_id in islice(tables.batches.expiry, PASSED_OVER_MAX))
    is_needed = {*needed, *tables.index.read_later, *tables.unresolved}
    return next((batch for batch in batches if batch.reference not in is_needed), None)
