"""The page of the locks: who holds each, and who waits."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import LockRow, WorkerRow
from quorker.admin.text import lock_end
from quorker.dashboard.pages import Pages
from quorker.dashboard.paging import ROWS, first_rank
from quorker.dashboard.rendering import page


@dataclass(frozen=True, slots=True)
class LockPage:
    """Reads over the connection of the pages."""

    pages: Pages

    async def show(self, request: Request) -> Response:
        """In the order in which they were first taken."""
        connection = self.pages.connection
        rows = await run(connection, reads.locks(ROWS, str(first_rank(request))))
        sessions = (
            {row.session: row for row in await run(connection, reads.workers(with_clients=True))}
            if rows
            else {}
        )
        context = {"rows": [_with_names(row, sessions) for row in rows], "next": rows.after}
        return page(request, "locks.html", {**await self.pages.frame(), **context})


def _with_names(row: LockRow, sessions: Mapping[int | None, WorkerRow]) -> dict[str, Any]:
    """`holder` and `queue`: names of the processes. `is_worker`: does the holder run jobs."""
    holder = sessions.get(row.session)
    return {
        **vars(row),
        "holder": row.holder,
        "is_worker": bool(holder and holder.slots),
        "ends": lock_end(row),
        "queue": [sessions[each].name for each in row.waiters if each in sessions],
    }
