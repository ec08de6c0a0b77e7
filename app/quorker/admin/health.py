"""Reads the findings of a cluster, for `quorker status`, `quorker doctor` and the dashboard.

Only a member itself knows that its disk is full or that it is cut off, so every member is asked.
The catalogue of findings is `quorker_core.member.findings`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import fields
from typing import Final

import trio

from quorker.client.gateway import OpensClients
from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected
from quorker_core.member.findings import FINDINGS_QUERY, Finding, merge_findings
from quorker_transport.connection import Connection, Status
from quorker_transport.member.health import status_findings

__all__ = ["Finding", "findings_of", "read_findings"]

ANSWER_SECONDS: Final = 2.0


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
    known = {field.name for field in fields(Finding)}
    return [Finding(**{name: value for name, value in row.items() if name in known}) for row in rows]
