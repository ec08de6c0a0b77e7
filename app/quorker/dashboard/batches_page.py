"""The pages of the batches: their progress, and one as a graph."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from quorker.admin import changes, reads
from quorker.admin.reads import run
from quorker.admin.rows import BatchRow
from quorker.admin.text import count_text
from quorker.dashboard.batch_graph import lay_out
from quorker.dashboard.guard import user_of
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import address, page, root_of

BATCHES_SHOWN: Final = 50
JOBS_SHOWN: Final = 100


@dataclass(frozen=True, slots=True)
class BatchPages:
    """Reads and cancels batches over the connection of the pages."""

    pages: Pages

    def routes(self) -> list[Route]:
        return [
            Route("/batches", self.list),
            Route("/batches/{batch_id}", self.show),
            Route("/batches/{batch_id}/cancel", self.confirm_cancel),
            Route("/batches/{batch_id}/cancel", self.cancel, methods=["POST"]),
        ]

    async def list(self, request: Request) -> Response:
        """The newest first."""
        found = await run(
            self.pages.connection, reads.batches(BATCHES_SHOWN, request.query_params.get("after", ""))
        )
        return page(request, "batches.html", {**await self.pages.frame(), "found": found})

    async def show(self, request: Request) -> Response:
        """Raises `BatchNotFound`."""
        batch = await self._read(request)
        jobs = await run(self.pages.connection, reads.batch_graph(batch.id, JOBS_SHOWN))
        done = request.query_params.get("done", "")
        context = {
            "batch": batch,
            "graph": lay_out(jobs),
            "shown": sum(job.part == "member" for job in jobs),
            "result": f"Cancelled: {count_text(int(done), 'job')} deleted." if done.isdecimal() else "",
        }
        return page(request, "batch.html", {**await self.pages.frame(), **context})

    async def confirm_cancel(self, request: Request) -> Response:
        """Raises `BatchNotFound`."""
        batch = await self._read(request)
        return page(request, "cancel_batch.html", {**await self.pages.frame(), "batch": batch})

    async def cancel(self, request: Request) -> Response:
        """Raises `BatchNotFound`."""
        batch = await self._read(request)
        path = f"/batches/{batch.id}"
        deleted = await run(self.pages.connection, changes.cancel_batch(user_of(request), batch))
        return RedirectResponse(address(root_of(request), path, done=str(deleted)), 303)

    async def _read(self, request: Request) -> BatchRow:
        return await run(self.pages.connection, reads.batch(request.path_params["batch_id"], "local"))
