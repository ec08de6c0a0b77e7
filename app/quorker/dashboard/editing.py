"""Gives a waiting job other arguments. All else about it stays."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.admin.editing import StoredArguments, edit_job, not_editable, why_not
from quorker.admin.parsing import exact_json
from quorker.admin.reads import run
from quorker.admin.text import json_text
from quorker.dashboard.forms import read_form
from quorker.dashboard.guard import user_of
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of
from quorker.values.payload import PAYLOAD_BYTES_MAX
from quorker_core.errors import InvalidInput

FORM_BYTES_MAX: Final = 8 * PAYLOAD_BYTES_MAX  # JSON in the encoding of forms


@dataclass(frozen=True, slots=True)
class EditingPages:
    """Shows the arguments as JSON, and stores what was made of them."""

    pages: Pages

    def routes(self) -> list[Route]:
        path = "/jobs/{job_id}/edit"
        return [Route(path, self.ask), Route(path, self.edit, methods=["POST"])]

    async def ask(self, request: Request) -> Response:
        """Raises `JobNotFound`, and `Rejected` if the job cannot be edited."""
        job = await self.pages.find_job(request.path_params["job_id"])
        if why := why_not(job):
            raise not_editable(job.id, why)
        stored = StoredArguments(job)
        texts = {"args": _form_text(stored.shown_args), "kwargs": _form_text(stored.shown_kwargs)}
        context = {"job": job, "texts": texts, "inexact": stored.inexact_names()}
        return page(request, "edit.html", {**await self.pages.frame(), **context})

    async def edit(self, request: Request) -> Response:
        """Raises `InvalidInput`, and `Rejected` if the job has started."""
        form = await read_form(request, FORM_BYTES_MAX)
        args, kwargs = _value(form.get("args"), list), _value(form.get("kwargs"), dict)
        job_id = request.path_params["job_id"]
        await run(self.pages.connection, edit_job(user_of(request), job_id, args, kwargs))
        return RedirectResponse(address(root_of(request), f"/jobs/{job_id}", done="edit"), 303)


def _form_text(value: object) -> str:
    """Return JSON without invisible characters. The page would replace them with Python's escapes,
    such as `\\xa0`, which are not JSON."""
    text = json_text(value, 2)
    return "".join([each if each.isprintable() or each == "\n" else json.dumps(each)[1:-1] for each in text])


def _value(text: str | None, kind: type[Any]) -> Any:
    """Parse a field of the form. A missing field is None, and a cleared field is empty."""
    if text is None:
        return None
    try:
        found = exact_json(text) if text.strip() else kind()
    except InvalidInput:
        raise
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f"the arguments are not JSON: {error}") from None
    if not isinstance(found, kind):
        example = "[42]" if kind is list else '{"name": 42}'
        raise InvalidInput(f"the arguments are {text[:40]!r}: write {example}")
    return found
