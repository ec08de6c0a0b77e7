"""What the buttons do: each changes one job, and shows what became of it."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from quorker.admin import changes
from quorker.admin.reads import run
from quorker.dashboard.guard import user_of
from quorker.dashboard.job_actions import ACTIONS, Action
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of


@dataclass(frozen=True, slots=True)
class Actions:
    """Changes over the connection of the pages."""

    pages: Pages

    async def confirm_job(self, request: Request) -> Response:
        """Ask before something of a job is lost."""
        action = action_of(request)
        job = await self.pages.find_job(request.path_params["job_id"])
        context = {"job": job, "action": action, "name": request.path_params["action"]}
        return page(request, "confirm.html", {**await self.pages.frame(), **context})

    async def change_job(self, request: Request) -> Response:
        """Raises `JobNotFound`."""
        action, job_id = action_of(request), request.path_params["job_id"]
        result = await run(
            self.pages.connection, changes.change_job(user_of(request), action.verb, job_id, action.states)
        )
        done = request.path_params["action"] if result.ending == "changed" else "unchanged"
        return RedirectResponse(address(root_of(request), f"/jobs/{job_id}", done=done), 303)


def action_of(request: Request) -> Action:
    """The action that the address names. Raises `HTTPException` for one that does not exist."""
    try:
        return ACTIONS[request.path_params["action"]]
    except KeyError:
        raise HTTPException(404) from None
