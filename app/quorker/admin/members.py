"""Lists the members of a cluster, and changes who belongs to it."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Protocol, runtime_checkable

import trio

from quorker.admin.reads import run
from quorker.client import audit
from quorker.client.gateway import OpensClients
from quorker_core.errors import QuorkerError, Rejected, Unknown
from quorker_core.jobs.queries.rows import ReplyRow
from quorker_core.member.changes import Action, MemberChange
from quorker_transport.connection import Connection, Status
from quorker_transport.member.membership import check_change

LEADER_SECONDS: Final = 2.0
DONE: Final = {
    Action.ADD: "added",
    Action.PROMOTE: "promoted",
    Action.REMOVE: "removed",
    Action.UPDATE: "changed",
    Action.LEAD: "made the leader",
}
WORDS: Final = {
    Action.ADD: "Add",
    Action.PROMOTE: "Promote",
    Action.REMOVE: "Remove",
    Action.UPDATE: "Update",
    Action.LEAD: "Hand over to",
}


class MemberRow(ReplyRow):
    """Describes a member as it appears in the status of the member that was asked. `behind` counts
    its missing log entries, and is None if that number is unknown."""

    id: int
    address: str
    role: str
    awaits_vote: bool
    connected: bool
    behind: int | None


def member_rows(found: Status) -> list[MemberRow]:
    """Return a row for each member in one member's status. `behind` counts missing log entries, and
    is None if unknown."""
    behind = {**dict(found.followers), found.leader: 0}
    return [
        MemberRow(
            id=node,
            address=address,
            role="leader" if node == found.leader else "voter" if node in found.members else "learner",
            awaits_vote=node in found.awaiting_vote,
            connected=node == found.node_id or node in found.connected,
            behind=behind.get(node),
        )
        for node, address in found.addresses
    ]


async def leaders_view(client: OpensClients, found: Status) -> Status:
    """Return the status of the leader that `found` names, or `found` itself if the leader does not
    answer."""
    address = dict(found.addresses).get(found.leader)
    if address and found.leader != found.node_id:
        with trio.move_on_after(LEADER_SECONDS), suppress(QuorkerError):
            async with client.connect(address) as leader:
                found = await leader.status()
    return found


@runtime_checkable
class ChangesMembers(Protocol):
    """Describes a connection that can change the membership. A connection to an in-memory store
    cannot."""

    async def change_member(self, change: MemberChange, *, timeout: float | None = None) -> None: ...


async def change_member(connection: Connection, actor: str, change: MemberChange) -> None:
    """Change the membership, and return once the change is in force. Raises `InvalidInput`, or
    `Rejected` with the leader's reason."""
    check_change(change)
    if not isinstance(connection, ChangesMembers):
        raise Rejected("no_members", "a store in memory has no members to change")
    what = f"{WORDS[change.action]} member {change.node_id}" + (change.address and f" at {change.address}")
    is_own = change.action is Action.REMOVE and (await connection.status()).node_id == change.node_id
    if is_own:  # Record the change first, because afterwards this connection may have no member.
        await run(connection, audit.write(actor, f"{what} (requested)", "/cluster"))
    try:
        await connection.change_member(change)
    except Unknown:
        await run(connection, audit.write(actor, f"{what} (outcome unknown)", "/cluster"))
        raise
    except Rejected:
        if is_own:
            await run(connection, audit.write(actor, f"{what} (refused)", "/cluster"))
        raise
    if not is_own:
        await run(connection, audit.write(actor, what, "/cluster"))
