"""Reads what only each member itself knows: its findings, events, timings and Raft log.

Only a member itself knows that its disk is full or that it is cut off, so every member is asked.
The catalogue of findings is `quorker_core.member.findings`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from inspect import get_annotations
from typing import Final, TypeVar

import trio

from quorker.admin import reads
from quorker.admin.reads import run
from quorker.admin.rows import WorkerRow
from quorker.client.gateway import OpensClients
from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected
from quorker_core.jobs.queries.rows import Fields, LogEntryRow
from quorker_core.member.findings import FINDINGS_QUERY, Finding, merge_findings
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Status
from quorker_transport.member.health import status_findings
from quorker_transport.member.history import QUERY, Event
from quorker_transport.member.node import LOG_QUERY

ANSWER_SECONDS: Final = 2.0

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Report:
    """Holds the status, events and timings that one member reports. The member's wall clock is
    `ahead_ms` ahead of the local clock, give or take `error_ms`. A member of 0.1.0 reports no
    `events` and no `fsync_ms`."""

    status: Status
    ahead_ms: float = 0
    error_ms: float = 0
    events: Sequence[Event] = ()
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
        known: Fields = (await connection.query(QUERY, {})).value
    except QuorkerError:  # Members of 0.1.0 do not know this query.
        known = {}
    return Report(
        status,
        ahead_ms,
        error_ms=(after - before) / 2 + 1,
        events=[_with_known_fields(Event, each) for each in known.get("events", ())],
        fsync_ms=known.get("fsync_ms", ()),
        fsync_hour_ms=known.get("fsync_hour_ms"),
        round_trip_ms=dict(known.get("round_trip_ms", ())),
        session=known.get("session", 0),
        workers=known.get("workers", ()),
    )


def _with_known_fields(kind: type[T], reply: Fields) -> T:
    """Return a dataclass for a reply, without the fields that only newer members know."""
    return kind(**{name: reply[name] for name in get_annotations(kind) if name in reply})


def leaders_status(reports: Mapping[int, Report], own: Status) -> Status:
    """Return the status of the leader, or `own` if the leader did not answer."""
    return reports[own.leader].status if own.leader in reports else own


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
        ReportedWorkerRow.of(row, **known.get(row.session or 0, unknown))
        for row in await run(connection, reads.workers())
    ]
    return sorted(rows, key=lambda row: (-(row.busy or 0) / row.slots, row.name))


async def read_log(connection: Connection, before: int, count: int) -> tuple[list[LogEntryRow], Status]:
    """Return the newest `count` Raft log entries below the index `before` (0 for no bound), and the
    member's status after that read."""
    try:
        rows = (await connection.query(LOG_QUERY, {"before": before, "count": count})).value
    except (Rejected, InvalidInput):
        raise Rejected("too_old", "this member runs a version that does not show its log") from None
    return [*map(LogEntryRow.of, rows)], await connection.status()


async def read_findings(connection: Connection, clients: OpensClients | None = None) -> list[Finding]:
    """Return the findings of the cluster, the most urgent first.

    Without `clients`, only the member of `connection` is asked. Members that do not answer in time
    are left out: the leader reports a member that is down.
    """
    status = await connection.status()
    by_member = {status.node_id: await findings_of(connection, status)}

    async def read_member(opener: OpensClients, node: int, address: str) -> None:
        with trio.move_on_after(ANSWER_SECONDS), suppress(QuorkerError):
            async with opener.connect(address) as member:
                by_member[node] = await findings_of(member, await member.status())

    async with trio.open_nursery() as nursery:
        for node, address in status.addresses:
            if clients is not None and address and node in status.connected:
                nursery.start_soon(read_member, clients, node, address)
    leader_first = sorted(by_member, key=lambda node: (node != status.leader, node))
    return merge_findings(finding for node in leader_first for finding in by_member[node])


async def findings_of(member: Connection, status: Status) -> list[Finding]:
    """Return the findings that one member reports. For a member of an older version, and one that
    cannot answer queries, return those that its `status` shows."""
    try:
        rows = (await member.query(FINDINGS_QUERY, {})).value
    except (InvalidInput, NotApplied, Rejected):
        return list(status_findings(status))
    return [_with_known_fields(Finding, row) for row in rows]
