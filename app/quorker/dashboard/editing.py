"""Gives a waiting job other arguments. All else about it stays."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.cli.output import Row, json_text
from quorker.cli.values import exact_json
from quorker.dashboard.audit import record
from quorker.dashboard.edited_arguments import StoredArguments
from quorker.dashboard.forms import read_form
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of
from quorker.errors import JobNotFound
from quorker.values.hidden import hidden_in
from quorker.values.payload import PAYLOAD_BYTES_MAX, call_values, encode_call
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands.catalogue import EditJob
from quorker_core.jobs.tables.lifecycle import WAITING
from quorker_transport.client.session_driver import LEVEL_HINT
from quorker_transport.connection import Connection

FORM_BYTES_MAX: Final = 8 * PAYLOAD_BYTES_MAX  # JSON in the encoding of forms
REFUSALS: Final = {"wrong_state": "a worker has it", "bad_command": LEVEL_HINT}
MESSAGE_FIELDS: Final = frozenset({"args", "kwargs", "message"})
"""The keyword arguments of a Celery or Dramatiq job. `args` and `kwargs` are only labels."""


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
            raise not_editable(job["id"], why)
        stored = StoredArguments(job)
        texts = {"args": _form_text(stored.shown_args), "kwargs": _form_text(stored.shown_kwargs)}
        context = {"job": job, "texts": texts, "inexact": stored.inexact_names()}
        return page(request, "edit.html", {**await self.pages.frame(), **context})

    async def edit(self, request: Request) -> Response:
        """Raises `InvalidInput`, and `Rejected` if the job has started."""
        form = await read_form(request, FORM_BYTES_MAX)
        args, kwargs = _value(form.get("args"), list), _value(form.get("kwargs"), dict)
        job_id = request.path_params["job_id"]
        await edit_job(request, self.pages.connection, job_id, args, kwargs)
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


def why_not(found: Row) -> str:
    """Why a job cannot be edited, or "". `found`: from `job_details`."""
    if found["state"] not in WAITING:
        return f"it is {found['state']}"
    args, kwargs = call_values(found)
    if args is None or kwargs is None:
        return "its arguments are in a format that the dashboard cannot read"
    if not args and kwargs.keys() == MESSAGE_FIELDS and "message" in hidden_in(found):
        return (
            "it is a message of Celery or Dramatiq, whose worker reads the arguments from the serialized "
            "message. Cancel the job and send the task again"
        )
    return ""


def not_editable(job_id: str, why: str) -> Rejected:
    return Rejected("not_editable", f"job {job_id} cannot be edited: {why}")


async def edit_job(
    request: Request,
    connection: Connection,
    job_id: str,
    args: list[Any] | None,
    kwargs: dict[str, Any] | None,
) -> None:
    """Replace the arguments of a job. None is a field that the request does not have.

    Raises `JobNotFound`, `InvalidInput`, and `Rejected` if the job cannot be edited.
    """
    found = (await connection.query("job_details", {"job_id": job_id}, consistency="linearizable")).value
    if found is None:
        raise JobNotFound(f"there is no job {job_id}")
    if why := why_not(found):
        raise not_editable(job_id, why)
    encode_call(args or [], kwargs or {}, bytes_max=FORM_BYTES_MAX)  # refuses what is nested too deeply
    call = StoredArguments(found).edited(args, kwargs)
    packed = encode_call(*call, bytes_max=PAYLOAD_BYTES_MAX)
    await record(request, connection, f"Edit: job {job_id}", f"/jobs/{job_id}")
    try:
        await connection.submit(EditJob(job_id, packed))
    except Rejected as refused:
        if refused.reason not in REFUSALS:
            raise
        raise not_editable(job_id, REFUSALS[refused.reason]) from None
