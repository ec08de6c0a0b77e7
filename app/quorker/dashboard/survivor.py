"""Reads from a member that is behind and has no leader.

A client never reads older data than it has seen (guarantee C4), so a member that is behind makes it
wait. Without a leader, that member cannot catch up. The dashboard exists for this outage, so
requests that only show something take the older data, and say so. Requests that change something
never use it, and neither does an app that shares its connection with the dashboard.
"""

import math
from typing import Final

import trio

from quorker.admin import reads
from quorker_core.packing import Decoded
from quorker_core.timing import STUCK_MS
from quorker_transport.client.client import Client
from quorker_transport.connection import Connection, Consistency, QueryResult, Status

# A member gets this long to catch up before it is asked again whether it has a leader. That is long
# enough for the client to give up a silent member.
CATCH_UP_SECONDS: Final = STUCK_MS / 1000 + 1


async def read_or_take_older(
    connection: Connection, name: str, args: dict[str, Decoded]
) -> tuple[QueryResult, bool]:
    """Return the answer to a local read, and whether it is older than what the connection has seen.
    It is older only if the member has no leader."""
    if isinstance(connection, Client):
        deadline = trio.current_time() + connection.default_timeout
        while trio.current_time() < deadline:
            seen_index = connection.seen_index
            result = await connection.query_without_waiting(name, args)
            is_older = result.applied_index < seen_index
            if not is_older or not (await connection.status()).leader:
                return result, is_older
            with trio.move_on_after(CATCH_UP_SECONDS):
                await connection.query("clock", {})
                break
    return await connection.query(name, args), False


class ViewingConnection:
    """Stands for a connection in requests that only show something. Its local reads accept older
    data from a member without a leader."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._older_at = -math.inf

    def __getattr__(self, name: str) -> object:
        return getattr(self._connection, name)

    async def query(
        self, name: str, args: dict[str, Decoded], *, consistency: Consistency = "local"
    ) -> QueryResult:
        if consistency != "local":
            return await self._connection.query(name, args, consistency=consistency)
        result, is_older = await read_or_take_older(self._connection, name, args)
        if is_older:
            self._older_at = trio.current_time()
        return result

    def staleness(self, status: Status, since: float) -> str:
        """Return why the answers since the time `since` may be out of date, or "". The member may
        have found a leader after it gave an older answer."""
        if why := reads.staleness(status):
            return why
        if self._older_at >= since:
            return "this answer may be out of date, because a member had no leader a moment ago"
        return ""
