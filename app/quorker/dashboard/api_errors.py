"""Errors of the HTTP API: one shape, a status and a stable word for each kind."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import Any, Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from quorker.admin.text import jsonable
from quorker.errors import (
    BatchNotFound,
    Busy,
    InvalidInput,
    JobNotFound,
    NotApplied,
    RecurringNotFound,
    Rejected,
    ServerNotFound,
    Unknown,
)

KINDS: Final[tuple[tuple[type[Exception], int, str], ...]] = (
    (InvalidInput, 400, "invalid"),
    *((kind, 404, "not_found") for kind in (JobNotFound, RecurringNotFound, ServerNotFound, BatchNotFound)),
    (Rejected, 409, "rejected"),
    (Busy, 503, "busy"),
    (NotApplied, 503, "not_applied"),
    (Unknown, 503, "unknown"),
)
"""The first that fits, also for pages. After `not_applied` and `busy` nothing has changed, after
`unknown` it may have."""


def json_answer(value: object, status: int = 200, **headers: str) -> Response:
    """ASCII, so that text of jobs that is not valid Unicode can be sent, too."""
    text = json.dumps(jsonable(value))
    return Response(text, status, headers, "application/json")


def error_answer(status: int, code: str, message: str, **headers: str) -> Response:
    return json_answer({"error": {"code": code, "message": message}}, status, **headers)


async def answer_error(request: Request, error: Exception) -> Response:
    """The answer to a request that raised."""
    if isinstance(error, HTTPException):
        code = HTTPStatus(error.status_code).phrase.lower().replace(" ", "_")
        return error_answer(error.status_code, code, error.detail, **_headers(error.headers))
    if isinstance(error, Rejected):
        return error_answer(409, error.reason, error.detail or error.reason)
    for kind, status, code in KINDS:
        if isinstance(error, kind):
            return error_answer(status, code, str(error).removeprefix("--"))
    return error_answer(500, "internal", "This is a fault of quorker: the log of the dashboard has more.")


def _headers(given: Any) -> dict[str, str]:
    return dict(given or {})
