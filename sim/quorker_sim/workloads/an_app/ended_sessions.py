"""Ends a session long before its local deadline, and checks that each of its holders is told.

A process with the same name replaces the session, or its connection is closed. Guarantee T3 covers
neither, so these holders have a connection of their own, and do not report to a `Holder`.
"""

from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, Final

import trio

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_sim.stack_engine.stack import address_of
from quorker_sim.stack_engine.world import SECRET
from quorker_sim.workloads.an_app.locks import NOTICE_SECONDS
from quorker_sim.workloads.an_app.program import Planned, Program
from quorker_sim.workloads.an_app.storage_api import offer_job
from quorker_sim.workloads.an_app.tasks import open_program
from quorker_sim.workloads.an_app.timeline import TOLD_OF_LOSS, require
from quorker_transport.client.client import Client, open_client
from quorker_transport.hangfire_api.storage import StorageConnection

UNTOLD: Final = "no overlap [T3]"


async def end_session(program: Program, name: str, number: int) -> None:
    """Hold locks and a fetch while their session ends. Four numbers in a row have all variants."""
    async with (
        _connect(program, name) as client,
        open_program(program.process, client, program.ledger) as own,
    ):
        with suppress(QuorkerError):
            await _hold(own, client, name, number)


def _connect(program: Program, name: str) -> AbstractAsyncContextManager[Client]:
    addresses = [*map(address_of, program.process.world.case.nodes)]
    return open_client(
        addresses, secret=SECRET, name=name, default_timeout=program.connection.default_timeout
    )


async def _hold(program: Program, client: Client, name: str, number: int) -> None:
    storage = StorageConnection(client)
    losses = list[str]()

    def on_lost(reason: str) -> None:
        losses.append(reason)
        raise Planned(name)  # The product only logs this.

    await offer_job(storage, name)
    if (fetched := await storage.try_fetch_next_job([name])) is None:
        return
    blocks: list[Any] = [
        program.app.lock(f"{name} of the App", on_lost=on_lost),
        fetched.renewing(on_lost=on_lost),
    ]
    async with (
        fetched,
        await storage.acquire_distributed_lock(name, 1) as lock,
        blocks.pop(number % 2) as outer,
    ):
        async with blocks.pop() as inner:
            session_id = client.session_id
            await (_close(client) if number & 2 else _replace(program, name))
            await trio.sleep(NOTICE_SECONDS)
            if program.ledger.intents.is_quiet and program.ledger.intents.is_fast:
                problem = f"a client loses its session, but calls `on_lost` {len(losses)} times for 2 leases"
                require(len(losses) == 2, UNTOLD, problem, session=session_id)
            elif client.session_id == session_id:
                return
            for held in (lock, outer, inner):
                problem = f"a client loses its session, but its `{type(held).__name__}` still counts as held"
                require(held.is_lost, UNTOLD, problem, session=session_id)
            program.process.world.note("session ended before its local deadline")
        problem = "a client leaves the block of a lost lease without an error"
        require(not inner.is_lost, TOLD_OF_LOSS, problem, session=session_id)


async def _close(client: Client) -> None:
    await client.close()
    client.stop()


async def _replace(program: Program, name: str) -> None:
    async with _connect(program, name) as successor:
        await successor.submit(KeepAlive())
