"""The page of the workers: the processes that run jobs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import kinds, reads
from quorker.admin.reads import run
from quorker.admin.rows import WorkerRow
from quorker.admin.text import queue_shares
from quorker.dashboard.members import Report, Reporters
from quorker.dashboard.pages import Pages
from quorker.dashboard.paging import one_page
from quorker.dashboard.pausing import Pausing
from quorker.dashboard.rendering import page
from quorker_transport.connection import Connection

JOBS_SHOWN: Final = 100
NOTE: Final = "It finishes its jobs and starts no others until you resume it, even after a restart."


@dataclass(frozen=True, slots=True)
class WorkerPages:
    """Reads and pauses workers over the connection of the pages."""

    pages: Pages
    reporters: Reporters

    def routes(self) -> list[Route]:
        return [Route("/workers", self.show), *self.pausing().routes()]

    async def show(self, request: Request) -> Response:
        """The busiest first; one of them with its jobs."""
        found = await read_workers(self.pages.connection, self.reporters)
        shown, following = one_page(request, found)
        name = request.query_params.get("name")
        chosen = next((row for row in found if row.name == name), None)
        context = {
            "rows": shown,
            "next": following,
            "count": len(found),
            "busy": sum(row.busy or 0 for row in found),
            "slots": sum(row.slots for row in found),
            "chosen": chosen,
            "jobs": (await run(self.pages.connection, reads.jobs_of_worker(chosen)))[:JOBS_SHOWN]
            if chosen
            else (),
            "result": self.pausing().result(request, chosen),
        }
        return page(request, "workers.html", {**await self.pages.frame(), **context})

    def pausing(self) -> Pausing:
        """Their buttons Pause and Resume."""
        return Pausing(self.pages, kinds.WORKER, "worker", "/workers", NOTE)


@dataclass(frozen=True, kw_only=True)
class ShownWorker(WorkerRow):
    shares: str
    member: int | None
    version: str | None
    memory_mib: int | None


async def read_workers(connection: Connection, reporters: Reporters) -> list[ShownWorker]:
    """The busiest first. `member`: the one that it is. `version` and `memory_mib`: None for workers
    of 0.1.0, and for half a minute after a worker has changed its member."""
    known = _known(await reporters.read())
    unknown: Mapping[str, Any] = {"member": None, "version": None, "memory_mib": None}
    found = [
        ShownWorker.of(row.reply, shares=queue_shares(row), **known.get(row.session, unknown))
        for row in await run(connection, reads.workers())
    ]
    return sorted(found, key=lambda row: (-(row.busy or 0) / row.slots, row.name))


def _known(reports: Mapping[int, Report]) -> Mapping[int | None, Mapping[str, Any]]:
    """By session."""
    return {
        session: {
            "member": node if session == report.session else None,
            "version": version,
            "memory_mib": round(memory_mib),
        }
        for node, report in reports.items()
        for session, version, memory_mib in report.workers
    }
