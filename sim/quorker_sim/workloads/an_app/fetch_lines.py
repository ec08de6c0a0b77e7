"""Lets several callers wait for the jobs of an empty queue, while some of them give up.

They must share their polls, and each caller that stays must get one of the jobs that then arrive.
"""

import math
from contextlib import suppress
from typing import Any, Final, cast

import trio

from quorker_core.errors import QuorkerError
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.storage_api import offer_job
from quorker_sim.workloads.an_app.timeline import ON_TIME, require
from quorker_sim.world.randomness import Stream
from quorker_transport.connection import Connection, QueryResult
from quorker_transport.fetch_waits import POLL_S
from quorker_transport.hangfire_api.storage import StorageConnection

POLLS: Final = 6  # The queue stays empty for so many intervals.
QUERIES_PER_POLL: Final = 2  # one for all queues, and one more if another queue has a job
QUERIES_PER_CALLER: Final = 3  # one when it arrives, and one by each caller that it wakes when it leaves


class _CountingConnection:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.queries = 0

    def __getattr__(self, name: str) -> object:
        return getattr(self._connection, name)

    async def query(self, *arguments: Any, **options: Any) -> QueryResult:
        self.queries += 1
        return await self._connection.query(*arguments, **options)


async def fetch_in_line(program: Program, queue: str, draw: Stream) -> None:
    counting = _CountingConnection(program.connection)
    intents = program.ledger.intents
    storage = StorageConnection(cast("Connection", counting))
    staying = draw.between(3, 5)
    leaving = draw.between(1, 2)

    async def fetch(deadline: float) -> None:
        with trio.move_on_at(deadline), suppress(QuorkerError), program.holder.fetching(queue):
            async with await storage.fetch_next_job([queue]) as fetched:
                await fetched.remove_from_queue()

    async with trio.open_nursery() as nursery:
        for _ in range(leaving):
            nursery.start_soon(fetch, trio.current_time() + draw.between(1, POLLS - 1) * POLL_S)
        for _ in range(staying):
            nursery.start_soon(fetch, math.inf)
        await trio.sleep(POLLS * POLL_S)
        most = QUERIES_PER_POLL * POLLS + QUERIES_PER_CALLER * (staying + leaving)
        problem = f"the callers that wait for {queue} send {counting.queries} queries, not at most {most}"
        require(counting.queries <= most or not intents.is_quiet, ON_TIME, problem, key=queue)
        try:
            for _ in range(staying):
                await offer_job(storage, queue)
        except QuorkerError:
            nursery.cancel_scope.cancel()
