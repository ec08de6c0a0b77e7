"""Pause and resume: the same for queues, recurring jobs and workers."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.admin import changes
from quorker.admin.kinds import Kind
from quorker.admin.reads import run
from quorker.admin.rows import QueueRow, RecurringRow, WorkerRow
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import user_of
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of


@dataclass(frozen=True, slots=True)
class Pausing:
    """`noun`: what the pages call one. `path`: the page that lists them, below which the buttons
    send. `note`: what a pause does."""

    pages: Pages
    kind: Kind
    noun: str
    path: str
    note: str

    def routes(self) -> list[Route]:
        return [
            Route(f"{self.path}/pause", self.confirm),
            Route(f"{self.path}/pause", self.pause, methods=["POST"]),
            Route(f"{self.path}/resume", self.resume, methods=["POST"]),
        ]

    async def confirm(self, request: Request) -> Response:
        """Ask for the reason."""
        context = {"kind": self, "name": request.query_params.get("name", "")}
        return page(request, "pause.html", {**await self.pages.frame(), **context})

    async def pause(self, request: Request) -> Response:
        """Raises `InvalidInput`, and the error of the resource for an unknown name."""
        form = await read_form(request)
        name = form["name"]
        await self.change(request, name, True, form.get("reason", "").strip())
        return back(request, self.path, name)

    async def resume(self, request: Request) -> Response:
        """Raises like `pause`."""
        name = (await read_form(request))["name"]
        await self.change(request, name, False)
        return back(request, self.path, name)

    async def change(self, request: Request, name: str, paused: bool, reason: str = "") -> bool:
        """Returns whether it changed. Raises like `pause`."""
        if paused:
            return await run(self.pages.connection, changes.pause(user_of(request), self.kind, name, reason))
        return await run(self.pages.connection, changes.resume(user_of(request), self.kind, name))

    def result(self, request: Request, row: QueueRow | WorkerRow | RecurringRow | None) -> str:
        """What to say after a button was pressed, as it is by now."""
        if row is None or request.query_params.get("done") != "pause":
            return ""
        name = row.id if isinstance(row, RecurringRow) else row.name
        return f"{self.noun.capitalize()} {name} is {'paused' if row.paused else 'not paused'}."


def back(request: Request, path: str, name: str, done: str = "pause") -> Response:
    """To the page, which then tells what was `done`."""
    return RedirectResponse(address(root_of(request), path, name=name, done=done), 303)
