"""Implements the responses that are sent in chunks: server-sent events, and exports of jobs."""

import csv
import io
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, TypeAlias

import trio
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Message, Receive, Scope, Send

from quorker.admin import reads
from quorker.admin.events import JobChanges
from quorker.admin.search import JobSearch, walk_page
from quorker.admin.search_language import current_search, search_of
from quorker.admin.text import instant_text
from quorker.dashboard.api.responses import STALE_HEADER, document, to_json
from quorker.dashboard.api.spreadsheets import json_cell, text_cell
from quorker.dashboard.guard import has_login_ended
from quorker.dashboard.routing import DOWNLOAD, Quota, SiteRequest
from quorker.records import result_value
from quorker.values.hidden import shown_values
from quorker.values.printable import printable
from quorker_core.errors import QuorkerError
from quorker_core.jobs.queries.rows import JobSummaryRow

INTERVAL_SECONDS: Final = 1.0
SILENT_SECONDS: Final = 15.0  # After this silence, an empty event keeps the connection open.
EVENT_STREAMS: Final = Quota("event streams", 100)
EXPORTS: Final = Quota("exports", 16)
# The reader of an export has this long for each part. It can be long, because exports are few.
STALLED_SECONDS: Final = 3600.0
PART_CHARS: Final = 64 * 1024
ROWS_AT_A_TIME: Final = 250
COLUMNS: Final = (
    *("id", "state", "task", "args", "kwargs", "queue", "priority", "tags"),
    *("created (UTC)", "changed (UTC)", "failures", "error", "message", "tenant", "result"),
)
BYTE_ORDER_MARK: Final = "\ufeff"
"""Excel reads a file as UTF-8 only if it begins with this mark."""


class _Stream(StreamingResponse):
    """A response that counts against a quota while it is sent."""

    def __init__(
        self, quota: Quota, chunks: AsyncGenerator[str], media: str, headers: Mapping[str, str]
    ) -> None:
        super().__init__(chunks, 200, headers, media)
        self._quota = quota
        self._chunks = chunks

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with aclosing(self._chunks):
            if scope["method"] == "HEAD":
                await self._chunks.aclose()
            # From ASGI 2.4 on, Starlette notices a disconnect only when it sends, and a silent
            # stream would keep its place until then.
            watching = {**scope, "asgi": {"spec_version": "2.3"}}
            with self._quota.held_by(Request(scope)):
                await super().__call__(watching, receive, send)


# Events -----------------------------------------------------------------------------------------


async def events(request: SiteRequest) -> Response:
    """Send all changes after `Last-Event-ID`, or from now on. Raises `InvalidInput`."""
    terms = [(name, request.parameter(name)) for name in ("task", "queue") if name in request.query_params]
    wanted = search_of(terms, now_wt=0)
    connection = request.connection
    last = request.headers.get("last-event-id") or request.parameter("after")
    changes = JobChanges.after(connection, last) if last else await JobChanges.from_now(connection)
    unbuffered = {"X-Accel-Buffering": "no"}  # Without this header, nginx delays the events.
    return _Stream(EVENT_STREAMS, _events(request, changes, wanted), "text/event-stream", unbuffered)


async def _events(request: SiteRequest, changes: JobChanges, wanted: JobSearch) -> AsyncGenerator[str]:
    """Poll for changed jobs, and yield them as server-sent events. Only the last event of each poll
    has an id, so a client whose connection breaks gets that whole poll again, and misses nothing.
    """
    yield f"retry: {INTERVAL_SECONDS * 1000:.0f}\nid: {changes.cursor}\n\n"
    sent_at = trio.current_time()
    while True:
        try:
            rows = await changes.read()
        except QuorkerError:  # The connection is moving to another member.
            rows = None
        if has_login_ended(request):
            return
        texts = await request.sources.compute(partial(_event_texts, rows, wanted)) if rows else []
        if texts:
            texts[-1] = f"id: {changes.cursor}\n{texts[-1]}"
        elif trio.current_time() - sent_at > SILENT_SECONDS:
            texts = [f"id: {changes.cursor}\n\n"]
        if texts:
            sent_at = trio.current_time()
            yield "".join(texts)
        await trio.sleep(INTERVAL_SECONDS)


