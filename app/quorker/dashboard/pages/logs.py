"""Serves the pages of the audit trail and of a member's Raft log."""

from typing import Final

from starlette.responses import Response

from quorker.admin import audit
from quorker.admin.members import read_log
from quorker.dashboard.forms import read_node, whole_number
from quorker.dashboard.pages.rendering import page
from quorker.dashboard.routing import SiteRequest, route
from quorker_core.errors import InvalidInput

AUDIT_ENTRIES: Final = 100
LOG_ENTRIES: Final = 50


async def audit_trail(request: SiteRequest) -> Response:
    """Show who changed what, the newest change first."""
    after = request.parameter("after")
    operators_only = request.flag("operators_only")
    entries = await request.run(audit.entries(AUDIT_ENTRIES, after, routine=not operators_only))
    return await page(
        request,
        "audit.html",
        entries=entries,
        after=after,
        next=entries.after,
        only="true" if operators_only else "",
    )


async def raft_log(request: SiteRequest) -> Response:
    """Show the newest log entries of the connected member, or of the one that `member` selects."""
    status = await request.connection.status()
    node = read_node(request.parameter("member", str(status.node_id)))
    addresses = dict(status.addresses)
    before = whole_number(request.parameter("before", "0"))
    if before is None:
        raise InvalidInput(f"no entry has the index {request.parameter('before')!r}: open the newest ones")
    if node == status.node_id:
        rows, status = await read_log(request.connection, before, LOG_ENTRIES)
    elif addresses.get(node):
        async with request.sources.clients.connect(addresses[node]) as connection:
            rows, status = await read_log(connection, before, LOG_ENTRIES)
    else:
        raise InvalidInput(f"there is no member {node}: choose one of {', '.join(map(str, addresses))}")
    return await page(
        request,
        "log.html",
        seen=status,
        rows=rows,
        nodes=list(addresses),
        node=node,
        before=before,
        is_full=len(rows) == LOG_ENTRIES,
    )


ROUTES: Final = (route("/audit", get=audit_trail), route("/log", get=raft_log))
