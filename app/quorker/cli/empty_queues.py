"""Detects when a worker has nothing left to do, for `quorker worker --exit-when-empty`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from quorker.admin import reads
from quorker.admin.reads import run
from quorker_core.errors import OperationError
from quorker_transport.connection import Connection

CHECK_SECONDS: Final = 0.5


async def wait_until_empty(connection: Connection, queues: Sequence[str]) -> None:
    """Return when the worker of this connection has no job, and no job waits in one of its queues.

    Jobs in paused queues do not count, and neither do jobs that are scheduled for later.
    """
    while True:
        with suppress(OperationError):  # a cluster that does not answer may have jobs
            if await _is_empty(connection, queues):
                return
        await trio.sleep(CHECK_SECONDS)


async def _is_empty(connection: Connection, queues: Sequence[str]) -> bool:
    """Return whether nothing is left to do. The worker is checked twice, because a job may move
    from a queue to the worker meanwhile."""
    if not await _is_idle(connection):
        return False
    rows = await run(connection, reads.queues())
    has_jobs = any(row.name in queues and row.length and not row.paused for row in rows)
    return not has_jobs and await _is_idle(connection)


async def _is_idle(connection: Connection) -> bool:
    """Return whether this worker has no job. The store also knows the jobs that are on their way
    here."""
    if not connection.session_id:
        return False
    found = await connection.query("session", {"session": connection.session_id}, consistency="linearizable")
    return bool(found.value and found.value["queues"] and not found.value["leases"])
