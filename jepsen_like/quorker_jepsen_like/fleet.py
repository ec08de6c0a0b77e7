"""Connects many clients at once, lets them idle, and kills the leader under them.

    python -m quorker_jepsen_like.fleet --clients 2000

Three members run as processes. All clients live in this one, so they come from one address, like
the web processes behind a gateway.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio

from quorker.demo.verdict import RunVerdict, counted
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.runner import Say, exit_code_of, parser_of, report_plan
from quorker_transport.client.client import Client, open_client

IDLE_SECONDS: Final = 5.0
IDLE_ENTRIES: Final = 15  # an idle cluster still appends entries, because members renew their sessions
CONNECT_SECONDS: Final = 60.0
ENQUEUE_SECONDS: Final = 30.0
JOB: Final = EnqueueJobs((NewJob("deliver", b"", "nobody"),))


@dataclass(frozen=True, slots=True)
class FleetVerdict(RunVerdict):
    clients: int = counted("clients")
    connected: float = counted("seconds until all were connected")
    back: float = counted("seconds until all had enqueued a job after the leader's end")
    dials: int = counted("connections made after it")
    missing: int = counted("clients that could not connect", wrong=True)
    failed: int = counted("clients that could not enqueue", wrong=True)
    written: int = counted("log entries beyond the members' own while all were idle", wrong=True)


class FleetPlan:
    """Connects the clients, kills the leader and measures the recovery. A client that fails is
    counted, and the other clients continue."""

    def __init__(self, directory: Path, clients: int, say: Say) -> None:
        self.cluster = ProcessCluster(directory, 3)
        self._wanted = clients
        self._say = say
        self._clients: list[Client] = []
        self._failed = 0
        self._killed = trio.Event()
        self._served = trio.Event()
        self._verdict: FleetVerdict | None = None

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        async with trio.open_nursery() as nursery:
            connected = await self._timed(partial(nursery.start, self._live))
            missing, self._failed = self._failed, 0
            self._say(f"{len(self._clients)} clients connected")
            written = await self._idle()
            dialled = sum(client.route.connections for client in self._clients)
            task_status.started()
            await self._killed.wait()
            back = await self._timed(self._enqueue)
            dials = sum(client.route.connections for client in self._clients) - dialled
            self._verdict = FleetVerdict(self._wanted, connected, back, dials, missing, self._failed, written)
            self._served.set()
            nursery.cancel_scope.cancel()

    async def inject_faults(self) -> None:
        """Kill the leader. It stays down until every client has enqueued again."""
        await self.cluster.kill((await self._clients[0].status()).leader)
        self._say("leader killed")
        self._killed.set()
        await self._served.wait()

    async def judge(self) -> FleetVerdict:
        assert self._verdict is not None
        return self._verdict

    async def _timed(self, act: Callable[[], Awaitable[object]]) -> float:
        began = trio.current_time()
        await act()
        return round(trio.current_time() - began, 1)

    async def _live(self, task_status: trio.TaskStatus[None]) -> None:
        """Run the clients. This task counts as started once every client has connected or
        failed."""
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as connecting:
                for number in range(self._wanted):
                    connecting.start_soon(self._connect, nursery, f"client {number}")
            task_status.started()

    async def _connect(self, nursery: trio.Nursery, name: str) -> None:
        try:
            self._clients.append(await nursery.start(self._hold, name))
        except QuorkerError as error:
            self._failed += 1
            self._say(f"not connected: {error}")

    async def _hold(self, name: str, task_status: trio.TaskStatus[Client]) -> None:
        addresses = tuple(self.cluster.addresses.values())
        async with open_client(addresses, name=name, default_timeout=CONNECT_SECONDS) as client:
            task_status.started(client)
            await trio.sleep_forever()

    async def _idle(self) -> int:
        # A linearizable read makes the member catch up before its applied index is read.
        await self._clients[0].query("clock", {}, consistency="linearizable")
        before = (await self._clients[0].status()).applied_index
        await trio.sleep(IDLE_SECONDS)
        return max(0, (await self._clients[0].status()).applied_index - before - IDLE_ENTRIES)

    async def _enqueue(self) -> None:
        """Enqueue one job from every client."""

        async def enqueue(client: Client) -> None:
            try:
                await client.submit(JOB, timeout=ENQUEUE_SECONDS)
            except QuorkerError as error:
                self._failed += 1
                self._say(f"not enqueued: {error}")

        async with trio.open_nursery() as nursery:
            for client in self._clients:
                nursery.start_soon(enqueue, client)


async def fleet(clients: int, seed: int, say: Say) -> FleetVerdict:
    """Run the whole test in a temporary directory, and return its verdict."""
    return await report_plan(lambda directory: FleetPlan(directory, clients, say), seed, say)


def main() -> int:
    parser = parser_of("fleet", __doc__)
    parser.add_argument("--clients", type=int, default=2_000)
    given = parser.parse_args()
    return exit_code_of(fleet, given.clients, given.seed)


if __name__ == "__main__":
    raise SystemExit(main())
