"""Reads the JSON bodies and the query parameters of requests. All errors are `InvalidInput`."""

from collections.abc import Mapping
from functools import partial
from typing import Final, cast

from quorker.admin.parsing import Json, exact_json, suggestion
from quorker.dashboard.api.schemas import LIMIT_MAX, Schema
from quorker.dashboard.forms import read_body, whole_number
from quorker.dashboard.routing import SiteRequest
from quorker.values.checks import shortened
from quorker.values.payload import PAYLOAD_BYTES_MAX
from quorker_core.errors import InvalidInput

BODY_BYTES_MAX: Final = 4 * PAYLOAD_BYTES_MAX  # Arguments are longer in JSON than in the store.


async def read_object(
    request: SiteRequest, schema: Schema, what: str, bytes_max: int = BODY_BYTES_MAX
) -> Mapping[str, Json]:
    """Parse the request body as a JSON object, and return its fields that are not null. Raises
    `InvalidInput` for a field that `schema` does not have."""
    return fields_of(await read_json(request, bytes_max), schema, what)


async def read_numbers(request: SiteRequest, schema: Schema, what: str) -> dict[str, int]:
    """Parse the request body as a JSON object whose values are whole numbers."""
    fields = await read_object(request, schema, what)
    return {name: field_value(fields, name, int, "a whole number") for name in fields}


async def read_json(request: SiteRequest, bytes_max: int = BODY_BYTES_MAX, if_empty: bytes = b"") -> Json:
    """Parse the request body as any JSON value. `if_empty` stands for a missing body."""
    body = await read_body(request, bytes_max, "body") or if_empty
    try:
        return await request.sources.compute(partial(exact_json, body))
    except InvalidInput:
        raise
    except ValueError as error:
        raise InvalidInput(f"the body is not JSON: {error}") from None
    except RecursionError:
        raise InvalidInput("the body is nested too deeply") from None


def fields_of(value: object, schema: Schema, what: str, where: str = "the body") -> Mapping[str, Json]:
    """Return the fields of a JSON object that are not null. A field must be in the schema."""
    known = list(schema["properties"])
    if not isinstance(value, dict):
        raise InvalidInput(f'{where} is no JSON object: write {{"{known[0]}": ...}}')
    fields = cast("dict[str, Json]", value)
    for name in fields:
        if name not in known:
            raise InvalidInput(f"{what} has no field {name[:100]!r}. {suggestion(name[:100], known)}")
    return {name: each for name, each in fields.items() if each is not None}


def field_value(fields: Mapping[str, Json], name: str, kind: type, advice: str) -> Json:
    """Return a field of this type, or the empty value of the type if the field is missing."""
    value = fields.get(name, kind())
    if type(value) is not kind:
        # A misplaced list or object may have hidden arguments.
        given = f"of the type {type(value).__name__}" if kind in (list, dict) else shortened(repr(value), 100)
        raise InvalidInput(f"{name} is {given}: write {advice}")
    return value


def read_limit(request: SiteRequest) -> int | None:
    """Return the number of rows in the parameter `limit`, or None if it is missing."""
    text = request.parameter("limit")
    limit = whole_number(text.removesuffix(".0"))
    if text and not 1 <= (limit or 0) <= LIMIT_MAX:
        raise InvalidInput(f"limit is {text!r}: give 1 to {LIMIT_MAX}")
    return limit