def _event_texts(rows: Sequence[JobSummaryRow], wanted: JobSearch) -> list[str]:
    return [f"event: job\ndata: {to_json(document(row))}\n\n" for row in rows if wanted.matches_names(row)]


# Exports ----------------------------------------------------------------------------------------


class _Export(_Stream):
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_as_download(message: Message) -> None:
            is_first = message["type"] == "http.response.start"
            await send({**message, DOWNLOAD: STALLED_SECONDS} if is_first else message)

        await super().__call__(scope, receive, send_as_download)


async def export_csv(request: SiteRequest) -> Response:
    head = BYTE_ORDER_MARK + _csv_text([COLUMNS])
    return await _export(request, "text/csv; charset=utf-8", head, _csv_rows)


async def export_lines(request: SiteRequest) -> Response:
    return await _export(request, "application/jsonl", "", _json_lines)


Encoder: TypeAlias = Callable[[SiteRequest, Sequence[JobSummaryRow]], Awaitable[tuple[str, int]]]
"""An encoder converts rows to the text of an export. It may convert only the first few rows, so it
returns both the text and the number of converted rows."""


async def _csv_rows(request: SiteRequest, rows: Sequence[JobSummaryRow]) -> tuple[str, int]:
    results = await request.run(reads.results([row.id for row in rows]))
    text = await request.sources.compute(lambda: _csv_text(map(_cells, rows, results, strict=False)))
    return text, len(results)


async def _json_lines(request: SiteRequest, rows: Sequence[JobSummaryRow]) -> tuple[str, int]:
    text = await request.sources.compute(lambda: "".join(to_json(document(row)) + "\n" for row in rows))
    return text, len(rows)


async def _export(request: SiteRequest, media: str, head: str, encode: Encoder) -> Response:
    """Send the jobs that match the search as a file. Raises `InvalidInput`."""
    search = await current_search(request.connection, request.parameter("q"))
    # Read the first page before the response begins, while an error can still set the HTTP status.
    first_page = await request.run(walk_page(search, ROWS_AT_A_TIME))
    headers = {"Content-Disposition": "attachment"}
    if why := request.staleness(await request.sources.status.get(None)):
        headers[STALE_HEADER] = why
    else:  # The header cannot say later that the rest of the file is out of date.
        request.accepts_older_data = False

    async def chunks() -> AsyncGenerator[str]:
        yield head
        rows, after = first_page
        while True:
            async with aclosing(_encoded(request, rows, encode)) as parts:
                async for text in parts:
                    yield text
            if not after:
                return
            rows, after = await request.run(walk_page(search, ROWS_AT_A_TIME, after))

    return _Export(EXPORTS, chunks(), media, headers)


async def _encoded(
    request: SiteRequest, rows: Sequence[JobSummaryRow], encode: Encoder
) -> AsyncGenerator[str]:
    for group in reads.argument_groups(rows):
        left = await request.run(reads.with_all_arguments(group))
        while left:
            text, count = await encode(request, left)
            left = left[count:]
            for start in range(0, len(text), PART_CHARS):
                yield text[start : start + PART_CHARS]


def _csv_text(rows: Iterable[Sequence[object]]) -> str:
    text = io.StringIO()
    csv.writer(text).writerows(rows)
    return text.getvalue()


def _cells(job: JobSummaryRow, result: bytes | None) -> list[object]:
    args, kwargs = shown_values(job)
    return [
        *(text_cell(job.id), text_cell(printable(job.state or "")), text_cell(job.task)),
        *(json_cell(args), json_cell(kwargs)),
        *(text_cell(job.queue or ""), job.priority, text_cell(printable(", ".join(job.tags)))),
        *(instant_text(job.created_wt), instant_text(job.state_wt), job.failures),
        *(text_cell(printable(each)) for each in (*(job.error or ("", "")), job.tenant)),
        "" if result is None else json_cell(result_value(result)),
    ]
