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

from quorker.cli.output import Row, exact_duration_text
from quorker.cli.recurring import RECURRING, REMOVE, dates_text, in_words, read_all, read_one
from quorker.cli.resources import ask, submit
from quorker.dashboard.audit import record
from quorker.dashboard.forms import read_form
from quorker.dashboard.pages import Pages
from quorker.dashboard.paging import one_page
from quorker.dashboard.pausing import Pausing, back
from quorker.dashboard.rendering import page
from quorker.dashboard.timetable import HOUR_MS, axis_start, clock_warning, day_ticks
from quorker.recurring import coming_slots, managing_app
from quorker_core.jobs.commands.recurring import TriggerRecurring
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
        found = await read_all(connection, "local")
        found.sort(key=lambda row: (row["next_wt"] or float("inf"), row["id"]))
        shown, following = one_page(request, found)
        name = request.query_params.get("name", "")
        chosen = await read_one(connection, name) if name in {row["id"] for row in found} else None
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
        (name,) = RECURRING.checked([name])
        await record(request, self.pages.connection, f"Trigger: recurring job {name}", "/recurring")
        return str(await ask(self.pages.connection, submit(RECURRING, name, TriggerRecurring(name))))

    async def confirm_removal(self, request: Request) -> Response:
        """Ask first. Raises `RecurringNotFound`."""
        (name,) = RECURRING.checked([request.query_params.get("name", "")])
        row = await read_one(self.pages.connection, name)
        if row is None:
            raise RECURRING.not_found([name])
        context = {"row": row, "words": words(row), "manager": managing_app(row)}
        return page(request, "remove_recurring.html", {**await self.pages.frame(), **context})

    async def remove(self, request: Request) -> Response:
        """Raises `RecurringNotFound`."""
        name = (await read_form(request))["name"]
        await self.take_away(request, name)
        return back(request, "/recurring", name, "remove")

    async def take_away(self, request: Request, name: str) -> None:
        """Raises `RecurringNotFound`."""
        (name,) = RECURRING.checked([name])
        await record(request, self.pages.connection, f"Remove: recurring job {name}", "/recurring")
        await ask(self.pages.connection, REMOVE.change(name))

    def pausing(self) -> Pausing:
        """Their buttons Pause and Resume."""
        return Pausing(self.pages, RECURRING, "recurring job", "/recurring", NOTE)

    def _result(self, request: Request, chosen: Row | None) -> str:
        done = request.query_params.get("done")
        if done == "remove" and chosen is None:
            return "Removed. Jobs that it has enqueued stay."
        if done == "trigger" and chosen is not None:
            return f"{chosen['id']} has enqueued a job. Its next runs stay as they are."
        return self.pausing().result(request, chosen)


def words(row: Row) -> str:
    """When it runs."""
    if found := EACH_MINUTES.fullmatch(row["cron"]):
        return f"Every {found[1]} minutes"
    return in_words(row) or row["cron"] or f"Every {exact_duration_text(row['every_ms'])}"


async def _with_runs(connection: Connection, row: Row, now_wt: int) -> Row:
    await trio.lowlevel.checkpoint()  # a member may serve the page, and ticks take time
    return {
        **row,
        "words": words(row),
        "dates": dates_text(row),
        "ticks": day_ticks(row, now_wt),
        "last_state": await _state(connection, row["last_job_id"]),
    }


async def _state(connection: Connection, job_id: str) -> str:
    """ "" for no job, and for one that the cluster no longer keeps."""
    found = (await connection.query("state", {"job_id": job_id})).value if job_id else None
    return found["name"] if found else ""


async def _details(connection: Connection, row: Row, now_wt: int) -> dict[str, Any]:
    asked = {"task": row["task"], "count": LAST_JOBS}
    jobs = (await connection.query("jobs_by_task", asked)).value["rows"]
    return {
        **row,
        "words": words(row),
        "dates": dates_text(row),
        "mistakes": mistakes(row["cron"]),
        "manager": managing_app(row),
        "runs": [_run(slot, now_wt) for slot in coming_slots(row, NEXT_RUNS, now_wt)],
        "warning": clock_warning(row, now_wt),
        "bars": _bars(jobs),
    }


def _run(slot: datetime, now_wt: int) -> Row:
    in_ms = max(0, round(slot.timestamp() * 1000) - now_wt)
    return {"here": slot, "utc": slot.astimezone(UTC), "in_ms": in_ms}


def _bars(jobs: Sequence[Row]) -> list[Row]:
    """The jobs of a task that have finished, oldest first, as bars of at most 40 units."""
    ended = [row for row in reversed(jobs) if row["state"] in ("Succeeded", "Failed")]
    ran = [row["data"].get("duration_ms", 0) for row in ended]
    longest = max(ran, default=0) or 1
    return [
        {"job": row, "ran_ms": ms, "height": 40 if row["state"] == "Failed" else max(2, 40 * ms / longest)}
        for row, ms in zip(ended, ran, strict=True)
    ]
