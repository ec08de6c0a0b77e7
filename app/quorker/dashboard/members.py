"""The members as each of them sees itself, for the pages about the cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from quorker.client.gateway import OpensClients
from quorker_core.errors import QuorkerError
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Status
from quorker_transport.member.history import QUERY

ANSWER_SECONDS: Final = 2.0
FRESH_SECONDS: Final = 1.0  # all open pages share an answer for so long

Event = Mapping[str, Any]
"""See `quorker_transport.member.history.Event`."""


@dataclass(frozen=True, slots=True)
class Report:
    """`ahead_ms`: its wall clock against that of this process, give or take `error_ms`. A member of
    0.1.0 has no `events` and no `fsync_ms`."""

    status: Status
    ahead_ms: float = 0
    error_ms: float = 0
    events: Sequence[Event] = ()
    fsync_ms: Sequence[float | None] = ()
    fsync_hour_ms: float | None = None
    round_trip_ms: Mapping[int, int] = field(default_factory=dict[int, int])
    session: int = 0
    workers: Sequence[tuple[int, str, float]] = ()


class Reporters:
    """Asks the members, each over a connection of its own."""

    def __init__(self, client: OpensClients, connection: Connection) -> None:
        self._client = client
        self._connection = connection
        self._lock = trio.Lock()
        self._asked_at = -FRESH_SECONDS
        self._reports: dict[int, Report] = {}

    async def read(self) -> Mapping[int, Report]:
        """By node id, of the members that answer."""
        async with self._lock:
            if trio.current_time() - self._asked_at >= FRESH_SECONDS:
                self._reports = await self._ask_all()
                self._asked_at = trio.current_time()
            return self._reports

    async def _ask_all(self) -> dict[int, Report]:
        own = await self._connection.status()
        found: dict[int, Report] = {}

        async def ask(node: int, address: str) -> None:
            with trio.move_on_after(ANSWER_SECONDS), suppress(QuorkerError):
                async with self._client.connect(address) as connection:
                    report = await _ask(connection)
                    if report.status.node_id == node:
                        found[node] = report

        async with trio.open_nursery() as nursery:
            for node, address in own.addresses:
                if address and node != own.node_id and node in own.connected:
                    nursery.start_soon(ask, node, address)
            with suppress(QuorkerError):
                report = await _ask(self._connection)
                found[report.status.node_id] = report
        return dict(sorted(found.items()))


async def _ask(connection: Connection) -> Report:
    before = wall_ms()
    status = await connection.status()
    after = wall_ms()
    ahead_ms = status.wall_ms - (before + after) / 2 if status.wall_ms else 0
    try:
        known: Mapping[str, Any] = (await connection.query(QUERY, {})).value
    except QuorkerError:  # 0.1.0 refuses it
        known = {}
    trips = dict(known.get("round_trip_ms", ()))
    given = {
        name: known[name]
        for name in ("events", "fsync_ms", "fsync_hour_ms", "session", "workers")
        if name in known
    }
    return Report(status, ahead_ms, (after - before) / 2 + 1, round_trip_ms=trips, **given)


def leaders_status(reports: Mapping[int, Report], own: Status) -> Status:
    """What the leader says of the others; else, what the asked member says."""
    return reports[own.leader].status if own.leader in reports else own
