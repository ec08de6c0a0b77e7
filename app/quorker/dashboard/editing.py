"""Gives a waiting job other arguments. All else about it stays."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.cli.output import Row, json_text, jsonable
from quorker.dashboard.audit import record
from quorker.dashboard.forms import read_form
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of
from quorker.errors import JobNotFound
from quorker.hidden import hidden_in, with_hidden, without_hidden
from quorker.payload import PAYLOAD_BYTES_MAX, decode_call, encode_call, readable_call
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands.catalogue import EditJob
from quorker_core.jobs.tables.lifecycle import WAITING
from quorker_transport.client.session_driver import LEVEL_HINT
from quorker_transport.connection import Connection

FORM_BYTES_MAX: Final = 8 * PAYLOAD_BYTES_MAX  # JSON in the encoding of forms
REFUSALS: Final = {"wrong_state": "a worker has it", "bad_command": LEVEL_HINT}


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
        args, kwargs = without_hidden(*readable_call(job["args"]), hidden_in(job))
        why = why_not(job) or (
            "" if jsonable([args, kwargs]) == [args, kwargs] else "it has bytes as arguments"
        )
        if why:
            raise not_editable(job["id"], why)
        texts = {"args": json_text(args, 2), "kwargs": json_text(kwargs, 2)}
        return page(request, "edit.html", {**await self.pages.frame(), "job": job, "texts": texts})

    async def edit(self, request: Request) -> Response:
        """Raises `InvalidInput`, and `Rejected` if the job has started."""
        form = await read_form(request, FORM_BYTES_MAX)
        args, kwargs = _value(form.get("args", ""), list), _value(form.get("kwargs", ""), dict)
        job_id = request.path_params["job_id"]
        await edit_job(request, self.pages.connection, job_id, args, kwargs)
        return RedirectResponse(address(root_of(request), f"/jobs/{job_id}", done="edit"), 303)


def _value(text: str, kind: type[Any]) -> Any:
    try:
        found = json.loads(text or json.dumps(kind()))
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f"the arguments are not JSON: {error}") from None
    if not isinstance(found, kind):
        example = "[42]" if kind is list else '{"name": 42}'
        raise InvalidInput(f"the arguments are {text[:40]!r}: write {example}")
    return found


def why_not(found: Row) -> str:
    """Why a job cannot be edited, or "". `found`: from `job_details`."""
    return "" if found["state"] in WAITING else f"it is {found['state']}"


def not_editable(job_id: str, why: str) -> Rejected:
    return Rejected("not_editable", f"job {job_id} cannot be edited: {why}")


async def edit_job(
    request: Request, connection: Connection, job_id: str, args: list[Any], kwargs: dict[str, Any]
) -> None:
    """`<hidden>` keeps a hidden value.

    Raises `JobNotFound`, `BadPayload`, and `Rejected` if the job cannot be edited.
    """
    found = (await connection.query("job_details", {"job_id": job_id}, consistency="linearizable")).value
    if found is None:
        raise JobNotFound(f"there is no job {job_id}")
    if why := why_not(found):
        raise not_editable(job_id, why)
    call = with_hidden(args, kwargs, decode_call(found["args"]), hidden_in(found))
    packed = encode_call(*call, bytes_max=PAYLOAD_BYTES_MAX)
    await record(request, connection, f"Edit: job {job_id}", f"/jobs/{job_id}")
    try:
        await connection.submit(EditJob(job_id, packed))
    except Rejected as refused:
        if refused.reason not in REFUSALS:
            raise
        raise not_editable(job_id, REFUSALS[refused.reason]) from None
