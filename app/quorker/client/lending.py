"""Lends the place of a waiting job under its concurrency limits to the job that it waits for.

`quorker_core.jobs.tenants.lending` has the rules. Asking is only a read, so a wait that no limit
blocks writes nothing to the log.
"""

from __future__ import annotations

from typing import Final

from quorker.runtime.late_imports import trio
from quorker_core.errors import InvalidInput, QuorkerError
from quorker_core.jobs.commands.catalogue import LendPlace
from quorker_transport.connection import Connection

FIRST_PAUSE_SECONDS: Final = 0.02
PAUSE_SECONDS_MAX: Final = 10.0


async def lend_place(connection: Connection, job_id: str, token: int, awaited_id: str) -> None:
    """Start each job that the wait depends on and that a limit of the waiting job blocks, one after
    the other. Runs until it is cancelled, or until it is clear that there is nothing to lend."""
    args = {"job_id": job_id, "token": token, "awaited_id": awaited_id}
    pause = FIRST_PAUSE_SECONDS
    while True:
        await trio.sleep(pause)
        pause = min(2 * pause, PAUSE_SECONDS_MAX)
        try:
            found = (await connection.query("borrower", args)).value
            if not found["can_lend"]:
                return
            if found["job_id"] and await connection.submit(LendPlace(job_id, token, found["job_id"])):
                pause = FIRST_PAUSE_SECONDS
        except InvalidInput:
            return  # The member runs an older version, which does not know the query.
        except QuorkerError:
            continue  # The wait itself reports a lasting outage.
