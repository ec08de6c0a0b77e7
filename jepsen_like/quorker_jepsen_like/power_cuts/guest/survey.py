"""Reports the jobs that each member has."""

import secrets
from typing import Final

import trio

from quorker.admin import history, reads
from quorker.application import App
from quorker_core.errors import Rejected
from quorker_jepsen_like.power_cuts.events import Listed, Locked, StayedAtOldLevel, report
from quorker_jepsen_like.power_cuts.guest.members import CLUSTER, PATIENCE_SECONDS, addresses_of
from quorker_jepsen_like.power_cuts.plan import Round
from quorker_transport.connection import Connection

MEMORY_JOBS: Final = 10  # All other finished jobs are only in the history.
PAGE_JOBS: Final = 1000
LEVEL_ATTEMPTS: Final = 25
GAP_ATTEMPTS: Final = 300
PAUSE_SECONDS: Final = 0.2


async def report_jobs(plan: Round) -> None:
    for member, address in addresses_of(plan).items():
        app = App(CLUSTER)
        async with app.connect(address, timeout=PATIENCE_SECONDS) as client:
            # The lock is a write, so this member has then applied all that was acknowledged before.
            await take_lock(app)
            if member == plan.members:
                await _use_the_history(client.connection)
            missing = await _lasting_gap(client.connection, plan)
            report(Listed(member, await _states_of_jobs(app), missing))


async def take_lock(app: App) -> None:
    """Report the token of a new lock. An old one could still be held from before the cut."""
    async with app.lock(secrets.token_hex()) as held:
        report(Locked(held.fence))


async def _use_the_history(connection: Connection) -> None:
    """Keep few jobs in memory. A new cluster rejects that until it has raised its level."""
    for _ in range(LEVEL_ATTEMPTS):
        try:
            return await reads.run(connection, history.set_limits(CLUSTER, memory_jobs=MEMORY_JOBS))
        except Rejected:
            await trio.sleep(PAUSE_SECONDS)
    return report(StayedAtOldLevel())


async def _lasting_gap(connection: Connection, plan: Round) -> int:
    """Return how many jobs the history lacks, after other members have had time to send them."""
    for _ in range(GAP_ATTEMPTS if plan.members > 1 else 0):
        if not await _gap(connection):
            return 0
        await trio.sleep(PAUSE_SECONDS)
    return await _gap(connection)


async def _gap(connection: Connection) -> int:
    return (await reads.run(connection, history.status())).missing


async def _states_of_jobs(app: App) -> dict[str, str]:
    states: dict[str, str] = {}
    after = ""
    while True:
        page = await app.monitoring.ajobs(limit=PAGE_JOBS, after=after)
        states |= {job.id: job.state for job in page.items}
        if not page.after:
            return states
        after = page.after
