"""Answers reads of recurring jobs, singly or in pages by id. Pages have only the beginning of long
arguments."""

from itertools import islice
from typing import Annotated, Final

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.queries.form import PAGE_ROWS_MAX, query
from quorker_core.jobs.queries.jobs import ARGS_SHOWN_BYTES
from quorker_core.jobs.queries.rows import RecurringRow, SkippingRow
from quorker_core.jobs.schedules.skipping import skipping_of
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.tables import Tables


def recurring_list(
    tables: Tables,
    after: Annotated[str, bounds.text("after", 0, 200)] = "",
    limit: Annotated[int, bounds.whole("limit", 1, PAGE_ROWS_MAX)] = 100,
) -> list[RecurringRow]:
    """Return the recurring jobs whose id is above `after`, in order of id."""
    rows = islice(tables.recurring.ids.since((after,)), limit + 1)
    ids = [recurring_id for (recurring_id,) in rows if recurring_id != after]
    entries = [tables.recurring[recurring_id] for recurring_id in ids[:limit]]
    return [
        RecurringRow.of(
            recurring_row(entry, skipping_of(tables, entry)), args=entry.job.args[:ARGS_SHOWN_BYTES]
        )
        for entry in entries
    ]


def recurring_get(
    tables: Tables,
    id: Annotated[str, bounds.text("recurring id", 1, 200)],  # noqa: A002  the argument's name
) -> RecurringRow | None:
    found = tables.recurring.get(id)
    return recurring_row(found, skipping_of(tables, found)) if found else None


def recurring_digest(tables: Tables) -> int:
    """Return a number that changes when a recurring job is added, removed or revised."""
    return tables.recurring.digest


def recurring_row(entry: Recurring, skipping: SkippingRow | None = None) -> RecurringRow:
    return RecurringRow(
        id=entry.id,
        cron=entry.cron,
        zone=entry.zone,
        every_ms=entry.every_ms,
        misfire=entry.misfire,
        grace_ms=entry.grace_ms,
        task=entry.job.task,
        args=entry.job.args,
        args_size=len(entry.job.args),
        queue=entry.job.queue,
        priority=entry.job.priority,
        unique_key=entry.job.unique_key,
        tags=entry.job.tags,
        headers=dict(entry.job.headers),
        revision=entry.revision,
        created_wt=entry.created_wt,
        anchor_wt=entry.anchor_wt,
        start_wt=entry.start_wt or None,
        end_wt=entry.end_wt or None,
        ended=entry.has_ended(),
        next_wt=None if entry.has_ended() or entry.suspended else entry.next_wt or None,
        last_slot_wt=entry.last_slot_wt or None,
        last_fired_wt=entry.last_fired_wt or None,
        last_job_id=entry.last_job_id,
        fired=entry.fired,
        paused=entry.paused,
        paused_wt=entry.paused_wt or None,
        reason=entry.reason,
        author=entry.author,
        error=entry.error,
        skipping=skipping,
        suspended=entry.suspended,
    )


QUERIES: Final = {
    "recurring:list": query(recurring_list),
    "recurring:get": query(recurring_get),
    "recurring:digest": query(recurring_digest),
}
