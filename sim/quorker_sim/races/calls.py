"""Runs a user's function in a client, and turns its result or its error into an answer."""

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import fields, is_dataclass
from decimal import Decimal
from typing import Any, Final, NamedTuple, cast
from urllib.error import HTTPError

from quorker.isolation.error_rule import leaves_of
from quorker_sim.harness.user_lines import line_of
from quorker_sim.programs.network.http_exchanges import Exchange, recorded
from quorker_sim.world.violation import Violation, error_repr

RETURNED: Final = "ok"
ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")
MARKUP: Final = re.compile(r"<(style|script)\b.*?(?:</\1>|\Z)|<[^<>]*>", re.DOTALL | re.IGNORECASE)
DEPTH_MAX: Final = 8


class Answer(NamedTuple):
    status: int | str  # of HTTP, or `RETURNED`, or the class of an error
    value: object = None  # what a function has returned instead of a response
    detail: str = ""  # the error, or the body of a response that has failed

    @property
    def has_failed(self) -> bool:
        return self.status >= 400 if isinstance(self.status, int) else self.status != RETURNED

    def __str__(self) -> str:
        return f"status {self.status}" if isinstance(self.status, int) else self.status


def perform(
    function: Callable[..., object], arguments: Sequence[object], exchanges: list[Exchange]
) -> Answer | Awaitable[Answer]:
    """Add the call's requests to `exchanges`. Each call gets its own copy of the arguments, so that
    no cookie outlives a trial."""
    recorded.set(exchanges)
    try:
        result = function(*deepcopy(arguments))
        return _awaited(result, exchanges) if inspect.isawaitable(result) else _of_result(result)
    except Exception as error:  # noqa: BLE001  # It is the answer.
        return _of_error(error)


async def _awaited(result: Awaitable[object], exchanges: list[Exchange]) -> Answer:
    recorded.set(exchanges)  # A task does not share the context of `perform`.
    try:
        return _of_result(await result)
    except Exception as error:  # noqa: BLE001  # It is the answer.
        return _of_error(error)


def _status_of(response: object) -> int | None:
    """requests and httpx have `status_code`. urllib, urllib3 and aiohttp have `status`."""
    status = getattr(response, "status_code", None) or getattr(response, "status", None)
    return int(status) if isinstance(status, int) and hasattr(response, "headers") else None


def _of_result(result: object) -> Answer:
    if (status := _status_of(result)) is None:
        return Answer(RETURNED, _plain(result))
    body = getattr(result, "text", "") if status >= 400 else ""
    return Answer(status, detail=_text_of(body) if isinstance(body, str) else "")


def _text_of(body: str) -> str:
    """Return a body in one line. The markup of an error page would push its reason out of sight."""
    is_page = body.lstrip().lower().startswith(("<!doctype html", "<html"))
    return " ".join((MARKUP.sub(" ", body) if is_page else body).split())


def _of_error(group: Exception) -> Answer:
    if isinstance(error := leaves_of(group)[0], Violation):
        raise error
    if isinstance(error, HTTPError):  # It holds an open response, which nobody else can close.
        error.close()
    status = _status_of(getattr(error, "response", error))
    return Answer(status or type(error).__name__, detail=f"{error_repr(error):.200} at {line_of(error)}")


def _plain(value: object, depth: int = 0) -> object:
    """Return a result as dicts, lists and scalars, so that an id in it does not hide the rest."""
    if value is None or type(value) in (bool, int, float, str, Decimal):
        return value
    if depth < DEPTH_MAX:
        if isinstance(value, set | frozenset):
            return sorted((_plain(each, depth + 1) for each in cast("Any", value)), key=repr)
        if isinstance(value, Sequence) and not isinstance(value, str | bytes):
            return [_plain(each, depth + 1) for each in cast("Any", value)]
        if parts := _parts_of(value):
            return {str(name): _plain(each, depth + 1) for name, each in parts.items()}
    return ADDRESS.sub("", repr(value))


def _parts_of(value: Any) -> Mapping[Any, object]:
    if isinstance(value, Mapping):
        return cast("Mapping[Any, object]", value)
    if status := _status_of(value):
        return {"status": status}
    if is_dataclass(value):
        return {each.name: getattr(value, each.name) for each in fields(value)}
    attributes = getattr(value, "__dict__", {}).items()
    return {name: each for name, each in attributes if not name.startswith("_")}
