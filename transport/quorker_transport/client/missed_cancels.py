"""Stops the jobs that the store took back while their worker had no connection, if the member is
too old to know `AttachWithJobs`.

Such a member repeats the grants of a session after a reconnect, but not its cancellations. So the
worker reads the state of each job that it still has. It does not read the job's details, because
they contain the arguments, whose download could delay the renewal of the session.

A local read is enough. It sees the job's grant, because a client never reads an older state than it
has seen. And the member sends a notice for each lease that ends after the client has attached.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from quorker_core.errors import QuorkerError
from quorker_core.jobs.queries.rows import StateRow
from quorker_core.jobs.records.lifecycle import PROCESSING
from quorker_core.member.missed_notices import cancellation_reason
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
            state = (await query("state", {"job_id": grant.job_id})).value
            if _shows_revocation(state, grant.token) and worker.is_active(grant):
                worker.on_cancel_notice(grant.token, cancellation_reason(state and state["name"]))


def _shows_revocation(state: StateRow | None, token: int) -> bool:
    if state is None or state["name"] != PROCESSING:
        return True
    # The storage API can set Processing again, which keeps the lease. It cannot store a number.
    holder = state["data"].get("token")
    return isinstance(holder, int) and holder != token
