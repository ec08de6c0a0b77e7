"""The page of the limit keys: how many of their places are used, by whom, and who waits."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import LimitRow, LimitRuleRow
from quorker.admin.text import exact_duration_text
from quorker.dashboard.pages import Pages
from quorker.dashboard.paging import ROWS, first_rank
from quorker.dashboard.rendering import page

JOBS_SHOWN: Final = 50


@dataclass(frozen=True, slots=True)
class LimitPage:
    """Reads over the connection of the pages."""

    pages: Pages

    async def show(self, request: Request) -> Response:
        """By name; one of them with its jobs."""
        connection = self.pages.connection
        after = str(first_rank(request))
        rows = await run(connection, reads.limits(ROWS, after))
        rules = await run(connection, reads.limit_rules(ROWS, after))
        key = request.query_params.get("name", "")
        context = {
            "rows": [_with_rules(row, rules.get(row.key)) for row in rows],
            "next": rows.after,
            "key": key,
            "jobs_of": await run(connection, reads.jobs_of_limit(key, JOBS_SHOWN)) if key else None,
        }
        return page(request, "limits.html", {**await self.pages.frame(), **context})


def _with_rules(row: LimitRow, rules: LimitRuleRow | None) -> dict[str, Any]:
    """`limit`: how many may run at a time, 0 for any number. `rate`: "" for none."""
    if rules is None:
        return {**vars(row), "limit": 0, "rate": ""}
    rate = f"{rules.rate} in {exact_duration_text(rules.rate_ms)}" if rules.rate else ""
    return {**vars(row), "limit": rules.limit, "rate": rate}
