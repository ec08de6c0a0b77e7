"""Changes of jobs as server-sent events, which browsers resume by themselves."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from quorker.admin.events import JobChanges
from quorker.admin.rows import JobRow
from quorker.admin.search_language import search_of
from quorker.admin.text import jsonable
from quorker_core.errors import QuorkerError
from quorker_transport.connection import Connection

INTERVAL_SECONDS: Final = 1.0
SILENT_SECONDS: Final = 15.0  # then a comment shows that the connection still works
HEADERS: Final = {"X-Accel-Buffering": "no"}  # else nginx holds events back


async def stream(request: Request, connection: Connection) -> Response:
    """All changes after `Last-Event-ID`, or from now on. Raises `InvalidInput`."""
    query = request.query_params
    search = search_of([(name, query[name]) for name in ("task", "queue") if name in query], now_wt=0)
    last = request.headers.get("last-event-id") or query.get("after", "")
    changes = JobChanges.after(connection, last) if last else await JobChanges.from_now(connection)
    return StreamingResponse(_events(changes, search.matches_names), 200, HEADERS, "text/event-stream")


async def _events(changes: JobChanges, is_wanted: Callable[[JobRow], bool]) -> AsyncGenerator[str]:
    """Only the last event of a read has an id, so that a broken connection misses none: it repeats
    those of that read."""
    yield f"retry: {INTERVAL_SECONDS * 1000:.0f}\nid: {changes.cursor}\n\n"
    heard = trio.current_time()
    while True:
        try:
            rows = await changes.read()
        except QuorkerError:  # the connection moves to another member
            rows = None
        texts = [_event(row) for row in rows or () if is_wanted(row)]
        if texts:
            texts[-1] = f"id: {changes.cursor}\n{texts[-1]}"
        elif trio.current_time() - heard > SILENT_SECONDS:
            texts = [f"id: {changes.cursor}\n\n"]
        if texts:
            heard = trio.current_time()
            yield "".join(texts)
        await trio.sleep(INTERVAL_SECONDS)


def _event(row: JobRow) -> str:
    return f"event: job\ndata: {json.dumps(jsonable(row.document()))}\n\n"
