"""Keeps one connection to the cluster in each process, for sync code in any thread."""

from __future__ import annotations

import atexit
import logging
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, TypeVar

import trio

from quorker.admin import bulk, changes
from quorker.client.gateway import LoopGateway, QueryRequest, RunThere, SubmitOne
from quorker.client.operations import Operation, run_operation_sync
from quorker.connection_context import NO_MEMBERS, LoopThread, OpenConnection, client_name
from quorker.runtime.environment import ClientSettings
from quorker.runtime.unsupported import refuse_green_threads
from quorker.values.checks import author_or_default
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import Command, EnqueueFollowUps, EnqueueJobs, NewJob
from quorker_transport.client.client import Client, open_client
from quorker_transport.client.direct_sender import DirectSender
from quorker_transport.connection import Consistency
from quorker_transport.forks import call_in_forked_child

log = logging.getLogger("quorker.broker")
T = TypeVar("T")

CALL_SECONDS: Final = 10.0  # a failover takes less
PATIENT_SECONDS: Final = 60.0
FULL_RETRY_SECONDS: Final = 0.5
NO_LISTENER_SECONDS: Final = 1.0
WAITS_MAX: Final = 800  # at once, of the 1,024 requests that a member takes from a connection


@asynccontextmanager
async def open_session(settings: ClientSettings, *, wait: bool = True) -> AsyncGenerator[Client]:
    """Open a client that has its own session and moves to the leader."""
    async with open_client(
        settings.addresses,
        secret=settings.secret,
        tls=settings.tls,
        cluster=settings.cluster,
        name=client_name(),
        default_timeout=CALL_SECONDS,
        no_listener_seconds=NO_LISTENER_SECONDS,
        wait=wait,
        warns=False,
        follows_leader=True,
    ) as client:
        yield client


class ClusterClient:
    """Sends commands and queries, from any thread. Its own thread keeps the connection."""

    def __init__(self, settings: ClientSettings) -> None:
        """Start the connection's thread, without waiting for the cluster."""
        refuse_green_threads()
        self.waits = trio.Semaphore(WAITS_MAX)
        self._gateway: LoopGateway
        self._thread = LoopThread(partial(self._open, settings))
        self._thread.start()

    @asynccontextmanager
    async def _open(self, settings: ClientSettings) -> AsyncGenerator[OpenConnection]:
        async with open_session(settings, wait=False) as self._client, trio.open_nursery() as nursery:
            direct = DirectSender(self._client)
            self._gateway = LoopGateway(
                self._client, nursery, NO_MEMBERS, driver=self._client.driver, direct=direct
            )
            self.is_open = True
            try:
                with direct.opened():
                    yield OpenConnection(self._gateway, "", 0)
            finally:
                self.is_open = False
                nursery.cancel_scope.cancel()

    def wait_connected(self) -> None:
        """Block until a member is connected. Raises the same errors as `open_client`."""
        connecting = partial(self._client.wait_connected, "this process", NO_LISTENER_SECONDS)
        self._gateway.request_blocking(RunThere(connecting))

    @property
    def gateway(self) -> LoopGateway:
        return self._gateway

    @property
    def connection(self) -> Client:
        """Return the connection. Only functions that are passed to `call` may use it."""
        return self._client

    def call(self, function: Callable[[], Awaitable[T]]) -> T:
        """Run an async function in the thread of the connection, and return its result."""
        result: T = self._gateway.request_blocking(RunThere(function))
        return result

    def submit(self, command: Command, timeout: float | None = None) -> Any:
        return self._gateway.request_blocking(SubmitOne(command, timeout))

    def submit_patiently(self, command: Command) -> Any:
        """Submit a command that stores the output of a running task. Failing would waste the task's
        work, so this method waits up to a minute for a majority, and for capacity in a full store.
        """
        deadline, level = time.monotonic() + PATIENT_SECONDS, logging.WARNING
        while True:
            try:
                return self.submit(command, PATIENT_SECONDS)
            except Rejected as error:
                if error.reason != "store_full" or time.monotonic() >= deadline:
                    raise
                log.log(level, "a task waits for capacity: %s", error)
            time.sleep(FULL_RETRY_SECONDS)
            level = logging.DEBUG

    def try_enqueue(self, jobs: tuple[NewJob, ...], *, is_follow_up: bool) -> Rejected | None:
        """Enqueue jobs, or return the refusal if the store is full. A follow-up continues a running
        task, like the next step of a pipeline, so it waits longer for a majority."""
        try:
            self.submit(EnqueueJobs(jobs), PATIENT_SECONDS if is_follow_up else None)
        except Rejected as error:
            if error.reason != "store_full":
                raise
            return error
        return None

    def enqueue_in_reserve(self, jobs: tuple[NewJob, ...]) -> None:
        """Enqueue jobs that continue a running task, using the capacity that a full store reserves
        for them. A cluster below level 5 has no reserve, so the call waits for ordinary capacity
        there."""
        try:
            self.submit_patiently(EnqueueFollowUps(jobs))
        except Rejected as error:
            if error.reason != "bad_command":
                raise
            self.submit_patiently(EnqueueJobs(jobs))

    def purge(self, queue: str, states: Sequence[str]) -> int:
        """Delete the jobs of a queue that wait in these states, and return their number."""
        search = bulk.waiting_search(queue, states, "")
        return self.run(bulk.change_matches(author_or_default(None), changes.DELETE, search))

    def history_of(self, job_id: str) -> list[dict[str, Any]]:
        """Return the states of a job, newest first."""
        job = self.query("job_details", "linearizable", job_id=job_id)
        return [] if job is None else list(job["history"])

    def query(self, name: str, consistency: Consistency = "local", **args: Any) -> Any:
        return self._gateway.request_blocking(QueryRequest(name, args, consistency))

    def broadcast(self, topic: str, data: bytes) -> None:
        """Send data to the clients that listen to a topic now. The data is not stored."""
        self._gateway.request_blocking(RunThere(partial(self._client.broadcast, topic, data)))

    def listen(self, callback: Callable[[str, bytes], None], prefixes: Sequence[str]) -> None:
        """Call `callback`, in the connection's thread, for each broadcast whose topic has one of
        the prefixes."""
        self._gateway.request_blocking(RunThere(partial(self._client.listen, callback, prefixes)))

    def run(self, operation: Operation[T]) -> T:
        return run_operation_sync(operation, self._gateway)

    def close(self) -> None:
        self._thread.stop()


_clients: dict[ClientSettings, ClusterClient] = {}
_lock = threading.Lock()


def client_of(settings: ClientSettings) -> ClusterClient:
    """Return this process's client for a cluster. Open a new client if there is none or it has
    failed."""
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
    """Forget the clients after a fork, because their threads stayed in the parent process."""
    global _lock
    _lock = threading.Lock()
    _clients.clear()


atexit.register(_close_all)
call_in_forked_child(_forget_in_child)
