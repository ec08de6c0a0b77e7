"""Defines the handlers for the steps and signals of durable jobs."""

from __future__ import annotations

from quorker.admin import steps
from quorker.admin.changes import REQUEUE
from quorker.dashboard.api import jobs
from quorker.dashboard.api.parsing import read_json, read_limit
from quorker.dashboard.api.resources import ROWS
from quorker.dashboard.api.responses import document
from quorker.dashboard.routing import SiteRequest


async def read(request: SiteRequest) -> object:
    job_id, limit = request.path_params["job_id"], read_limit(request) or ROWS
    found = await request.sources.run_in_thread(steps.history(job_id, limit, request.parameter("after")))
    rows = [*map(document, found.steps)]
    return {"steps": rows, "unread_signals": found.unread, "next": found.steps.after}


async def signal(request: SiteRequest) -> object:
    job_id, name = request.path_params["job_id"], request.path_params["name"]
    value, key = await read_json(request, if_empty=b"null"), request.headers.get("idempotency-key")
    await request.sources.run_in_thread(
        steps.signal(request.actor, job_id, name, value, key, is_routine=True)
    )
    return {"id": job_id, "signal": name}


async def requeue(request: SiteRequest) -> object:
    if "from_step" not in request.query_params:
        return await jobs.change(REQUEUE, request)
    job_id = request.path_params["job_id"]
    await request.run(steps.requeue_from(request.actor, job_id, request.parameter("from_step")))
    return {"id": job_id, "changed": True}
