"""The jobs that match a search as a file, for spreadsheets or programs."""

from __future__ import annotations

import csv
import io
import json
import re
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import JobRow
from quorker.admin.search import search_page
from quorker.admin.search_language import current_search
from quorker.admin.text import instant_text, json_text, jsonable
from quorker.dashboard.api_parameters import check_parameters
from quorker_core.jobs.queries.search import ROWS_MAX
from quorker_transport.connection import Connection

COLUMNS: Final = (
    *("id", "state", "task", "args", "kwargs", "queue", "priority", "tags"),
    *("created (UTC)", "changed (UTC)", "failures", "error", "message"),
)
BYTE_ORDER_MARK: Final = "\ufeff"
"""Without it, Excel does not read UTF-8."""
COMPUTED: Final = re.compile(r"[=+\-@\t\r\n\uff1d\uff0b\uff0d\uff20]|[\d.,]+(E\d+)?\Z", re.IGNORECASE)
"""What a spreadsheet takes for a formula or a number, such as the id 000000000E053."""


async def export(request: Request, connection: Connection) -> Response:
    """A CSV file, or a JSON document a line, as the address ends. Raises `InvalidInput`."""
    kind = request.url.path.rpartition(".")[2]
    check_parameters(request, "q")
    search = await current_search(connection, request.query_params.get("q", ""))
    # Read before the answer begins, because later an error has no status.
    page = await run(connection, search_page(search, ROWS_MAX))

    async def pieces() -> AsyncIterator[str]:
        rows, after = page
        yield _csv_text([COLUMNS], BYTE_ORDER_MARK) if kind == "csv" else ""
        while True:
            documents = [await run(connection, reads.with_all_arguments(row)) for row in rows]
            yield _csv_text(map(_cells, documents)) if kind == "csv" else _json_lines(documents)
            if not after:
                return
            rows, after = await run(connection, search_page(search, ROWS_MAX, after))

    media = "text/csv; charset=utf-8" if kind == "csv" else "application/jsonl"
    headers = {"Content-Disposition": "attachment"}  # browsers take the name from the address
    return StreamingResponse(pieces(), 200, headers, media)


def _json_lines(documents: Sequence[JobRow]) -> str:
    return "".join([json.dumps(jsonable(each)) + "\n" for each in documents])


def _csv_text(rows: Any, start: str = "") -> str:
    text = io.StringIO()
    csv.writer(text).writerows(rows)
    return start + text.getvalue()


def _cells(job: JobRow) -> list[object]:
    error_type, message = job.error or ("", "")
    cells = (
        *(job.id, job.state or "", job.task, *map(json_text, job.shown_arguments())),
        *(job.queue, job.priority, ", ".join(job.tags)),
        *(
            instant_text(job.created_wt),
            instant_text(job.state_wt),
            job.failures,
            error_type,
            message,
        ),
    )
    return [_as_text(cell) if isinstance(cell, str) else cell for cell in cells]


def _as_text(text: str) -> str:
    """The apostrophe tells spreadsheets that a cell is text."""
    return f"'{text}" if COMPUTED.match(text) else text
