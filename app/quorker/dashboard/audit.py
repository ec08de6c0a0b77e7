"""Who did what: one entry for each action, replicated with the jobs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import audit
from quorker.admin.reads import run
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import page

ENTRIES_PER_PAGE: Final = 100


@dataclass(frozen=True, slots=True)
class AuditPage:
    """Lists the entries."""

    pages: Pages

    def routes(self) -> list[Route]:
        return [Route("/audit", self.show)]

    async def show(self, request: Request) -> Response:
        """Raises `InvalidInput` for a page that cannot be."""
        after = request.query_params.get("after", "")
        found = await run(self.pages.connection, audit.entries(ENTRIES_PER_PAGE, after))
        context = {"entries": found.items, "after": after, "next": found.after}
        return page(request, "audit.html", {**await self.pages.frame(), **context})
