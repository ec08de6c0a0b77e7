"""Encodes the results and the errors of the HTTP API."""

from __future__ import annotations

import json

from starlette.responses import Response

from quorker.admin.rows import json_fields
from quorker.admin.text import jsonable
from quorker.records import instant
from quorker_core.jobs.queries.rows import ReplyRow


def document(row: ReplyRow) -> dict[str, object]:
    """Return the JSON fields of a row. Each time in milliseconds, such as `created_wt`, is repeated
    in ISO 8601 under a name such as `created_at`."""
    fields = json_fields(row)
    times = {name.removesuffix("_wt"): instant(row[name]) for name in fields if name.endswith("_wt")}
    return {
        **fields,
        **{f"{name}_at": at.isoformat(timespec="milliseconds") if at else None for name, at in times.items()},
    }


def to_json(value: object) -> str:
    """Return JSON in ASCII, which can hold text that is not valid Unicode. Unlike `json.dumps`,
    this function lets other threads run while it encodes a large value."""
    return "".join(json.JSONEncoder().iterencode(jsonable(value)))


def json_response(value: object, status: int = 200, **headers: str) -> Response:
    return Response(to_json(value), status, headers, "application/json")


def error_response(status: int, code: str, message: str, **headers: str) -> Response:
    return json_response({"error": {"code": code, "message": message}}, status, **headers)
