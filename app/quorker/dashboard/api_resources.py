"""The HTTP API of queues, recurring jobs, batches, workers, limits and locks."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.dashboard.api_errors import json_answer
from quorker.dashboard.members import Reporters
from quorker.dashboard.pages import Pages
from quorker.dashboard.pausing import Pausing
from quorker.dashboard.queues_page import QueuePages
from quorker.dashboard.recurring_page import RecurringPages, words
from quorker.dashboard.workers_page import WorkerPages, read_workers

NAMES: Final = {"queues": "queue", "recurring": "recurring_id", "workers": "worker"}
"""What can be paused, and its parameter in the path."""


@dataclass(frozen=True, slots=True)
class ResourceApi:
    """Does what the pages do."""

    pages: Pages
    reporters: Reporters

    def routes(self) -> list[Route]:
        recurring = RecurringPages(self.pages)
        kinds = {
            "queues": QueuePages(self.pages).pausing(),
            "recurring": recurring.pausing(),
            "workers": WorkerPages(self.pages, self.reporters).pausing(),
        }
        one = "/recurring/{recurring_id}"
        return [
            *(
                route
                for name, kind in kinds.items()
                for route in _pause_routes(f"/{name}/{{{NAMES[name]}}}", kind)
            ),
            Route("/queues", self.queues),
            Route("/recurring", self.recurring),
            Route(one, self.remove, methods=["DELETE"]),
            Route(f"{one}/trigger", self.trigger, methods=["POST"]),
            Route("/batches/{batch_id}", self.batch),
            Route("/workers", self.workers),
            Route("/limits", self.limits),
            Route("/locks", self.locks),
        ]

    async def queues(self, request: Request) -> Response:
        """All queues."""
        return json_answer({"queues": (await run(self.pages.connection, reads.queues())).items})

    async def recurring(self, request: Request) -> Response:
        """All of them, by id."""
        rows = await run(self.pages.connection, reads.recurring_jobs())
        return json_answer({"recurring": [{**row.document(), "when": words(row)} for row in rows]})

    async def trigger(self, request: Request) -> Response:
        """Enqueue a job now."""
        job_id = await RecurringPages(self.pages).enqueue_now(request, request.path_params["recurring_id"])
        return json_answer({"id": job_id}, 201)

    async def remove(self, request: Request) -> Response:
        """Its jobs stay."""
        name = request.path_params["recurring_id"]
        await RecurringPages(self.pages).take_away(request, name)
        return json_answer({"id": name, "changed": True})

    async def batch(self, request: Request) -> Response:
        """How far it is."""
        found = await run(self.pages.connection, reads.batch(request.path_params["batch_id"], "local"))
        return json_answer(found)

    async def workers(self, request: Request) -> Response:
        """The busiest first."""
        return json_answer({"workers": await read_workers(self.pages.connection, self.reporters)})

    async def limits(self, request: Request) -> Response:
        """All keys in use."""
        return json_answer({"limits": (await run(self.pages.connection, reads.limits())).items})

    async def locks(self, request: Request) -> Response:
        """All that are held."""
        return json_answer({"locks": (await run(self.pages.connection, reads.locks())).items})


def _pause_routes(path: str, kind: Pausing) -> list[Route]:
    return [
        Route(f"{path}/pause", partial(_set_paused, kind, True), methods=["POST"]),
        Route(f"{path}/resume", partial(_set_paused, kind, False), methods=["POST"]),
    ]


async def _set_paused(kind: Pausing, paused: bool, request: Request) -> Response:
    (name,) = request.path_params.values()
    changed = await kind.change(
        request, name, paused, request.query_params.get("reason", "") if paused else ""
    )
    found = {"id": name, "changed": changed}
    return json_answer(found)
