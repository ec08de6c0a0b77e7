"""Reports the version and memory of a worker that is not a member to the connected member."""

from __future__ import annotations

import os
from contextlib import suppress
from importlib.metadata import version
from typing import Final

import trio

from quorker_core.errors import QuorkerError
from quorker_transport.connection import Connection
from quorker_transport.member.workers import QUERY
from quorker_transport.resident_memory import resident_mib

REPORT_SECONDS: Final = 30.0
RETRY_SECONDS: Final = 5.0  # also for a session that is not open yet


async def report_worker(connection: Connection) -> None:
    """Send the report at intervals, until cancelled. Errors are ignored, because members of 0.1.0
    refuse the report."""
    while True:
        about = {"session": connection.session_id, "version": version("quorker")}
        seconds = RETRY_SECONDS
        with suppress(QuorkerError):
            await connection.query(QUERY, {**about, "memory_mib": resident_mib(os.getpid())})
            seconds = REPORT_SECONDS
        await trio.sleep(seconds)
