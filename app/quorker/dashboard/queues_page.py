"""The page of the queues."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import kinds
from quorker.dashboard.pages import Pages
from quorker.dashboard.pausing import Pausing
from quorker.dashboard.queue_table import read_by_lateness
from quorker.dashboard.rendering import page

NOTE: Final = "Running jobs finish. Others wait until you resume the queue."


@dataclass(frozen=True, slots=True)
class QueuePages:
    """Reads and changes queues over the connection of the pages."""

    pages: Pages

    def routes(self) -> list[Route]:
        return [Route("/queues", self.show), *self.pausing().routes()]

    async def show(self, request: Request) -> Response:
        """All queues, the late ones first."""
        queues = await read_by_lateness(self.pages.connection)
        chosen = next((row for row in queues if row.name == request.query_params.get("name")), None)
        context = {"queues": queues, "result": self.pausing().result(request, chosen)}
        return page(request, "queues.html", {**await self.pages.frame(), **context})

    def pausing(self) -> Pausing:
        """Their buttons Pause and Resume."""
        return Pausing(self.pages, kinds.QUEUE, "queue", "/queues", NOTE)
