"""Serves the page that shows the history of finished jobs on disk, and changes its limits."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from quorker.admin import history
from quorker.dashboard.forms import read_form
from quorker.dashboard.pages.rendering import ROWS, page, redirect
from quorker.dashboard.pages.store import LimitField, filled_in
from quorker.dashboard.routing import SiteRequest, route
from quorker_core.member.findings import HISTORY_GAP

FIELDS: Final = {
    "max_bytes": LimitField("Disk space on each member, in MiB", "MiB", lowest=0),
    "memory_jobs": LimitField("Finished jobs that stay in memory", "count", lowest=0),
}
RULE_FIELDS: Final = {
    "keep_ms": LimitField("Retention, such as 12h or 30d", "duration"),
    "max_bytes": LimitField("Disk space for its jobs, in MiB", "MiB", lowest=0),
}
RESULTS: Final = {
    "limits": "The limits are changed.",
    "rule": "The rules are changed.",
    "gaps": "The members no longer look for the missing jobs.",
}


async def show(request: SiteRequest) -> Response:
    """Show the size of one member's history, the gaps of all members, the limits and the rules."""
    return await page(
        request,
        "history.html",
        limits=await request.run(history.status()),
        gaps=[each for each in await request.sources.findings.get(None) if each.code == HISTORY_GAP.code],
        rules=await request.run(history.retention_rules(ROWS, request.parameter("start"))),
        fields=FIELDS,
        rule_fields=RULE_FIELDS,
        result=RESULTS.get(request.parameter("done"), ""),
    )


async def set_limits(request: SiteRequest) -> Response:
    """Change the limits whose fields are filled in."""
    await request.run(history.set_limits(request.actor, **filled_in(await read_form(request), FIELDS)))
    return redirect(request, history.PATH, done="limits")


async def set_rule(request: SiteRequest) -> Response:
    """Change the retention of a queue or task."""
    form = await read_form(request)
    limits = filled_in(form, RULE_FIELDS)
    await request.run(history.set_retention(request.actor, form["scope"], form["name"].strip(), **limits))
    return redirect(request, history.PATH, done="rule")


async def remove_rule(request: SiteRequest) -> Response:
    """Remove the rule that the parameters `scope` and `name` select."""
    scope, name = request.parameter("scope"), request.parameter("name")
    await request.run(history.set_retention(request.actor, scope, name, keep_ms=0, max_bytes=0))
    return redirect(request, history.PATH, done="rule")


async def forget_gaps(request: SiteRequest) -> Response:
    """Accept that the missing jobs are lost."""
    await request.run(history.forget_gaps(request.actor))
    return redirect(request, history.PATH, done="gaps")


ROUTES: Final = (
    route(history.PATH, get=show, post=set_limits),
    route(f"{history.PATH}/rule", post=set_rule),
    route(f"{history.PATH}/reset", post=remove_rule),
    route(f"{history.PATH}/forget-gaps", post=forget_gaps),
)
