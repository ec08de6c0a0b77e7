"""Brings jobs back from the history before a write, because writes ignore unknown jobs."""

from __future__ import annotations

from collections.abc import Iterable

from quorker_core.errors import InvalidInput
from quorker_core.history.queries import RECORD_QUERY
from quorker_core.jobs.commands.catalogue import RecallJob
from quorker_core.jobs.tables.records import number_of
from quorker_transport.connection import Connection


async def recall_jobs_of(connection: Connection, calls: Iterable[object]) -> None:
    """Move the jobs that these commands or preconditions name from disk into memory."""
    for job_id in filter(number_of, dict.fromkeys(str(getattr(call, "job_id", "")) for call in calls)):
        try:
            record = (await connection.query(RECORD_QUERY, {"job_id": job_id})).value
        except InvalidInput:  # An older member, or a store in memory, has no history.
            return
        if record:
            await connection.submit(RecallJob(*record))
