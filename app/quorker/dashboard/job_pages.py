"""The list of jobs with its search, and the page of a job."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.admin import reads
from quorker.admin.editing import why_not
from quorker.admin.reads import run
from quorker.admin.rows import JobRow
from quorker.admin.search import reached_wt, search_page, time_limit
from quorker.admin.search_language import current_search, search_in_errors, value_of, with_term
from quorker.admin.text import detail_fields
from quorker.dashboard.attempts import steps_of
from quorker.dashboard.job_actions import actions_for, result_text
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of
from quorker.dashboard.tracebacks import parts_of
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.tables.lifecycle import FAILED

JOBS_PER_PAGE: Final = 50
SEARCH_SECONDS: Final = 0.5
SHOWN_ABOVE: Final = ("job", "call", "state", "progress")
"""Fields of a job that its page shows elsewhere."""


@dataclass(frozen=True, slots=True)
class JobPages:
    """Reads jobs over the connection of the pages."""

    pages: Pages

    def routes(self) -> list[Route]:
        return [Route("/jobs", self.list), Route("/jobs/{job_id}", self.show)]

    async def list(self, request: Request) -> Response:
        """Jobs that match the search, a page at a time."""
        text, after = request.query_params.get("q", "").strip(), request.query_params.get("after", "")
        if found := await self._job_named(text):
            return RedirectResponse(address(root_of(request), f"/jobs/{found}"), 303)
        context = {**await self.pages.frame(), "q": text, "after": after, "error": "", "with_term": with_term}
        context["in_errors"] = search_in_errors(text)
        try:
            context |= await self._found(text, after)
        except InvalidInput as wrong:
            context |= {"error": str(wrong).removeprefix("--"), "with_term": _only}
            context |= {"rows": (), "next": "", "state": "", "sides": (), "total": None}
            return page(request, "jobs.html", context, 400)
        return page(request, "jobs.html", context)

    async def _found(self, text: str, after: str) -> dict[str, Any]:
        """What a page shows of a search. `reached_wt`: how far back it looked, if it stopped early.

        Raises `InvalidInput`.
        """
        connection = self.pages.connection
        search = await current_search(connection, text)
        plan = search_page(search, JOBS_PER_PAGE, after, is_over=time_limit(SEARCH_SECONDS))
        rows, following = await run(connection, plan)
        is_partial = bool(following) and len(rows) < JOBS_PER_PAGE
        sides, total = await self.pages.sides.read(connection, text)
        return {
            "rows": rows,
            "next": following,
            "reached_wt": await run(connection, reached_wt(search, following)) if is_partial else 0,
            "state": value_of(text, "state").capitalize(),
            "actions": actions_for(*[row.state or "" for row in rows]),
            "sides": sides,
            "total": total,
        }

    async def _job_named(self, text: str) -> str:
        """The text itself if it is the id of a job."""
        try:
            bounds.JOB_ID(text)
        except BadCommand:
            return ""
        return text if await run(self.pages.connection, reads.job_state(text)) else ""

    async def show(self, request: Request) -> Response:
        """All about one job: attempts, progress and log."""
        found = await self.pages.find_job(request.path_params["job_id"])
        fields = detail_fields(found)
        context = {
            **await self.pages.frame(),
            "job": found,
            "fields": {name: text for name, text in fields.items() if text and name not in SHOWN_ABOVE},
            "progress": fields["progress"],
            "actions": actions_for(found.state or ""),
            "is_editable": not why_not(found),
            "result": result_text(request.query_params.get("done", "")),
            "steps": steps_of(found.history, found.deliveries),
            "parts_of": parts_of,
            **await self._alike(found),
        }
        return page(request, "job.html", context)

    async def _alike(self, job: JobRow) -> dict[str, Any]:
        """The search for jobs that failed with the same error, and how many others there are: None
        if there are too many to count."""
        if not job.error or not job.error[0]:
            return {"alike": "", "others": None}
        alike = with_term("state:failed", "error", job.error[0])
        found = await self.pages.sides.count(self.pages.connection, alike)
        others = max(0, found.total - (job.state == FAILED))  # the count may be older than the job
        return {"alike": alike, "others": others if found.is_complete else None}


def _only(text: str, name: str, value: str) -> str:
    """Instead of `with_term`, for a search that cannot be read."""
    return f"{name}:{value}" if value else ""
