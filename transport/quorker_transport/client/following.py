"""Keeps a client up to date about the addresses of the members, and takes it to the leader."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from quorker_core.raft.messages import NOBODY
from quorker_transport.client.route import Route
from quorker_transport.connection import Status

LOOK_SECONDS: Final = 2.0  # for a new connection, whose member may know others
NEWS_SECONDS: Final = 60.0


async def follow_members(
    route: Route, ask_status: Callable[[], Awaitable[Status | None]], wants_leader: Callable[[], bool]
) -> None:
    """Members may move one after the other until none is at an address that was given."""
    asked_of, since = 0, 0.0
    while True:
        await trio.sleep(LOOK_SECONDS)
        if route.connections == asked_of and trio.current_time() < since + NEWS_SECONDS:
            continue
        asked_of, since = route.connections, trio.current_time()
        status = await ask_status()
        if status is None:
            continue
        addresses = dict(status.addresses)
        route.learn(addresses.values())
        if not wants_leader():
            continue
        if status.leader == NOBODY:
            asked_of = 0  # ask again soon
        elif status.leader != status.node_id and addresses.get(status.leader):
            await route.move_to(addresses[status.leader])
