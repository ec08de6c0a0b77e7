"""Serves the page of the recurring jobs: when each one runs, in words and on an axis of 24
hours."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Final

from starlette.responses import Response

from quorker.admin import changes, reads
from quorker.admin.activity import HOUR_MS
from quorker.admin.search import JobSearch, search_page
from quorker.dashboard.forms import read_form
from quorker.dashboard.pages.pausing import RECURRING_PAUSING
from quorker.dashboard.pages.rendering import one_page, page, redirect
from quorker.dashboard.pages.timetable import axis_start, clock_warning, day_ticks, schedule_words
from quorker.dashboard.routing import SiteRequest, route
from quorker.recurring import coming_slots, managing_app
from quorker_core.jobs.queries.rows import JobRow, RecurringRow
from quorker_core.jobs.records.lifecycle import FAILED, SUCCEEDED
from quorker_core.jobs.schedules.cron import mistakes
from quorker_transport.clock import wall_ms

NEXT_RUNS: Final = 5
LAST_JOBS: Final = 30
BAR_HEIGHT: Final = 40


@dataclass(frozen=True, slots=True)
class Run:
    """A finished job as a bar, whose height shows how long the job ran."""

    job: JobRow
    ran_ms: int
    height: float


@dataclass(frozen=True, slots=True)
class Details:
    """Holds the details that the page shows for the selected recurring job: warnings about its
    schedule, its next runs and its recent jobs."""

    mistakes: Sequence[str]
    next_runs_wt: Sequence[int]
    warning: tuple[datetime, str] | None
    bars: Sequence[Run]


async def show(request: SiteRequest) -> Response:
    """Show the recurring jobs, the next run first, and details of the one that `name` selects."""
    now_wt, name = wall_ms(), request.parameter("name")
    found = sorted(
        await request.sources.run_in_thread(reads.recurring_jobs()),
        key=lambda row: (row.next_wt or math.inf, row.id),
    )
    rows = one_page(request, found)
    chosen = await request.run(reads.recurring_job(name)) if any(row.id == name for row in found) else None
    return await page(
        request,
        "recurring.html",
        rows=rows,
        count=len(found),
        words=schedule_words,
        ticks_of=partial(day_ticks, now_wt=now_wt),
        last_states={row.id: await request.run(reads.job_state(row.last_job_id)) for row in rows},
        hours=[axis_start(now_wt) + hour * HOUR_MS for hour in (0, 6, 12, 18)],
        chosen=chosen,
        details=await _details(request, chosen, now_wt) if chosen else None,
        result=_result(request, chosen),
    )


async def trigger(request: SiteRequest) -> Response:
    """Enqueue a job now. Raises `RecurringNotFound`."""
    name = (await read_form(request))["name"]
    await request.run(changes.trigger_recurring(request.actor, name))
    return redirect(request, "/recurring", name=name, done="trigger")


async def confirm_removal(request: SiteRequest) -> Response:
    """Ask for confirmation before a recurring job is removed. Raises `RecurringNotFound`."""
    row = await request.run(reads.recurring_job(request.parameter("name")))
    return await page(
        request, "remove_recurring.html", row=row, words=schedule_words(row), manager=managing_app(row)
    )


async def remove(request: SiteRequest) -> Response:
    """Remove a recurring job. Raises `RecurringNotFound`."""
    name = (await read_form(request))["name"]
    await request.run(changes.remove_recurring(request.actor, name))
    return redirect(request, "/recurring", name=name, done="remove")


def _result(request: SiteRequest, chosen: RecurringRow | None) -> str:
    done = request.parameter("done")
    if chosen is None:
        return "Removed. Jobs that it has enqueued stay." if done == "remove" else ""
    if done == "trigger":
        return f"{chosen.id} has enqueued a job. Its next runs stay as they are."
    return RECURRING_PAUSING.result(request, chosen.paused)


async def _details(request: SiteRequest, row: RecurringRow, now_wt: int) -> Details:
    jobs, _ = await request.run(search_page(JobSearch(task=row.task), LAST_JOBS))
    next_runs_wt = [round(slot.timestamp() * 1000) for slot in coming_slots(row, NEXT_RUNS, now_wt)]
    return Details(mistakes(row.cron), next_runs_wt, clock_warning(row, now_wt), _runs(jobs))


def _runs(jobs: Sequence[JobRow]) -> list[Run]:
    """Return the bars of the finished jobs, the oldest first."""
    ended = [row for row in reversed(jobs) if row.state in (SUCCEEDED, FAILED)]
    durations = [ms if isinstance(ms := row.data.get("duration_ms"), int) else 0 for row in ended]
    longest = max(durations, default=0) or 1
    return [
        Run(row, ms, BAR_HEIGHT if row.state == FAILED else max(2, BAR_HEIGHT * ms / longest))
        for row, ms in zip(ended, durations, strict=True)
    ]


ROUTES: Final = (
    route("/recurring", get=show),
    route("/recurring/trigger", post=trigger),
    route("/recurring/remove", get=confirm_removal, post=remove),
    *RECURRING_PAUSING.routes(),
)
