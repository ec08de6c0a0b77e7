"""Stops the jobs that the store took back while their worker had no connection.

The store tells a worker to stop a job with one notice, and does not remember that. After a
reconnect, a member can therefore repeat the grants of a session, but not its cancellations. So the
worker reads the lease of each job that it still has.

A local read is enough. It sees the job's grant, because a client never reads an older state than it
has seen. And the member sends a notice for each lease that ends after the client has attached.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from quorker_core.errors import QuorkerError
from quorker_core.jobs.records.lifecycle import DELETED
from quorker_core.packing import Decoded
from quorker_transport.client.session_driver import JobReceiver
from quorker_transport.connection import QueryResult


async def stop_revoked_jobs(
    worker: JobReceiver, query: Callable[[str, dict[str, Decoded]], Awaitable[QueryResult]]
) -> None:
    """Check one job at a time, so that the answers do not delay the renewal of the session."""
    for grant in worker.active_grants():
        if not worker.is_active(grant):
            continue
        # The client leaves a member that does not answer, and the next connection checks again.
        with suppress(QuorkerError):
            job = (await query("job_details", {"job_id": grant.job_id})).value
            is_held = job and job["lease"] and job["lease"]["token"] == grant.token
            if not is_held and worker.is_active(grant):
                is_deleted = job is None or job["state"] == DELETED
                worker.on_cancel_notice(grant.token, "deleted" if is_deleted else "its lease has ended")
