"""The connection of a process to the cluster, for plain code in any thread."""

from __future__ import annotations

import atexit
import threading
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, TypeVar

import trio

from quorker.client.gateway import LoopGateway, QueryRequest, RunThere, Submit
from quorker.client.operations import Operation, run_operation_sync
from quorker.connection_context import NO_MEMBERS, LoopThread, OpenConnection, client_name
from quorker.runtime.environment import ClientSettings
from quorker.runtime.unsupported import refuse_green_threads
from quorker_core.errors import NotApplied, Rejected
from quorker_core.jobs.commands.catalogue import Command
from quorker_transport.client.client import Client, Hear, open_client
from quorker_transport.client.direct_sender import DirectSender
from quorker_transport.connection import Consistency
from quorker_transport.forks import call_in_forked_child

T = TypeVar("T")

CALL_SECONDS: Final = 10.0  # a failover takes less
NO_LISTENER_SECONDS: Final = 1.0
WAITS_MAX: Final = 800  # at once, of the 1,024 requests that a member takes from a connection


@asynccontextmanager
async def open_session(settings: ClientSettings, *, wait: bool = True) -> AsyncGenerator[Client]:
    """A client with a session of its own."""
    async with open_client(
        settings.addresses,
        secret=settings.secret,
        tls=settings.tls,
        cluster=settings.cluster,
        name=client_name(),
        default_timeout=CALL_SECONDS,
        no_listener_seconds=NO_LISTENER_SECONDS,
        wait=wait,
        tells=False,
    ) as client:
        client.follows_leader = True
        yield client


class ClusterClient:
    """Sends commands and queries, from any thread. Its own thread keeps the connection."""

    def __init__(self, settings: ClientSettings) -> None:
        """Does not wait for the cluster."""
        refuse_green_threads()
        self.waits = trio.Semaphore(WAITS_MAX)
        self._gateway: LoopGateway
        self._direct: DirectSender
        self._thread = LoopThread(partial(self._open, settings))
        self._thread.start()

    @asynccontextmanager
    async def _open(self, settings: ClientSettings) -> AsyncGenerator[OpenConnection]:
        async with open_session(settings, wait=False) as self._client, trio.open_nursery() as nursery:
            self._gateway = LoopGateway(self._client, nursery, NO_MEMBERS)
            self._direct = DirectSender(self._client)
            self.is_open = True
            try:
                with self._direct.opened():
                    yield OpenConnection(self._gateway, "", 0)
            finally:
                self.is_open = False
                nursery.cancel_scope.cancel()

    def wait_connected(self) -> None:
        """Raises what `open_client` raises."""
        connecting = partial(self._client.wait_connected, "this process", NO_LISTENER_SECONDS)
        self._gateway.request_blocking(RunThere(connecting))

    @property
    def gateway(self) -> LoopGateway:
        return self._gateway

    def submit(self, command: Command, timeout: float | None = None) -> Any:
        answer = self._direct.submit(command, timeout)
        if answer is None:
            return self._gateway.request_blocking(Submit(command, timeout))
        value, error = answer
        if isinstance(error, NotApplied | Rejected):
            error = self._gateway.request_blocking(
                RunThere(partial(self._client.driver.explain, command, error))
            )
        if error is not None:
            raise error
        return value

    def query(self, name: str, consistency: Consistency = "local", **args: Any) -> Any:
        return self._gateway.request_blocking(QueryRequest(name, args, consistency))

    def broadcast(self, topic: str, data: bytes) -> None:
        """See `Client.broadcast`."""
        self._gateway.request_blocking(RunThere(partial(self._client.broadcast, topic, data)))

    def listen(self, hear: Hear, prefixes: Sequence[str]) -> None:
        """See `Client.listen`. `hear` is called in the thread of this client."""
        self._gateway.request_blocking(RunThere(partial(self._client.listen, hear, prefixes)))

    def run(self, operation: Operation[T]) -> T:
        return run_operation_sync(operation, self._gateway)

    def close(self) -> None:
        self._thread.stop()


_clients: dict[ClientSettings, ClusterClient] = {}
_lock = threading.Lock()


def client_of(settings: ClientSettings) -> ClusterClient:
    """The client of this process for this cluster. It is opened at its first use, and again if it
    has failed."""
    with _lock:
        found = _clients.get(settings)
        if found is None or not found.is_open:
            found = _clients[settings] = ClusterClient(settings)
        return found


def _close_all() -> None:
    while _clients:
        _, client = _clients.popitem()
        client.close()


def _forget_in_child() -> None:
    """The threads of the clients stayed in the parent process."""
    global _lock
    _lock = threading.Lock()
    _clients.clear()


atexit.register(_close_all)
call_in_forked_child(_forget_in_child)
