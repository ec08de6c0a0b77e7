"""Explains parts of a change in its confirmation: the fate of a batch's callbacks, and the jobs
that cannot be restored."""

from collections.abc import Sequence

from quorker.admin import reads
from quorker.client.operations import Operation
from quorker.errors import BatchNotFound
from quorker_core.jobs.queries.rows import BatchRow, JobDetailRow
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, SUCCEEDED, UNFINISHED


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


def batch_text(job: JobDetailRow) -> Operation[str]:
    """Return sentences about the batch of an unfinished job that is about to be deleted, or ""."""
    if not job.batch or job.state not in UNFINISHED:
        return ""
    try:
        batch = yield from reads.batch(job.batch, "local")
    except BatchNotFound:
        return ""
    return f"The batch {batch.name or batch.id} then counts as failed. {callbacks_text(batch)}".strip()


def had_succeeded(ids: Sequence[str]) -> Operation[frozenset[str]]:
    """Return the jobs that were deleted after their success, and so cannot be restored."""
    jobs = yield from reads.find_jobs(ids, "local")
    return frozenset(
        job.id for job in jobs if [each.name for each in job.history[:2]] == [DELETED, SUCCEEDED]
    )
