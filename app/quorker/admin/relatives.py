"""Describes the child jobs and batch callbacks that a delete affects, for its confirmation."""

from __future__ import annotations

from quorker.admin import reads
from quorker.admin.continuations import EXAMINED_MAX
from quorker.admin.text import count_text
from quorker.client.operations import Operation
from quorker.client.step_records import read_steps
from quorker.errors import BatchNotFound
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.queries.rows import BatchRow, JobDetailRow
from quorker_core.jobs.records.lifecycle import AWAITING, FINISHED, UNFINISHED
from quorker_core.jobs.steps.commands import KEEPS_CHILDREN, uncommitted


def warnings_for(job: JobDetailRow) -> Operation[list[str]]:
    """Return a sentence for each kind of job that changes if this job is deleted or cancelled."""
    texts = [(yield from _children_text(job)), (yield from _batch_text(job))]
    return [text for text in texts if text]


def callbacks_text(batch: BatchRow) -> str:
    """Return a sentence about the waiting callbacks of a batch that is about to fail, or ""."""
    waiting = [each for each in batch.callbacks if each.state == AWAITING]
    spared = ", ".join(each.task for each in waiting if each.on == "success")
    started = ", ".join(each.task for each in waiting if each.on != "success")
    texts = [
        spared and f"These callbacks do not run: {spared}.",
        started and f"These callbacks start when no job of the batch is pending: {started}.",
    ]
    return " ".join(filter(None, texts))


def _batch_text(job: JobDetailRow) -> Operation[str]:
    if not job.batch or job.state not in UNFINISHED:
        return ""
    try:
        batch = yield from reads.batch(job.batch, "local")
    except BatchNotFound:
        return ""
    return f"The batch {batch.name or batch.id} then counts as failed. {callbacks_text(batch)}".strip()


def _children_text(job: JobDetailRow) -> Operation[str]:
    """The count is an upper limit, because the store spares a child that has committed or that
    another job also waits for."""
    stored = None if job.state in FINISHED else (yield from read_steps(job.id))
    records = {each.place: each for each in stored.records} if stored else {}
    if KEEPS_CHILDREN in records:
        return ""
    created = [child for each in uncommitted(records) for child in each.children]
    children = [each for each in created if not each.startswith(BATCH_REFERENCE)]
    count = len(children[EXAMINED_MAX:])
    for child in children[:EXAMINED_MAX]:
        state = yield from reads.job_state(child)
        count += bool(state) and state not in FINISHED
    return f"This also cancels up to {count_text(count, 'unfinished child job')}." if count else ""
