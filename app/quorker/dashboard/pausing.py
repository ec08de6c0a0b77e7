"""Pause and resume: the same for queues, recurring jobs and workers."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.cli.output import Row, shortened
from quorker.cli.resources import Resource, ask, submit
from quorker.dashboard.audit import record
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import USER
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of
from quorker.values.checks import reason_and_author
from quorker_core.jobs.commands import bounds


@dataclass(frozen=True, slots=True)
class Pausing:
    """`noun`: what the pages call one. `path`: the page that lists them, below which the buttons
    send. `note`: what a pause does."""

    pages: Pages
    resource: Resource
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
        resource, connection = self.resource, self.pages.connection
        (name,) = resource.checked([name])
        user = request.scope.get(USER)
        author = None if user is None else shortened(str(user), bounds.NAME_CHARS_MAX)
        why = reason_and_author(reason, author) if paused else ()
        assert resource.set_paused is not None, "only what can be paused has these buttons"
        what = f"{'Pause' if paused else 'Resume'}: {self.noun} {name}"
        await record(request, connection, what, address("", self.path, name=name))
        command = resource.set_paused(name, paused, *why)
        return bool(await ask(connection, submit(resource, name, command)))

    def result(self, request: Request, row: Row | None) -> str:
        """What to say after a button was pressed, as it is by now."""
        if row is None or request.query_params.get("done") != "pause":
            return ""
        is_paused = row["paused"] if "paused" in row else row["pause"]
        return (
            f"{self.noun.capitalize()} {row[self.resource.key]} is {'paused' if is_paused else 'not paused'}."
        )


def back(request: Request, path: str, name: str, done: str = "pause") -> Response:
    """To the page, which then tells what was `done`."""
    return RedirectResponse(address(root_of(request), path, name=name, done=done), 303)
