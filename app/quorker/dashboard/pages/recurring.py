"""Serves the page of the recurring jobs: when each one runs, in words and on an axis of 24
hours."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache, partial
from typing import Final

from starlette.responses import Response

from quorker.admin import changes, reads
from quorker.admin.activity import DAY_MS, HOUR_MS
from quorker.admin.search import JobSearch, search_page
from quorker.admin.text import schedule_words
from quorker.dashboard.forms import Form, read_form
from quorker.dashboard.once import once
from quorker.dashboard.pages.pausing import RECURRING_PAUSING
from quorker.dashboard.pages.rendering import one_page, page, redirect
from quorker.dashboard.routing import SiteRequest, route
from quorker.dashboard.shown_states import recurring_state
from quorker.recurring import coming_slots, managing_app, zone_of
from quorker_core.jobs.queries.rows import JobSummaryRow, RecurringRow
from quorker_core.jobs.records.lifecycle import FAILED, SUCCEEDED
from quorker_core.jobs.schedules.cron import BadSchedule, mistakes, next_clock_change, slots
from quorker_transport.clock import wall_ms

NEXT_RUNS: Final = 5
LAST_JOBS: Final = 30
BAR_HEIGHT: Final = 40

MINUTE_MS: Final = 60_000
# Runs that are closer together than this share one mark on the time axis, because their marks would
# touch.
APART_MS: Final = 10 * MINUTE_MS
YEAR_MS: Final = 366 * DAY_MS


@dataclass(frozen=True, slots=True)
class RunBar:
    """A finished job as a bar, whose height shows how long the job ran."""

    job: JobSummaryRow
    ran_ms: int
    height: float


@dataclass(frozen=True, slots=True)
class Details:
    """Holds the details that the page shows for the selected recurring job: warnings about its
    schedule, its next runs and its recent jobs."""

    mistakes: Sequence[str]
    next_runs_wt: Sequence[int]
    warning: tuple[datetime, str] | None
    bars: Sequence[RunBar]
    triggered_wt: int


async def show(request: SiteRequest) -> Response:
    """Show the recurring jobs, sorted by their next run. Also show the details of the recurring job
    that the parameter `name` selects."""
    now_wt = wall_ms()
    name = request.parameter("name")
    found = sorted(
        await request.run_in_thread(reads.recurring_jobs()),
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
        suspended_remedy=changes.SUSPENDED_REMEDY,
        details=await _details(request, chosen, now_wt) if chosen else None,
        result=_result(request, chosen),
        result_job=request.parameter("job"),
    )


async def trigger(request: SiteRequest) -> Response:
    """Enqueue a job now. Raises `RecurringNotFound`."""
    name = (await read_form(request))["name"]
    made = await request.run(changes.trigger_recurring(request.actor, name))
    return redirect(
        request, "/recurring", name=name, done="trigger" if made.is_new else "held", job=made.job_id
    )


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


async def _read_state(request: SiteRequest, form: Form) -> object:
    return recurring_state(await request.run(reads.recurring_job(form["name"])))


async def _read_trigger_state(request: SiteRequest, form: Form) -> object:
    row = await request.run(reads.recurring_job(form["name"]))
    return recurring_state(row, await request.run(changes.last_trigger_wt(row.id)))


def _result(request: SiteRequest, chosen: RecurringRow | None) -> str:
    done = request.parameter("done")
    if chosen is None:
        return "Removed. Jobs that it has enqueued stay." if done == "remove" else ""
    if done == "held":
        return f"No job was enqueued, because another job holds the unique key of {chosen.id}."
    if done == "trigger":
        return f"{chosen.id} has enqueued a job. Its next runs stay as they are."
    if done == "pause" and not chosen.paused and chosen.suspended:
        return f"Recurring job {chosen.id} is not paused, but it is suspended, so it still starts no jobs."
    return RECURRING_PAUSING.result(request, chosen.paused)


async def _details(request: SiteRequest, row: RecurringRow, now_wt: int) -> Details:
    jobs, _ = await request.run(search_page(JobSearch(task=row.task), LAST_JOBS))
    next_runs_wt = [round(slot.timestamp() * 1000) for slot in coming_slots(row, NEXT_RUNS, now_wt)]
    triggered_wt = await request.run(changes.last_trigger_wt(row.id))
    return Details(mistakes(row.cron), next_runs_wt, clock_warning(row, now_wt), _runs(jobs), triggered_wt)


def _runs(jobs: Sequence[JobSummaryRow]) -> list[RunBar]:
    """Return the bars of the finished jobs, the oldest first."""
    ended = [row for row in reversed(jobs) if row.state in (SUCCEEDED, FAILED)]
    durations = [ms if isinstance(ms := row.data.get("duration_ms"), int) else 0 for row in ended]
    longest = max(durations, default=0) or 1
    return [
        RunBar(row, ms, BAR_HEIGHT if row.state == FAILED else max(2, BAR_HEIGHT * ms / longest))
        for row, ms in zip(ended, durations, strict=True)
    ]


# The axis of 24 hours, and clock changes --------------------------------------------------------


def axis_start(now_wt: int) -> int:
    """Return the start of the current hour, so that the time axis does not shift with each
    refresh."""
    return now_wt // HOUR_MS * HOUR_MS


def day_ticks(row: RecurringRow, now_wt: int) -> list[int]:
    """Return the positions of a recurring job's coming runs on the 24-hour axis, in minutes from
    its start. Runs less than ten minutes apart share one position."""
    start = axis_start(now_wt)
    if row.paused or row.suspended or row.error:
        return []
    if row.every_ms:
        coming = coming_slots(row, 1, now_wt)
        first = round(coming[0].timestamp() * 1000) if coming else start + DAY_MS
        step = row.every_ms * -(-APART_MS // row.every_ms)
        found = tuple(range(first, start + DAY_MS, step))
    else:
        try:
            found = _cron_ticks(row.cron, row.zone, start)
        except BadSchedule:  # This machine does not know the time zone.
            return []
    begin_wt = max(now_wt, row.start_wt or 0)
    end_wt = row.end_wt or start + DAY_MS
    return [(slot - start) // MINUTE_MS for slot in found if begin_wt <= slot <= end_wt]


@lru_cache(maxsize=1000)  # Computing the ticks of a frequent schedule takes about 10 ms.
def _cron_ticks(cron: str, zone: str, start: int) -> tuple[int, ...]:
    found: list[int] = []
    after = start - 1
    while slot := slots(cron, zone, after, start + DAY_MS - 1, 1):
        found += slot
        after = slot[0] + APART_MS - 1
    return tuple(found)


def clock_warning(row: RecurringRow, now_wt: int) -> tuple[datetime, str] | None:
    """Return the day and the effect of the next clock change that moves or repeats a run. Return
    None if there is no such change, and for intervals and hourly schedules."""
    parts = row.cron.split()
    if row.error or len(parts) < 5 or parts[-4].startswith("*"):
        return None
    after = max(now_wt, row.start_wt or 0)
    until_wt = min(now_wt + YEAR_MS, row.end_wt or now_wt + YEAR_MS)
    try:
        while change := next_clock_change(row.zone, after, until_wt):
            if text := _effect(row, *change):
                return datetime.fromtimestamp(change[0] / 1000, zone_of(row)), text
            after = change[0]
    except BadSchedule:
        pass
    return None


def _effect(row: RecurringRow, at_wt: int, forward_ms: int) -> str:
    """Describe what happens to the runs in the hour that a clock change skips or repeats."""
    zone = zone_of(row)
    before = datetime.fromtimestamp(at_wt / 1000 - 1, zone).replace(tzinfo=None) + timedelta(seconds=1)
    shown_wt = round((before - datetime(1970, 1, 1)).total_seconds() * 1000)
    begin_wt = shown_wt if forward_ms > 0 else shown_wt + forward_ms
    due = slots(row.cron, "UTC", begin_wt - 1, begin_wt + abs(forward_ms) - 1, 1)
    if not due:
        return ""
    time = f"{datetime(1970, 1, 1) + timedelta(milliseconds=due[0]):%H:%M}"
    if forward_ms > 0:
        runs_at = datetime.fromtimestamp(at_wt / 1000, zone)
        return f"runs at {runs_at:%H:%M}. Clocks go forward, so {time} does not exist that day."
    runs = slots(row.cron, row.zone, at_wt + forward_ms - 1, at_wt - forward_ms - 1, 1000)
    shown = [datetime.fromtimestamp(slot / 1000, zone).strftime("%H:%M") for slot in runs]
    times = "once" if shown.count(time) == 1 else "twice"
    return f"runs {times}. Clocks go back, so {time} comes twice that day."


ROUTES: Final = (
    route("/recurring", get=show),
    route("/recurring/trigger", post=once(trigger, RECURRING_PAUSING.page_of, _read_trigger_state)),
    route(
        "/recurring/remove",
        get=confirm_removal,
        post=once(remove, RECURRING_PAUSING.page_of, _read_state),
    ),
    *RECURRING_PAUSING.routes(),
)
