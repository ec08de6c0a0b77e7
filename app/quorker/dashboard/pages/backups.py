"""Serves the page that downloads backups and explains the recovery from a lost majority, and the
page that ends the pause of a restored cluster."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from quorker.admin.backups import resume_restored
from quorker.dashboard.backup_download import download
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import SiteRequest, route


async def show(request: SiteRequest) -> Response:
    """Offer a backup, and a stale backup of each member that answers, the longest log first."""
    reports = await request.sources.reports.get(None)
    members = sorted((each.status for each in reports.values()), key=lambda it: (-it.last_index, it.node_id))
    return await page(request, "backup.html", members=members)


async def confirm_resume(request: SiteRequest) -> Response:
    """Ask whether the jobs of a restored cluster may start."""
    return await page(request, "resume_restored.html")


async def resume(request: SiteRequest) -> Response:
    """Resume what the restore has paused, and show the queues."""
    await request.run(resume_restored(request.actor))
    return redirect(request, "/queues")


ROUTES: Final = (
    route("/cluster/backup", get=show, post=download),
    route("/restore/resume", get=confirm_resume, post=resume),
)
