"""Serves the page that offers backups, their download, and the page that ends the pause of a
restored cluster. The HTTP API uses the same download.

A backup has everything in the store, including hidden arguments. So it is requested with POST below
/cluster, where the guard admits only administrators and no other sites, and it is audited.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from quorker.admin import reads
from quorker.admin.backups import audit_download, back_up, record, resume_restored
from quorker.dashboard.forms import read_node
from quorker.dashboard.once import once
from quorker.dashboard.pages.rendering import page, redirect
from quorker.dashboard.routing import DOWNLOAD, Quota, SiteRequest, route
from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected
from quorker_transport.client.client import Client
from quorker_transport.client.route import text_of
from quorker_transport.connection import Connection
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.dashboard")


async def show(request: SiteRequest) -> Response:
    """Show the page for downloading a backup. The page also offers a backup of each reachable
    member's own data, which may be stale. The member with the longest log is listed first."""
    reports = await request.sources.reports.get(None)
    members = sorted((each.status for each in reports.values()), key=lambda it: (-it.last_index, it.node_id))
    return await page(request, "backup.html", members=members, last=await request.run(reads.last_backup()))


MEDIA_TYPE: Final = "application/octet-stream"
BACKUPS: Final = Quota("backups", 2)
# A download that stalls this long is ended, because the member holds a copy of the store while it
# lasts.
STALLED_SECONDS: Final = 60.0


async def confirm_resume(request: SiteRequest) -> Response:
    """Ask whether the jobs of a restored cluster may start."""
    return await page(request, "resume_restored.html")


async def resume(request: SiteRequest) -> Response:
    """Resume the queues and schedules that restoring a backup has paused, and show the queues."""
    await request.run(resume_restored(request.actor))
    return redirect(request, "/queues")


# The download -----------------------------------------------------------------------------------


async def download(request: SiteRequest) -> Response:
    """Return the backup that the parameters `member`, `stale` and `no_history` select."""
    status = await request.connection.status()
    stale = request.flag("stale")
    addresses = dict(status.addresses)
    if not addresses:
        raise Rejected("no_members", "a store in memory has no members to back up")
    node = read_node(request.parameter("member", str(status.node_id)))
    if node not in addresses:
        raise InvalidInput(f"there is no member {node}: the members are {', '.join(map(str, addresses))}")
    if not stale:
        await request.sources.require_majority()
    where = [addresses[node]] if addresses[node] else _addresses_of(request.connection)
    return _Download(request, node, where, stale=stale)


def _addresses_of(connection: Connection) -> Sequence[str]:
    """Return the addresses at which this process reaches the cluster. They come from the
    connection, because the member of a one-member cluster may advertise no address."""
    if isinstance(connection, Client):
        return [*map(text_of, connection.route.addresses)]
    return [address] if (address := getattr(connection, "address", "")) else []  # that of a member


class _Download(Response):
    """A response that begins only when the member has sent its first chunk, so that a refusal gets
    an error status. It has its own connection, because a connection can transfer only one backup at
    a time."""

    def __init__(self, request: SiteRequest, node: int, addresses: Sequence[str], *, stale: bool) -> None:
        self._has_history = not request.flag("no_history")
        name = f"member-{node}-stale" if stale else "quorker"
        name += "" if self._has_history else "-without-history"
        headers = {"Content-Disposition": f'attachment; filename="{name}.backup"'}
        super().__init__(headers=headers, media_type=MEDIA_TYPE)
        del self.headers["content-length"]
        self._request = request
        self._node = node
        self._addresses = addresses
        self._stale = stale
        self._has_begun = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with BACKUPS.held_by(self._request):
            async with self._request.sources.clients.connect(*self._addresses) as member:
                assert isinstance(member, Client)
                if (await member.status()).node_id != self._node:
                    raise NotApplied(f"another member answered for member {self._node}: check its address")
                write = partial(self._send, send)
                saved = await back_up(member, write, _abort, stale=self._stale, history=self._has_history)
        try:
            await self._request.run(record(saved))
        except QuorkerError as error:
            logger.warning("a backup was downloaded, but the cluster may not have recorded it: %s", error)
        await send({"type": "http.response.body", "body": b""})

    async def _send(self, send: Send, data: bytes) -> None:
        if not self._has_begun:
            self._has_begun = True
            actor = self._request.actor
            await self._request.run(
                audit_download(actor, self._node, stale=self._stale, history=self._has_history)
            )
            start = {"type": "http.response.start", "status": 200, "headers": self.raw_headers}
            await send({**start, DOWNLOAD: STALLED_SECONDS})
        with trio.fail_after(STALLED_SECONDS):
            await send({"type": "http.response.body", "body": data, "more_body": True})


def _abort(why: str) -> None:
    """Make the download fail, because a response that has begun cannot show a warning."""
    raise Rejected("incomplete_backup", why)


ROUTES: Final = (
    route("/cluster/backup", get=show, post=download),
    route("/restore/resume", get=confirm_resume, post=once(resume, lambda _request, _form: "/queues", None)),
)
