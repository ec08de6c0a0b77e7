"""Gives three real members the most work that one command can cause, and counts their elections.

Each burst gets a new cluster with the default profile. Its workers are sessions of this process
that take jobs and never finish them. Exit code 1 means that a burst caused an election.
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from itertools import batched, count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio
from rounds import parser_of
from servers import Server, members

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, SetQueuePaused
from quorker_transport.client.client import Client, open_client

JOB: Final = NewJob("known", b"x" * 200, timeout_ms=600_000)
WATCH_SECONDS: Final = 5  # more than two election timeouts


class Cluster:
    """Opens connections and workers, which last until `stack` closes."""

    def __init__(self, server: Server, stack: AsyncExitStack) -> None:
        self._server, self._stack, self._numbers = server, stack, count()

    async def connect(self) -> Client:
        addresses, secret = self._server.url.split(","), Path(self._server.environment["QUORKER_SECRET_FILE"])
        name = f"client{next(self._numbers)}"  # A session ends older ones of its name.
        opening = open_client(addresses, secret=secret, name=name, default_timeout=120)
        return await self._stack.enter_async_context(opening)

    async def add_worker(self, queues: Sequence[str], slots: int) -> None:
        client = await self.connect()
        await self._stack.enter_async_context(client.worker(queues, slots, print, tasks=[JOB.task]))


async def enqueue(client: Client, job: NewJob, thousands: int) -> None:
    for _ in range(thousands):
        await client.submit(EnqueueJobs((job,) * 1000))


async def unknown_task(cluster: Cluster, client: Client) -> None:
    """A worker with one slot meets 30,000 jobs of a task that it lacks"""
    await enqueue(client, JOB._replace(task="unknown"), 30)
    await cluster.add_worker(["default"], 1)


async def resumed_queue(cluster: Cluster, client: Client) -> None:
    """A queue with 25,000 jobs is resumed for 50 workers with 500 slots each"""
    await client.submit(SetQueuePaused("default", True))
    await enqueue(client, JOB, 25)
    for _ in range(50):
        await cluster.add_worker(["default"], 500)
    await client.submit(SetQueuePaused("default", False))


async def many_queues(cluster: Cluster, client: Client) -> None:
    """One command enqueues a job in each of 1,000 queues of 100 idle workers"""
    queues = [f"queue{number}" for number in range(1000)]
    for part in batched(queues, 10, strict=False):
        await cluster.add_worker(part, 20)
    await client.submit(EnqueueJobs(tuple(JOB._replace(queue=name) for name in queues)))


BURSTS: Final = (unknown_task, resumed_queue, many_queues)


async def count_elections(number: int, server: Server) -> int:
    async with AsyncExitStack() as stack:
        cluster = Cluster(server, stack)
        client = await cluster.connect()
        await enqueue(client, JOB._replace(queue="parked"), 1)  # waits for the first election
        term = (await client.status()).term
        await BURSTS[number](cluster, client)
        await trio.sleep(WATCH_SECONDS)
        running = await client.query("state_count", {"state": "Processing"}, consistency="linearizable")
        elections = (await client.status()).term - term
        print(f"{BURSTS[number].__doc__}: {running.value:,} jobs granted, {elections} elections", flush=True)
    return elections


def main() -> int:
    given, elections = parser_of(__doc__).parse_args(), 0
    for number in range(len(BURSTS)):
        with TemporaryDirectory(dir=given.folder) as folder, members(Path(folder), 3) as server:
            elections += trio.run(count_elections, number, server)
    return int(elections > 0)


if __name__ == "__main__":
    raise SystemExit(main())
