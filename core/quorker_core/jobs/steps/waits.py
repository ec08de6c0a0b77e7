"""Decides the waits of durable jobs, and wakes the jobs.

A wait is a step record in the state "waiting". The store examines it when it is written, when its
job parks, and when its time, signal or awaited job arrives. The outcome goes into the record, so
the log decides every race and all replays agree.
"""

from itertools import dropwhile, islice

from quorker_core import packing
from quorker_core.jobs.batches.table import MEMBER_COUNTS
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.kernel.clocks import CLOCK_ERROR_MS
from quorker_core.jobs.kernel.transitions import enter
from quorker_core.jobs.records.jobs import WOKEN, Job, QueueEntry
from quorker_core.jobs.records.lifecycle import ENQUEUED, FINISHED, SUCCEEDED
from quorker_core.jobs.steps.commands import JobEnd, StepRecord, StepState
from quorker_core.jobs.tables import Tables


def packed(value: object) -> bytes:
    return packing.packb(value)


def wake(tables: Tables, job: Job, reason: str) -> Job:
    """Enqueue a durable job, sorted into the queue by when it was created. It thus starts before
    newer jobs. If woken jobs went to the head of the queue instead, they could starve each
    other."""
    tables.queues.remove_job(job)
    job = enter(tables, job, ENQUEUED, reason, WOKEN)
    tables.queues.add(QueueEntry(job.spec.queue, job.spec.priority, job.created), job.id, job)
    return job


def examine(tables: Tables, job_id: str, place: str) -> StepRecord:
    """End an open wait and wake its job, if the awaited time, signal or job has arrived. Return the
    step record, with its outcome if the wait has ended."""
    old = tables.steps[job_id].records[place]
    if not tables.steps[job_id].is_open(old):
        return old
    record = _with_outcome(tables, job_id, old)
    if record.state == "waiting" and is_due(tables, record):
        record = record._replace(state=_state_when_due(record))
    if record.state != "waiting":
        record = record._replace(ended_wt=0 if record.state == "due" else tables.wt)
        if (job := tables.jobs[job_id]).is_parked:
            wake(tables, job, f"its wait at {place} has ended")
    if record != old:
        tables.steps.put(job_id, record)
    return record


def is_due(tables: Tables, record: StepRecord) -> bool:
    """Return whether the time of a wait has come, by the same clocks as for a delayed job."""
    return 0 < record.due_wt <= tables.wt or 0 < record.due_lt <= tables.lt - CLOCK_ERROR_MS


def _state_when_due(record: StepRecord) -> StepState:
    if record.kind == "sleep":
        return "done"
    if record.kind == "step":
        return "due"
    return "timed_out"


def _with_outcome(tables: Tables, job_id: str, record: StepRecord) -> StepRecord:
    """Return the record with its outcome filled in, if the signals or jobs that it waits for are
    ready. A received signal is consumed."""
    if record.kind == "receive" and (signal := tables.steps.take_signal(job_id, record.signals[0])):
        if signal.key:
            tables.steps.put_signal_key(job_id, record.place, signal.key)
        return record._replace(state="done", value=signal.value)
    if record.kind == "job" and has_finished(tables, record.jobs[0]):
        end = _end_of(tables, record.jobs[0])
        return record._replace(state="done" if end.state == SUCCEEDED else "failed", value=packed(end))
    if record.kind == "any":
        unread = {signal.name for signal in tables.steps[job_id].mailbox}
        ready = [has_finished(tables, each) for each in record.jobs] + [
            each in unread for each in record.signals
        ]
        return record._replace(state="done", value=packed(ready.index(True))) if any(ready) else record
    if record.kind in ("all", "cancel"):
        left = tuple(dropwhile(lambda each: has_finished(tables, each), record.jobs))
        return record._replace(jobs=left, state="waiting" if left else "done")
    return record


def has_finished(tables: Tables, reference: str) -> bool:
    """Return whether a wait for this job or batch is over. Quarantine does not end a wait, because
    a bad deployment of a child would then undo its parents."""
    if reference.startswith(BATCH_REFERENCE):
        batch = tables.batches.get(reference.removeprefix(BATCH_REFERENCE))
        return batch is None or not (batch.pending or batch.quarantined)
    state = tables.jobs.state_of(reference)
    return state is None or state in FINISHED


def _end_of(tables: Tables, reference: str) -> JobEnd:
    if (job := tables.jobs.get(reference)) and job.current:
        return JobEnd(job.state, job.result, job.current.reason, job.current.data, job.spec.task)
    if batch := tables.batches.get(reference.removeprefix(BATCH_REFERENCE)):
        return JobEnd(
            batch.state, data=tuple((name, getattr(batch, name)) for name in MEMBER_COUNTS.values())
        )
    return JobEnd("")


def resolve_waits(tables: Tables, reference: str, limit: int) -> int:
    """Examine up to `limit` waits for a job or batch that has ended, and return how many."""
    waits = [*islice(tables.steps.waits_for(reference), limit)] if has_finished(tables, reference) else []
    for job_id, place in waits:
        examine(tables, job_id, place)
    return len(waits)


def end_due_waits(tables: Tables, limit: int) -> int:
    """Decide up to `limit` waits whose time has come, and return how many."""
    steps = tables.steps
    count = 0
    for timers, now in ((steps.by_wt, tables.wt), (steps.by_lt, tables.lt - CLOCK_ERROR_MS)):
        while count < limit and timers.head and timers.head[0] <= now:
            _, job_id, place = timers.head
            examine(tables, job_id, place)
            count += 1
    return count
