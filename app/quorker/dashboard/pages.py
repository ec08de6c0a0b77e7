"""The pages that show something. Each reads what the commands of `quorker` read."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import JobDetailRow
from quorker.admin.search_language import with_term
from quorker.client.gateway import OpensClients
from quorker.dashboard.history import PERIODS, read_bars
from quorker.dashboard.queue_table import count_late, read_by_lateness
from quorker.dashboard.quorum import quorum_of
from quorker.dashboard.rendering import page
from quorker.dashboard.side_lists import SideLists
from quorker_core.jobs.tables.lifecycle import STATES
from quorker_transport.connection import Connection, Status

QUEUES_SHOWN: Final = 10
TASK_SAMPLE: Final = 200  # of each task that no server has, to see whether jobs wait
ERRORS_SHOWN: Final = 3


@dataclass(frozen=True, slots=True)
class Pages:
    """Reads over one connection, which moves to another member when its own stops."""

    client: OpensClients
    connection: Connection
    sides: SideLists = field(default_factory=SideLists)

    async def overview(self, request: Request) -> Response:
        """What needs attention, and the first queues."""
        by = request.query_params.get("by", "hour")
        context = {
            "bars": await read_bars(self.connection, by),
            "by": by,
            "periods": PERIODS,
            "queues": (await read_by_lateness(self.connection))[:QUEUES_SHOWN],
            "untaken": await run(self.connection, reads.untaken_tasks(TASK_SAMPLE)),
            "failures": await self._failures(),
        }
        return page(request, "overview.html", {**await self.frame(), **context})

    async def _failures(self) -> list[tuple[str, int, str]]:
        """The most frequent errors of failed jobs, with their numbers and searches. Empty if there
        are too many jobs to count."""
        found = await self.sides.count(self.connection, "state:failed")
        errors = found.by["error"].most_common(ERRORS_SHOWN) if found.is_complete else []
        return [(error, jobs, with_term("state:failed", "error", error)) for error, jobs in errors if error]

    async def find_job(self, job_id: str) -> JobDetailRow:
        """Also without a leader, if the asked member has the job. Raises `JobNotFound`."""
        return await run(self.connection, reads.job(job_id))

    async def frame(self) -> dict[str, Any]:
        """What every page shows around its content."""
        status = await self.connection.status()
        counts: Mapping[str, int] = (await self.connection.query("statistics", {})).value
        health: Mapping[str, int] = (await self.connection.query("health", {})).value
        return {
            "status": status,
            "counts": counts,
            "sizes": {"late": await count_late(self.connection), **health},
            "up": quorum_of(status).voters_up,
            "survives": survives(status),
            "states": STATES,
            "q": "",
        }


def survives(status: Status) -> str:
    """How many more voting members may fail before the cluster stops."""
    spare = quorum_of(status).spare
    if spare < 0:
        return "No majority: nothing is accepted"
    if status.leader == 0:
        return "No leader: nothing is accepted"
    if spare == 0:
        return "Survives no loss"
    return "Survives one more loss" if spare == 1 else f"Survives {spare} more losses"
