"""Reads what only each member itself knows: its recent events, its timings and its Raft log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import trio

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import Row, WorkerRow
from quorker.client.gateway import OpensClients
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Status
from quorker_transport.member.history import QUERY
from quorker_transport.member.node import LOG_QUERY

ANSWER_SECONDS: Final = 2.0

MemberEvent: TypeAlias = Mapping[str, Any]
"""The fields of a `quorker_transport.member.history.Event`."""


@dataclass(frozen=True, slots=True)
class Report:
    """Holds the status, events and timings that one member reports. The member's wall clock is
    `ahead_ms` ahead of the local clock, give or take `error_ms`. A member of 0.1.0 reports no
    `events` and no `fsync_ms`."""

    status: Status
    ahead_ms: float = 0
    error_ms: float = 0
    events: Sequence[MemberEvent] = ()
    fsync_ms: Sequence[float | None] = ()
    fsync_hour_ms: float | None = None
    round_trip_ms: Mapping[int, int] = field(default_factory=dict[int, int])
    session: int = 0
    workers: Sequence[tuple[int, str, float]] = ()


async def read_reports(connection: Connection, clients: OpensClients) -> Mapping[int, Report]:
    """Return the reports of the members that answer in time, by member id."""
    own = await connection.status()
    found: dict[int, Report] = {}

    async def read_other(node: int, address: str) -> None:
        with trio.move_on_after(ANSWER_SECONDS), suppress(QuorkerError):
            async with clients.connect(address) as other:
                report = await _read_report(other)
                if report.status.node_id == node:
                    found[node] = report

    async with trio.open_nursery() as nursery:
        for node, address in own.addresses:
            if address and node != own.node_id and node in own.connected:
                nursery.start_soon(read_other, node, address)
        with suppress(QuorkerError):
            report = await _read_report(connection)
            found[report.status.node_id] = report
    return dict(sorted(found.items()))


async def _read_report(connection: Connection) -> Report:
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
    """Return the status of the leader, or `own` if the leader did not answer."""
    return reports[own.leader].status if own.leader in reports else own


@dataclass(frozen=True, kw_only=True)
class ReportedWorkerRow(WorkerRow):
    """A worker with what its member knows about it. `member` is set if the worker is itself a
    member. The other fields are None for 0.1.0, and shortly after a worker changes its member."""

    member: int | None
    version: str | None
    memory_mib: int | None


async def read_workers(connection: Connection, reports: Mapping[int, Report]) -> list[ReportedWorkerRow]:
    """Return the workers, the busiest first."""
    known = {
        session: {
            "member": node if session == report.session else None,
            "version": version,
            "memory_mib": round(memory_mib),
        }
        for node, report in reports.items()
        for session, version, memory_mib in report.workers
    }
    unknown: Mapping[str, object] = dict.fromkeys(("member", "version", "memory_mib"))
    rows = [
        ReportedWorkerRow.of(row.reply, **known.get(row.session or 0, unknown))
        for row in await run(connection, reads.workers())
    ]
    return sorted(rows, key=lambda row: (-(row.busy or 0) / row.slots, row.name))


@dataclass(frozen=True, kw_only=True)
class LogEntryRow(Row):
    """An entry of the Raft log, with its commands in words."""

    index: int
    term: int
    at_wt: int
    commands: Sequence[str]
    size: int


async def read_log(connection: Connection, before: int, count: int) -> tuple[list[LogEntryRow], Status]:
    """Return the newest `count` Raft log entries below the index `before` (0 for no bound), and the
    member's status after that read."""
    try:
        rows = (await connection.query(LOG_QUERY, {"before": before, "count": count})).value
    except (Rejected, InvalidInput):
        raise Rejected("too_old", "this member runs a version that does not show its log") from None
    return [*map(LogEntryRow.of, rows)], await connection.status()
