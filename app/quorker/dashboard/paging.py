"""Reads of long lists, a page at a time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeVar

from starlette.requests import Request

from quorker_core.errors import QuorkerError
from quorker_transport.connection import Connection

T = TypeVar("T")

ROWS: Final = 100


def one_page(request: Request, rows: Sequence[T]) -> tuple[Sequence[T], int | None]:
    """The rows from `start` in the address on, and the `start` of the next page if there is one."""
    start = first_rank(request)
    following = start + ROWS
    return rows[start:following], following if len(rows) > following else None


def first_rank(request: Request) -> int:
    return whole_number(request.query_params.get("start", ""), 9) or 0


def whole_number(text: str, digits_max: int = 18) -> int | None:
    """A number out of an address or a form; None for any other text."""
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= digits_max else None


async def newer(connection: Connection, query: str, args: dict[str, Any], otherwise: Any) -> Any:
    """The value of a query that members of 0.1.0 refuse."""
    try:
        return (await connection.query(query, args)).value
    except QuorkerError:
        return otherwise
