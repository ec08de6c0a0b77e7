"""Declares the responses of the HTTP API that are not rows of the store, and encodes all results.

`schemas` makes the OpenAPI description from these classes. The text in an annotation describes its
field there.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal, TypeAlias

from starlette.responses import Response

from quorker.admin.members import MemberRow
from quorker.admin.rows import StoreLimitsRow, json_fields
from quorker.admin.text import iso_text, jsonable
from quorker_core.jobs.queries.rows import ReplyRow
from quorker_core.member.findings import Finding

STALE_HEADER: Final = "Quorker-Stale"
Ending: TypeAlias = Literal["succeeded", "failed", "deleted", "pending"]


class ChangedResponse(ReplyRow):
    id: str
    changed: bool


class MemberChangedResponse(ReplyRow):
    id: int
    changed: bool


class RuleSetResponse(ChangedResponse):
    warnings: Sequence[str] = ()


class EnqueuedResponse(ReplyRow):
    id: str
    warnings: Sequence[str] = ()


class EnqueuedManyResponse(ReplyRow):
    ids: Sequence[str]
    warnings: Sequence[str] = ()


class SignalledResponse(ReplyRow):
    id: str
    signal: str


class ResultResponse(ReplyRow):
    id: str
    outcome: Ending
    result: Annotated[object, "What the task returned."]
    message: Annotated[str, "Why there is no result."]


class ValueCount(ReplyRow):
    value: str
    jobs: int


class CountsResponse(ReplyRow):
    matches: int
    is_complete: Annotated[bool, "False if only the newest jobs were counted in the time."]
    counts: Sequence[ValueCount]


class ChangedManyResponse(ReplyRow):
    changed: int
    left_alone: Annotated[int, "Jobs that changed meanwhile, or cannot be restored."]
    error: Annotated[str, "Why it stopped early, or empty."]
    next: Annotated[str, "`after` of the next call, empty at the end."]
    warnings: Annotated[Sequence[str], "What a delete did to other jobs and batches."] = ()


class StoreResponse(ReplyRow):
    jobs: int
    state_bytes: int
    limits: StoreLimitsRow


class ResumedResponse(ReplyRow):
    queues: Sequence[str]
    schedules: Sequence[str]


class HealthResponse(ReplyRow):
    ok: Annotated[bool, "True if there are no findings."]
    findings: Sequence[Finding]


class ClusterResponse(ReplyRow):
    leader: int | None
    term: int
    survives: str
    members: Sequence[MemberRow]
    jobs: Mapping[str, int]


def document(row: ReplyRow) -> dict[str, object]:
    """Return the JSON fields of a row. Each time in milliseconds, such as `created_wt`, is repeated
    in ISO 8601 under a name such as `created_at`."""
    fields = json_fields(row)
    times = [name for name in fields if name.endswith("_wt")]
    return fields | {f"{name.removesuffix('_wt')}_at": iso_text(row[name]) or None for name in times}


def to_json(value: object) -> str:
    """Return JSON in ASCII, which can hold text that is not valid Unicode. Unlike `json.dumps`,
    this function lets other threads run while it encodes a large value."""
    return "".join(json.JSONEncoder().iterencode(jsonable(value)))


def json_response(value: object, status: int = 200, **headers: str) -> Response:
    return Response(to_json(value), status, headers, "application/json")


def error_response(status: int, code: str, message: str, **headers: str) -> Response:
    return json_response({"error": {"code": code, "message": message}}, status, **headers)
