"""Messages of kombu as jobs of quorker or as mail, and back."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

import kombu.utils.json

from quorker.values.payload import decode_call, decode_result
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import JobGrant, NewJob
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER
from quorker_core.wire.records import pack

_json: Any = kombu.utils.json  # writes dates, decimals and UUIDs, too

ACKNOWLEDGED_MS: Final = 10 * 60 * 1000  # the store keeps it for people; memory limits how long
TAG_CHARS_MAX: Final = 64  # of a job
NOT_HELD: Final = 0  # the delivery tag of mail, which no grant has
NO_TASK: Final = "celery.message"
_NOT_IN_TASK: Final = re.compile(r"[^A-Za-z0-9_.:-]")
_SHOWN: Final = {"args": "argsrepr", "kwargs": "kwargsrepr"}
"""Shown arguments of the job, and the headers that have them."""


def job_of(message: Mapping[str, Any], queue: str) -> NewJob:
    headers: dict[str, Any] = dict(message["headers"])
    properties: Mapping[str, Any] = message["properties"]
    task, task_id = str(headers.get("task") or NO_TASK), str(headers.get("id") or "")
    shown = {name: str(headers.pop(header, "")) for name, header in _SHOWN.items()}
    rest = {**message, "headers": headers}
    body = rest.pop("body")
    args = pack(((), {**shown, "message": (_packed(rest), body)}))  # a call, of text and bytes only
    if len(args) > bounds.WIDE_VALUE_MAX:
        raise InvalidInput(
            f"the message of task {task} has {len(args)} bytes, at most {bounds.WIDE_VALUE_MAX}: store large "
            "data elsewhere and pass its key"
        )
    return NewJob(
        _NOT_IN_TASK.sub("-", task)[: bounds.TASK_CHARS_MAX],
        args,
        queue,
        priority=_priority(properties),
        at_wt=_due_wt(headers.get("eta")),
        headers=((HIDDEN_HEADER, "message"),),
        tags=tags_of(task_id),
        retention_ms=ACKNOWLEDGED_MS,
    )


def _packed(envelope: Mapping[str, Any]) -> bytes | str:
    """JSON takes three times as long, but only it knows dates and the types that users register."""
    try:
        return pack(envelope)
    except InvalidInput:
        return str(_json.dumps(envelope))


def tags_of(task_id: str) -> tuple[str, ...]:
    """By which the job of a task is found."""
    return (task_id,) if 0 < len(task_id) <= TAG_CHARS_MAX else ()


def message_of(grant: JobGrant) -> dict[str, Any]:
    """Raises `BadPayload` or `ValueError` for a job that is no message."""
    _, shown = decode_call(grant.args)
    try:
        rest, body = shown["message"]
        message: dict[str, Any] = _json.loads(rest) if type(rest) is str else decode_result(rest)
        info = message["properties"]["delivery_info"]
    except (KeyError, TypeError) as error:
        raise ValueError("it was not sent by Celery") from error
    message["body"] = body
    message["headers"] |= {header: shown[name] for name, header in _SHOWN.items() if shown.get(name)}
    message["properties"]["delivery_tag"] = grant.token
    if grant.deliveries > 1:
        info["redelivered"] = True
    return message


def mail_of(message: Mapping[str, Any]) -> bytes:
    return str(_json.dumps(message)).encode()


def message_in(mail: bytes) -> dict[str, Any]:
    message: dict[str, Any] = _json.loads(mail)
    message["properties"]["delivery_tag"] = NOT_HELD
    return message


def _priority(properties: Mapping[str, Any]) -> int:
    priority = properties.get("priority") or 0
    return max(-bounds.PRIORITY_MAX, min(int(priority), bounds.PRIORITY_MAX))


def _due_wt(eta: object) -> int | None:
    """The instant in ms. The worker waits for one without a time zone, which only it knows."""
    if not isinstance(eta, str):
        return None
    due = datetime.fromisoformat(eta)
    return None if due.tzinfo is None else max(0, int(due.timestamp() * 1000))
