"""Pages that change many jobs: all that match a search, or those that are selected."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import kinds
from quorker.admin.bulk import Step, change_jobs, change_step, changeable, states_to_change
from quorker.admin.counts import count_jobs
from quorker.admin.reads import run
from quorker.admin.search import time_limit
from quorker.admin.search_language import current_moment, read_moment, read_search
from quorker.dashboard.actions import action_of
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import user_of
from quorker.dashboard.pages import Pages
from quorker.dashboard.paging import whole_number
from quorker.dashboard.rendering import page
from quorker_core.errors import InvalidInput

COUNT_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class MatchingPages:
    """First a page that counts, then one for each step. The forms carry all that a step needs."""

    pages: Pages

    def routes(self) -> list[Route]:
        path = "/jobs/*/{action}"  # no id has a star
        return [Route(path, self.confirm), Route(path, self.change, methods=["POST"])]

    async def confirm(self, request: Request) -> Response:
        """Say how many jobs the button changes, or ask in which state they are meant."""
        action, query = action_of(request), request.query_params
        text, at = query.get("q", "").strip(), await current_moment(self.pages.connection, "linearizable")
        context: dict[str, Any] = {
            "action": action,
            "name": request.path_params["action"],
            "at": at,
            "ids": "",
            "choices": {},
            "is_complete": True,
        }
        if "all" not in query:
            ids = kinds.JOB.checked(query.getlist("id"))
            return await self._page(request, {**context, "ids": " ".join(ids), "count": len(ids)}, text)
        listed = read_search(text, at.now_wt)
        needs_state = not listed.states and not action.verb.states
        search = (
            listed
            if needs_state
            else changeable(read_search(text, at.now_wt), action.verb, action.states, at)
        )
        found = await run(self.pages.connection, count_jobs(search, is_over=time_limit(COUNT_SECONDS)))
        if needs_state:
            context["choices"] = {
                state: count for state, count in found.by["state"].most_common() if state in action.states
            }
        context |= {"count": found.total, "is_complete": found.is_complete}
        return await self._page(request, context, text)

    async def _page(self, request: Request, context: Mapping[str, Any], text: str) -> Response:
        return page(request, "change_many.html", {**await self.pages.frame(), **context, "q": text})

    async def change(self, request: Request) -> Response:
        """Carry out one step, and say how far all of them came."""
        action, form = action_of(request), await read_form(request)
        text, at = form["q"], read_moment(form["at"])
        if at is None:
            raise InvalidInput(f"at is {form['at']!r}: open the page with the button again")
        connection = self.pages.connection
        if ids := form["ids"].split():
            ids = kinds.JOB.checked(ids)
            states = states_to_change(read_search(text, at.now_wt), action.verb, action.states)
            step = Step.of(
                await change_jobs(connection, user_of(request), action.verb, dict.fromkeys(ids, states))
            )
        else:
            search, after = (
                changeable(read_search(text, at.now_wt), action.verb, action.states, at),
                form.get("after", ""),
            )
            step = await change_step(connection, user_of(request), action.verb, search, after)
        context = {
            "action": action,
            "name": request.path_params["action"],
            "at": at,
            "count": _number(form, "count"),
            "changed": _number(form, "changed") + step.changed,
            "left_alone": _number(form, "left_alone") + step.left_alone,
            "ids": " ".join(step.failed) if ids else "",
            "step": step,
        }
        return page(request, "changed_many.html", {**await self._frame(step), **context, "q": text})

    async def _frame(self, step: Step) -> Mapping[str, Any]:
        """Empty after an error: the cluster may not answer for the frame either."""
        return {} if step.error else await self.pages.frame()


def _number(form: Mapping[str, str], name: str) -> int:
    text = form.get(name, "0")
    number = whole_number(text)
    if number is None:
        raise InvalidInput(f"{name} is {text!r}: open the page with the button again")
    return number
