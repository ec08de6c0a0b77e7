"""Each test here runs on each driver of the job store.

To add a driver, write an async context manager that yields a `Driver` and add it to `DRIVERS`. A
driver that cannot advance its clock or restart calls `pytest.skip` with a reason.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import cycle
from pathlib import Path
from typing import Any, Protocol, cast

import pytest
import trio

from quorker_core.jobs.commands.catalogue import Command, Transaction
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection, Consistency, QueryResult
from quorker_transport.hangfire_api.records import Invocation, State
from quorker_transport.hangfire_api.storage import StorageConnection
from quorker_transport.member.memory import MemoryConnection, MemoryStore
from tests.support.local_cluster import QUICK, LocalCluster, local_cluster

PATIENCE_S = 20
MONTH_MS = 30 * 24 * 3600 * 1000


class Driver(Protocol):
    """A running job store."""

    def connect(self, name: str) -> AbstractAsyncContextManager[Connection]:
        """A connection with a session of its own, closed at the end of the block."""
        ...

    async def advance(self, ms: int) -> None:
        """Advance the clocks of the store and run due maintenance, or skip the test."""
        ...

    async def restart(self) -> None:
        """Restart from durable data, or skip the test. Connections survive."""
        ...


class MemoryDriver:
    def __init__(self) -> None:
        self.memory = MemoryStore()

    @asynccontextmanager
    async def connect(self, name: str) -> AsyncGenerator[MemoryConnection]:
        connection = self.memory.connect(name)
        yield connection
        await connection.close()

    async def advance(self, ms: int) -> None:
        await trio.lowlevel.checkpoint()
        self.memory.advance(ms)

    async def restart(self) -> None:
        await trio.lowlevel.checkpoint()
        self.memory.restart()


@asynccontextmanager
async def memory(data_dir: Path) -> AsyncGenerator[Driver]:
    """A store in memory with a manual clock."""
    yield MemoryDriver()


class ClusterDriver:
    """Real members, each with one client; of three members, the first two clients use followers."""

    def __init__(self, cluster: LocalCluster, leader: int) -> None:
        self._cluster = cluster
        others = [number for number in cluster.running if number != leader]
        self._turns = cycle([*others, leader])

    @asynccontextmanager
    async def connect(self, name: str) -> AsyncGenerator[Connection]:
        address = self._cluster[next(self._turns)].address
        async with open_client([address], cluster=QUICK.cluster, name=name) as connection:
            yield connection

    async def advance(self, ms: int) -> None:
        await trio.lowlevel.checkpoint()
        pytest.skip("real clocks cannot be advanced: the same rule runs on the store in memory")

    async def restart(self) -> None:
        await self._cluster.restart(*self._cluster.running)
        await self._cluster.elect(min(self._cluster.running))


@asynccontextmanager
async def node(data_dir: Path) -> AsyncGenerator[Driver]:
    """One durable member and clients of it."""
    async with local_cluster(data_dir, 1) as cluster:
        await cluster.wait_leader()
        yield ClusterDriver(cluster, 1)


@asynccontextmanager
async def cluster(data_dir: Path) -> AsyncGenerator[Driver]:
    """Three members on loopback, and clients of different ones."""
    async with local_cluster(data_dir, 3) as members:
        await members.elect(1)
        yield ClusterDriver(members, 1)


DRIVERS: Mapping[str, Callable[[Path], AbstractAsyncContextManager[Driver]]] = {
    "memory": memory,
    "node": node,
    "cluster": cluster,
}


class Recording:
    """A connection that records the number of each call, also inside transactions."""

    def __init__(self, inner: Connection, seen: set[int]) -> None:
        self._inner = inner
        self._seen = seen

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def _record(self, command):
        self._seen.add(command.OP)
        if isinstance(command, Transaction):
            self._seen.update(op.OP for op in command.ops)
        return command

    async def submit(self, command: Command, *, timeout: float | None = None) -> Any:
        return await self._inner.submit(self._record(command), timeout=timeout)

    async def submit_followed(self, command, *args, **options):
        return await self._inner.submit_followed(self._record(command), *args, **options)

    def submit_nowait(self, command, resolve):
        self._inner.submit_nowait(self._record(command), resolve)

    async def query(
        self, name: str, args: dict[str, Any], *, consistency: Consistency = "local"
    ) -> QueryResult:
        return await self._inner.query(name, args, consistency=consistency)


@pytest.fixture
def operations() -> set[int]:
    """The numbers of the calls that `storage` and `other` have sent."""
    return set()


@pytest.fixture(params=sorted(DRIVERS))
async def driver(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Driver]:
    """The driver under test. A test that hangs fails after PATIENCE_S."""
    async with DRIVERS[request.param](tmp_path) as running:
        with trio.fail_after(PATIENCE_S):
            yield running


@pytest.fixture
async def storage(driver: Driver, operations: set[int]) -> AsyncIterator[StorageConnection]:
    async with driver.connect("storage") as connection:
        yield StorageConnection(cast("Connection", Recording(connection, operations)))


@pytest.fixture
async def other(driver: Driver, operations: set[int]) -> AsyncIterator[StorageConnection]:
    """A second client of the same store."""
    async with driver.connect("other") as connection:
        yield StorageConnection(cast("Connection", Recording(connection, operations)))


@pytest.fixture
def advance(driver: Driver) -> Callable[[int], Awaitable[None]]:
    return driver.advance


@pytest.fixture
def restart(driver: Driver) -> Callable[[], Awaitable[None]]:
    return driver.restart


@pytest.fixture
def new_job(storage: StorageConnection) -> Callable[..., Awaitable[str]]:
    """Creates a job that expires in a month, optionally in a `state` and a `queue`."""

    async def make(task: str = "send", state: str | None = None, queue: str | None = None) -> str:
        job_id = await storage.create_expired_job(Invocation(task, b"args"), {}, MONTH_MS)
        transaction = storage.create_write_transaction()
        if state is not None:
            transaction.set_job_state(job_id, State(state))
        if queue is not None:
            transaction.add_to_queue(queue, job_id)
        await transaction.commit()
        return job_id

    return make
