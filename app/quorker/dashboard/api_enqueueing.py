"""Reads a job to enqueue from the body and headers of a request."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

import trio
from starlette.requests import Request

from quorker.admin import reads
from quorker.admin.enqueueing import JobRequest, prepare_jobs
from quorker.admin.parsing import exact_json, suggestion
from quorker.admin.reads import run
from quorker.dashboard.forms import read_body
from quorker.values.payload import PAYLOAD_BYTES_MAX, call_values
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_transport.connection import Connection

BODY_BYTES_MAX: Final = 4 * PAYLOAD_BYTES_MAX  # arguments are longer in JSON than in the store
KEY_MS: Final = 24 * 3600 * 1000
OPTIONS: Final = ("queue", "priority", "delay", "at", "timeout", "retries", "after", "tags", "hide")
FIELDS: Final = ("task", "args", "kwargs", "unchecked", *OPTIONS)


async def enqueue(request: Request, connection: Connection) -> str:
    """Enqueue the job and return its id; with a key that is taken, that of the first job.

    Raises `InvalidInput`, and `Rejected` if the key belongs to another call.
    """
    body = read_object(await read_body(request, BODY_BYTES_MAX, "body"), FIELDS, "a job")
    key = request.headers.get("idempotency-key")
    remedy = None if value_of_field(body, "unchecked", bool, "true or false") else 'Send "unchecked": true'
    (new,) = await run(connection, prepare_jobs([_read_job(body, key)], remedy))
    new = new._replace(unique_ms=KEY_MS) if key else new
    job_id: str = (await connection.submit(EnqueueJobs((new,))))[0]
    if key:
        await _check_same_call(connection, job_id, new)
    return job_id


def read_object(body: bytes, known: Sequence[str], what: str) -> Mapping[str, Any]:
    """The fields of a JSON object, without those that are null. Raises `InvalidInput`, also for a
    field that `what` does not have."""
    try:
        found = exact_json(body)
    except InvalidInput:
        raise
    except ValueError as error:
        raise InvalidInput(f"the body is not JSON: {error}") from None
    except RecursionError:
        raise InvalidInput("the body is nested too deeply") from None
    if not isinstance(found, dict):
        raise InvalidInput(f'the body is no JSON object: write {{"{known[0]}": ...}}')
    fields: dict[str, Any] = found  # pyright: ignore[reportUnknownVariableType]  # narrowed to Unknown
    for name in fields:
        if name not in known:
            raise InvalidInput(f"{what} has no field {name!r}. {suggestion(name, known)}")
    return {name: value for name, value in fields.items() if value is not None}


def _read_job(body: Mapping[str, Any], key: str | None) -> JobRequest:
    args = value_of_field(body, "args", list, "a list")
    kwargs = value_of_field(body, "kwargs", dict, "an object")
    options = {name: value for name, value in body.items() if name in OPTIONS}
    if "at" in options:
        options["at"] = _instant(options["at"])
    return JobRequest(task=body.get("task", ""), args=args, kwargs=kwargs, options={**options, "unique": key})


def value_of_field(body: Mapping[str, Any], name: str, kind: type[Any], advice: str) -> Any:
    """The value of a field; an empty one if it is left out."""
    value = body.get(name, kind())
    if type(value) is not kind:
        raise InvalidInput(f"{name} is {value!r}: write {advice}")
    return value


def _instant(value: Any) -> datetime:
    try:
        found = datetime.fromisoformat(value)
    except (TypeError, ValueError):
        found = None
    if found is None or found.utcoffset() is None:
        raise InvalidInput(f"at is {value!r}: write a time with its zone, 2027-01-01T12:00:00+00:00")
    return found


async def _check_same_call(connection: Connection, job_id: str, new: NewJob) -> None:
    """A key that was used for something else is a mistake of the caller, who would wait for the
    wrong job."""
    found = None
    with trio.move_on_after(2), suppress(QuorkerError):  # an error would suggest that no job is stored
        found = await run(connection, reads.find_job(job_id, "local"))
    call = {"args": new.args, "args_size": len(new.args)}
    if found is not None and (found.task, call_values(found.reply)) != (new.task, call_values(call)):
        raise Rejected("key_taken", f"{new.unique_key!r} is the key of job {job_id}, which is another call")
