"""Serves the pages of the workers, and of the limits and locks that their jobs hold."""

from typing import Final

from starlette.responses import Response

from quorker.admin import reads, rules
from quorker.admin.members import read_workers
from quorker.dashboard.pages.pausing import WORKER_PAUSING
from quorker.dashboard.pages.rendering import ROWS, one_page, page
from quorker.dashboard.pages.rules import result_of
from quorker.dashboard.routing import SiteRequest, route
from quorker.records import Page

JOBS_SHOWN: Final = 50


async def workers(request: SiteRequest) -> Response:
    """Show the workers, the busiest first, and the jobs of the worker that `name` selects."""
    rows = await read_workers(request.connection, await request.sources.reports.get(None))
    chosen = next((row for row in rows if row.name == request.parameter("name")), None)
    jobs = await request.run(reads.jobs_of_worker(chosen)) if chosen else []
    return await page(
        request,
        "workers.html",
        rows=one_page(request, rows),
        count=len(rows),
        busy=sum(row.busy or 0 for row in rows),
        slots=sum(row.slots for row in rows),
        chosen=chosen,
        jobs=jobs[:ROWS],
        running=len(jobs),
        result=WORKER_PAUSING.result(request, chosen.paused) if chosen else "",
    )


async def limits(request: SiteRequest) -> Response:
    """Show the limit keys, their rules, and the ordered keys that wait for an operator. Also show
    the jobs of the key that the parameter `name` selects."""
    start = request.parameter("start")
    key = request.parameter("name")
    chosen = await request.run(reads.limit(key)) if key else None
    is_group = bool(key) and chosen is None and not await request.run(rules.why_unused(rules.LIMIT, key))
    return await page(
        request,
        "limits.html",
        rows=await request.run(reads.limits(ROWS, start)),
        rules=await request.run(reads.allowances(ROWS, start)),
        overrides=await request.run(rules.limit_rules(ROWS, request.parameter("rules"))),
        held=await request.run(rules.held_keys(ROWS, request.parameter("held"))),
        result=await result_of(request, rules.LIMIT),
        key=key,
        chosen=chosen,
        is_group=is_group,
        jobs_of=await request.run(reads.jobs_of_limit(key, JOBS_SHOWN)) if key else None,
    )


async def locks(request: SiteRequest) -> Response:
    """Show who holds each lock, and who waits for it."""
    rows = await request.run(reads.locks(ROWS, request.parameter("start")))
    processes = await request.run(reads.workers(with_clients=True)) if rows else ()
    own = Page(tuple([row for row in rows if not reads.is_internal(row)]), rows.after)
    return await page(request, "locks.html", rows=own, processes={row.session: row for row in processes})


ROUTES: Final = (
    route("/workers", get=workers),
    *WORKER_PAUSING.routes(),
    route("/limits", get=limits),
    route("/locks", get=locks),
)
