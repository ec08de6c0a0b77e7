"""Reads the step records and the unread signals of a job."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from quorker_core.jobs.queries.form import PAGE_ROWS_MAX, AnyJobId, Count, Start, page_end, query
from quorker_core.jobs.queries.rows import CountedPage, SignalRow, StepPage
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.jobs.steps.table import Signal
from quorker_core.jobs.tables import Tables

PAGE_BYTES: Final = 1 << 20


def _page[RowT: (StepRecord, Signal)](rows: Iterable[RowT], start: int, count: int) -> Iterator[RowT]:
    """Yield the rows of a page, which ends early after `PAGE_BYTES`."""
    size = 0
    for row in islice(rows, start, page_end(start, count)):
        yield row
        size += row.size
        if size >= PAGE_BYTES:
            return


def job_steps(
    tables: Tables, job_id: AnyJobId, start: Start = 0, count: Count = PAGE_ROWS_MAX
) -> StepPage | None:
    """Return a page of a job's records, oldest first, or None if there is no such job."""
    job = tables.jobs.get(job_id)
    durable = tables.steps.of(job_id)
    if job is None:
        return None
    records = [*_page(durable.records.values(), start, count)]
    return StepPage(
        rows=[*map(tuple, records)],
        abandoned=[each.place for each in records if each.state == "waiting" and not durable.is_open(each)],
        total=len(durable.records),
        bytes=durable.size,
        unread=len(durable.mailbox),
        task=job.spec.task,
        args=job.spec.args,
        version=durable.progress.version,
        generation=durable.progress.generation,
        closing=durable.progress.closing,
        committed=durable.progress.committed,
    )


def job_signals(
    tables: Tables, job_id: AnyJobId, start: Start = 0, count: Count = PAGE_ROWS_MAX
) -> CountedPage | None:
    """Return a page of a job's unread signals, oldest first, or None if there is no such job."""
    if job_id not in tables.jobs:
        return None
    mailbox = tables.steps.of(job_id).mailbox
    signals = _page(mailbox, start, count)
    rows = [SignalRow(name=each.name, value=each.value, sent_wt=each.sent_wt) for each in signals]
    return CountedPage(rows=rows, total=len(mailbox))


QUERIES: Final = {each.__name__: query(each) for each in (job_steps, job_signals)}
