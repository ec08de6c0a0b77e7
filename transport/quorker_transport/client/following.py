"""Keeps a client up to date about the addresses of the members, and takes it to the leader."""

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from quorker_core.raft.messages import NOBODY
from quorker_transport.client.route import Route
from quorker_transport.connection import Status

# How often to check whether the client has reconnected or the leader has changed. If so, the client
# asks its member for the addresses of all members.
POLL_SECONDS: Final = 2.0
REFRESH_SECONDS: Final = 60.0
FIRST_MOVE_SECONDS: Final = 1.0  # moving to the leader delays the first connection by at most this long

ReadStatus = Callable[[], Awaitable[Status | None]]


async def follow_members(
    route: Route, read_status: ReadStatus, wants_leader: Callable[[], bool], is_late: Callable[[], bool]
) -> None:
    """Keep the members' addresses up to date until cancelled, and reconnect to the leader if that
    is wanted. Without the updates, the client would lose a cluster whose members all move to new
    addresses.

    A client that `is_late` with its renewal does not move, because the leader may be the member
    that it has just given up.
    """
    since = 0.0
    while True:
        await trio.sleep(POLL_SECONDS)
        if not route.may_have_new_leader and trio.current_time() < since + REFRESH_SECONDS:
            continue
        route.may_have_new_leader = False
        since = trio.current_time()
        status = await read_status()
        if status is None:
            continue
        route.learn(dict(status.addresses).values())
        if wants_leader() and (status.leader == NOBODY or is_late()):
            route.may_have_new_leader = True
        elif wants_leader():
            await _move_to_leader(route, status)


async def start_at_leader(route: Route, read_status: ReadStatus) -> None:
    """Move a new client to the leader before its first command, if that can be done quickly."""
    with trio.move_on_after(FIRST_MOVE_SECONDS):
        if len(route.addresses) > 1 and (status := await read_status()) is not None:
            await _move_to_leader(route, status)


async def _move_to_leader(route: Route, status: Status) -> None:
    address = dict(status.addresses).get(status.leader)
    if address and status.leader != status.node_id:
        await route.move_to(address)
