"""The page of the recurring jobs: when each runs, in words and on an axis of 24 hours."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import changes, kinds, reads
from quorker.admin.reads import run
from quorker.admin.rows import JobRow, RecurringRow
from quorker.admin.search import JobSearch, search_page
from quorker.admin.text import dates_text, exact_duration_text, in_words
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import user_of
from quorker.dashboard.pages import Pages
from quorker.dashboard.paging import one_page
from quorker.dashboard.pausing import Pausing, back
from quorker.dashboard.rendering import page
from quorker.dashboard.timetable import HOUR_MS, axis_start, clock_warning, day_ticks
from quorker_core.jobs.cron import mistakes
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection

NEXT_RUNS: Final = 5
LAST_JOBS: Final = 30
EACH_MINUTES: Final = re.compile(r"\*/(2|3|4|5|6|10|12|15|20|30)( \*){4}")  # those that divide an hour
NOTE: Final = "It starts no jobs until you resume it, and does not make up for them. Running jobs finish."


@dataclass(frozen=True, slots=True)
class RecurringPages:
    """Reads and changes recurring jobs over the connection of the pages."""

    pages: Pages

    def routes(self) -> list[Route]:
        return [
            Route("/recurring", self.show),
            Route("/recurring/trigger", self.trigger, methods=["POST"]),
            Route("/recurring/remove", self.confirm_removal),
            Route("/recurring/remove", self.remove, methods=["POST"]),
            *self.pausing().routes(),
        ]

    async def show(self, request: Request) -> Response:
        """All of them, the next run first; one of them with its details."""
        connection, now_wt = self.pages.connection, wall_ms()
        found = list(await run(connection, reads.recurring_jobs()))
        found.sort(key=lambda row: (row.next_wt or float("inf"), row.id))
        shown, following = one_page(request, found)
        name = request.query_params.get("name", "")
        chosen = (
            await run(connection, reads.recurring_job(name)) if name in {row.id for row in found} else None
        )
        context = {
            "rows": [await _with_runs(connection, row, now_wt) for row in shown],
            "count": len(found),
            "next": following,
            "hours": [axis_start(now_wt) + hour * HOUR_MS for hour in (0, 6, 12, 18)],
            "chosen": chosen and await _details(connection, chosen, now_wt),
            "result": self._result(request, chosen),
        }
        return page(request, "recurring.html", {**await self.pages.frame(), **context})

    async def trigger(self, request: Request) -> Response:
        """Raises `RecurringNotFound`."""
        name = (await read_form(request))["name"]
        await self.enqueue_now(request, name)
        return back(request, "/recurring", name, "trigger")

    async def enqueue_now(self, request: Request, name: str) -> str:
        """Returns the id of the job. Raises `RecurringNotFound`."""
        (name,) = kinds.RECURRING.checked([name])
        return str(await run(self.pages.connection, changes.trigger_recurring(user_of(request), name)))

    async def confirm_removal(self, request: Request) -> Response:
        """Ask first. Raises `RecurringNotFound`."""
        (name,) = kinds.RECURRING.checked([request.query_params.get("name", "")])
        row = await run(self.pages.connection, reads.recurring_job(name))
        context = {"row": row, "words": words(row), "manager": row.manager}
        return page(request, "remove_recurring.html", {**await self.pages.frame(), **context})

    async def remove(self, request: Request) -> Response:
        """Raises `RecurringNotFound`."""
        name = (await read_form(request))["name"]
        await self.take_away(request, name)
        return back(request, "/recurring", name, "remove")

    async def take_away(self, request: Request, name: str) -> None:
        """Raises `RecurringNotFound`."""
        (name,) = kinds.RECURRING.checked([name])
        await run(self.pages.connection, changes.remove_recurring(user_of(request), name))

    def pausing(self) -> Pausing:
        """Their buttons Pause and Resume."""
        return Pausing(self.pages, kinds.RECURRING, "recurring job", "/recurring", NOTE)

    def _result(self, request: Request, chosen: RecurringRow | None) -> str:
        done = request.query_params.get("done")
        if done == "remove" and chosen is None:
            return "Removed. Jobs that it has enqueued stay."
        if done == "trigger" and chosen is not None:
            return f"{chosen.id} has enqueued a job. Its next runs stay as they are."
        return self.pausing().result(request, chosen)


@dataclass(frozen=True, kw_only=True)
class ShownRecurring(RecurringRow):
    words: str
    dates: str
    ticks: Sequence[int] = ()
    last_state: str = ""
    mistakes: Sequence[str] = ()
    runs: Sequence[Any] = ()
    warning: tuple[datetime, str] | None = None
    bars: Sequence[Any] = ()


def words(row: RecurringRow) -> str:
    """When it runs."""
    if found := EACH_MINUTES.fullmatch(row.cron):
        return f"Every {found[1]} minutes"
    return in_words(row) or row.cron or f"Every {exact_duration_text(row.every_ms)}"


async def _with_runs(connection: Connection, row: RecurringRow, now_wt: int) -> RecurringRow:
    await trio.lowlevel.checkpoint()  # a member may serve the page, and ticks take time
    return ShownRecurring.of(
        {
            **row.reply,
            "words": words(row),
            "dates": dates_text(row),
            "ticks": day_ticks(row, now_wt),
            "last_state": await run(connection, reads.job_state(row.last_job_id)),
        }
    )


async def _details(connection: Connection, row: RecurringRow, now_wt: int) -> RecurringRow:
    jobs, _ = await run(connection, search_page(JobSearch(task=row.task), LAST_JOBS))
    return ShownRecurring.of(
        {
            **row.reply,
            "words": words(row),
            "dates": dates_text(row),
            "mistakes": mistakes(row.cron),
            "runs": [_run(slot, now_wt) for slot in row.next_slots(NEXT_RUNS, now_wt)],
            "warning": clock_warning(row, now_wt),
            "bars": _bars(jobs),
        }
    )


def _run(slot: datetime, now_wt: int) -> dict[str, Any]:
    in_ms = max(0, round(slot.timestamp() * 1000) - now_wt)
    return {"here": slot, "utc": slot.astimezone(UTC), "in_ms": in_ms}


def _bars(jobs: Sequence[JobRow]) -> list[dict[str, Any]]:
    """The jobs of a task that have finished, oldest first, as bars of at most 40 units."""
    ended = [row for row in reversed(jobs) if row.state in ("Succeeded", "Failed")]
    ran = [row.data.get("duration_ms", 0) for row in ended]
    longest = max(ran, default=0) or 1
    return [
        {"job": row, "ran_ms": ms, "height": 40 if row.state == "Failed" else max(2, 40 * ms / longest)}
        for row, ms in zip(ended, ran, strict=True)
    ]
