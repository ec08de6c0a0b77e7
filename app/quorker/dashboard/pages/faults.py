"""Serves the fault timeline of this cluster, or of a recording that was dropped onto the page."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from quorker.dashboard.forms import read_files
from quorker.dashboard.pages.rendering import page
from quorker.dashboard.routing import Quota, SiteRequest, route
from quorker.dashboard.timeline.live_story import NS, live_story
from quorker.dashboard.timeline.picture import EVENTS_SHOWN, named, picture_of
from quorker.dashboard.timeline.recordings import BYTES_MAX, picture_in
from quorker_transport.clock import wall_ms

SPANS_MS: Final = {"10m": 600_000, "hour": 3_600_000, "day": 24 * 3_600_000, "week": 7 * 24 * 3_600_000}
UPLOADS: Final = Quota("uploads", 2)


async def live(request: SiteRequest) -> Response:
    """Show what the members remember of the period that the parameter `last` selects."""
    span = request.parameter("last") if request.parameter("last") in SPANS_MS else "hour"
    now_wt = wall_ms()
    story = live_story(await request.sources.reports.get(None), now_wt)
    first_ns = story.events[0].at_ns if story.events else now_wt * NS
    picture = picture_of(story, max(first_ns, (now_wt - SPANS_MS[span]) * NS), now_wt * NS)
    return await _page(request, picture=picture, span=span, spans=SPANS_MS, name="")


async def recorded(request: SiteRequest) -> Response:
    """Show uploaded recordings, without keeping them. Raises `InvalidInput`."""
    with UPLOADS.held_by(request):
        files = await read_files(request, BYTES_MAX)
        picture = await picture_in(files)
    return await _page(request, picture=picture, span="", spans=(), name=", ".join(files))


async def _page(request: SiteRequest, **context: object) -> Response:
    return await page(request, "timeline.html", 200, named=named, events_shown=EVENTS_SHOWN, **context)


ROUTES: Final = (route("/timeline", get=live, post=recorded),)
