"""Answers queries for a single batch, for pages of batches, and for the jobs of a batch."""

from collections.abc import Iterable
from itertools import islice
from typing import Annotated, Final, TypeAlias

from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.history.failures import is_awaited_failed_batch
from quorker_core.jobs.queries.form import PageChoice, query
from quorker_core.jobs.queries.jobs import page_by_creation, summary
from quorker_core.jobs.queries.rows import BatchJobRow, BatchPage, BatchPart, BatchRow, CallbackRow, JobPage
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.ordered import OrderedIds
from quorker_core.jobs.tables import Tables

AnyBatchId: TypeAlias = Annotated[str, bounds.text("batch id", 1, 64)]


def batch(tables: Tables, batch_id: AnyBatchId) -> BatchRow | None:
    """Return the progress of a batch, or None if it is unknown."""
    found = tables.batches.get(batch_id)
    if found is None:
        return None
    return BatchRow(
        **_batch_fields(found),
        expires_in_ms=found.expires_lt - tables.lt
        if found.expires_lt and not is_awaited_failed_batch(tables, found)
        else None,
        callbacks=[_callback_fields(tables, job_id) for job_id in found.callbacks],
    )


def _batch_fields(of: JobBatch) -> BatchRow:
    return BatchRow(
        id=of.id,
        name=of.name,
        state=of.state,
        created_wt=of.created_wt,
        completed_wt=of.completed_wt,
        total=of.total,
        pending=of.pending,
        succeeded=of.succeeded,
        failed=of.failed,
        deleted=of.deleted,
        quarantined=of.quarantined,
    )


def _callback_fields(tables: Tables, job_id: str) -> CallbackRow:
    job = tables.jobs.get(job_id)
    if job is None:
        return CallbackRow(id=job_id, task="", on="", state=None)
    return CallbackRow(id=job_id, task=job.spec.task, on=job.spec.on, state=job.state)


def batches(tables: Tables, page: PageChoice) -> BatchPage:
    """Return a page of batches, in order of creation."""
    found = [tables.batches[batch_id] for batch_id in page.ids_in(tables.batches.by_creation)]
    is_full = found and len(found) == page.rows
    return BatchPage(
        rows=[_batch_fields(each) for each in found],
        next=found[-1].created if is_full else None,
        total=len(tables.batches.by_creation),
    )


def jobs_by_batch(tables: Tables, batch_id: AnyBatchId, page: PageChoice) -> JobPage:
    """Return a page of the batch's jobs that are still stored, in order of creation."""
    return page_by_creation(tables, tables.index.batches.get(batch_id), page)


def batch_graph(
    tables: Tables, batch_id: AnyBatchId, count: Annotated[int, bounds.whole("count", 1, 1000)] = 100
) -> list[BatchJobRow]:
    """Return the jobs for a batch's dependency graph: the batch's first `count` jobs in order of
    creation, then up to `count` jobs that wait for one of them, then the callbacks. Each row has
    the job's `parent_id`, and a `part` that says which of the three kinds it is."""
    members = PageChoice(count=count, newest_first=False).ids_in(
        tables.index.batches.get(batch_id) or OrderedIds()
    )
    known = set(members)
    children = (child for member in members for child in tables.continuations.children.get(member, ()))
    others = islice((child for child in children if child not in known), count)
    found = tables.batches.get(batch_id)
    callbacks = found.callbacks if found else ()
    get = tables.jobs.get
    return graph_rows(map(get, members), map(get, others), map(get, callbacks))


def graph_rows(
    members: Iterable[Job | None], continuations: Iterable[Job | None], callbacks: Iterable[Job | None]
) -> list[BatchJobRow]:
    """Return the answer to `batch_graph`. None stands for a job that has expired."""
    parts: dict[BatchPart, Iterable[Job | None]]
    parts = {"member": members, "continuation": continuations, "callback": callbacks}
    return [
        BatchJobRow(**summary(job), parent_id=job.spec.parent_id, part=part)
        for part, jobs in parts.items()
        for job in jobs
        if job is not None
    ]


QUERIES: Final = {each.__name__: query(each) for each in (batch, batches, jobs_by_batch, batch_graph)}
