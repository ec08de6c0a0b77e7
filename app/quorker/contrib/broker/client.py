"""Keeps one connection to the cluster in each process, for sync code in any thread. A URL such as
`quorker://a:7701,b:7701,c:7701?cluster=shop` names the cluster."""

import atexit
import logging
import re
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable, Sequence
from concurrent import futures
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl

import trio

from quorker.admin import bulk, changes
from quorker.client.gateway import LoopGateway, LoopRequest, QueryRequest, RunThere, SubmitOne
from quorker.client.naming import client_name
from quorker.client.operations import Operation, run_operation_sync
from quorker.connection_context import NO_MEMBERS, Former, LoopThread, OpenConnection
from quorker.errors import NotConnected
from quorker.runtime.environment import ClientSettings, client_settings, tls_paths
from quorker.runtime.unsupported import refuse_green_threads
from quorker.values.checks import author_or_default, in_seconds, read_lease
from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import (
    Command,
    EnqueueFollowUps,
    EnqueueJobs,
    FetchJobs,
    JobGrant,
    NewJob,
    ReleaseJob,
)
from quorker_core.jobs.commands.new_job import grant_from_wire
from quorker_core.jobs.queries.rows import JobDetailRow, StateRow
from quorker_core.packing import Decoded
from quorker_core.session_terms import OUTCOME_DEADLINE_MS
from quorker_transport.client.client import Client, open_client
from quorker_transport.client.direct_sender import DirectSender
from quorker_transport.connection import Consistency
from quorker_transport.forks import call_in_forked_child
from quorker_transport.loggers import get_logger
from quorker_transport.network.endpoint import parse_addresses

log = get_logger("quorker.broker")

CALL_SECONDS: Final = 10.0  # This is longer than the election of a new leader.
LEASE_SECONDS: Final = 60.0
"""A broker's lease is longer than that of quorker's own worker, because its tasks are not stopped
when the lease ends. Dramatiq on Redis waits as long."""
PATIENT_SECONDS: Final = 60.0
RETRY_SECONDS: Final = 0.5
NO_LISTENER_SECONDS: Final = 1.0

SCHEME: Final = "quorker://"
_KEYS: Final = (
    "cluster",
    "secret_file",
    "tls_authority",
    "tls_certificate",
    "tls_key",
    "lease",
    "hang_timeout",
)
_SECRET: Final = re.compile(r"(?<=//)[^/?]*@")

patience: Final[ContextVar[bool]] = ContextVar("patience", default=False)
"""This is true while the caller runs a task or stores its output. An error would then waste the
task's work, so every request waits up to `PATIENT_SECONDS` for the cluster."""


@contextmanager
def patiently() -> Generator[None]:
    with patience.set(True):
        yield


def repeat_in_outage[T](request: Callable[[], T]) -> T:
    """Make a request that is safe to repeat. A patient caller repeats it while the cluster does not
    answer. The wait counts from the first error, as a task may have kept the GIL until then."""
    deadline = None
    while True:
        try:
            return request()
        except NotApplied, Unknown:
            deadline = deadline or time.monotonic() + PATIENT_SECONDS - CALL_SECONDS
            if not patience.get() or time.monotonic() >= deadline:
                raise
        time.sleep(RETRY_SECONDS)


@asynccontextmanager
async def open_session(
    settings: ClientSettings, former: Former | None = None, *, wait: bool = True
) -> AsyncGenerator[Client]:
    """Open a client that has its own session, and that reconnects to whichever member is the
    leader."""
    async with open_client(
        settings.addresses,
        secret=settings.secret,
        tls=settings.tls,
        cluster=settings.cluster,
        name=client_name(),
        default_timeout=CALL_SECONDS,
        session_ttl=settings.lease,
        no_listener_seconds=NO_LISTENER_SECONDS,
        wait=wait,
        warns=False,
        follows_leader=True,
        replaces=former.client if former else None,
    ) as client:
        yield client


class ClusterClient:
    """Sends commands and queries for callers in any thread. The `connection` runs in a background
    thread, so use it only inside a function that you pass to `call`."""

    def __init__(self, settings: ClientSettings) -> None:
        """Start the connection's thread, without waiting for the cluster."""
        refuse_green_threads()
        self.gateway: LoopGateway
        self.is_closed = False
        self.is_running = threading.Event()
        opening = partial(self._open, settings)
        self._thread = LoopThread(opening, opening)
        self._thread.start()

    @asynccontextmanager
    async def _open(
        self, settings: ClientSettings, former: Former | None = None
    ) -> AsyncGenerator[OpenConnection]:
        async with (
            open_session(settings, former, wait=False) as self.connection,
            trio.open_nursery() as nursery,
        ):
            direct = DirectSender(self.connection)
            self.gateway = LoopGateway(
                self.connection, nursery, NO_MEMBERS, driver=self.connection.driver, direct=direct
            )
            self.is_running.set()
            try:
                with direct.opened():
                    yield OpenConnection(self.gateway, "", 0)
            finally:
                self.is_running.clear()
                nursery.cancel_scope.cancel()

    def _request(self, request: LoopRequest) -> Decoded:
        """Make a request once. If the connection has just failed, wait briefly for the next one."""
        deadline = time.monotonic() + CALL_SECONDS
        while not self.is_closed and time.monotonic() < deadline:
            if not (gateway := self.gateway).connection.end_reason:
                with suppress(NotConnected):  # Nothing was sent.
                    return gateway.request_blocking(request)
            time.sleep(RETRY_SECONDS)
        return self.gateway.request_blocking(request)

    def wait_connected(self) -> None:
        """Block until a member is connected. Raises the same errors as `open_client`."""
        self.call(lambda: self.connection.wait_connected("this process", NO_LISTENER_SECONDS))

    def call[T](self, function: Callable[[], Awaitable[T]]) -> T:
        """Run an async function in the thread of the connection, and return its result. The
        function must be safe to repeat."""
        result: T = repeat_in_outage(partial(self._request, RunThere(function)))
        return result

    def submit(self, command: Command, timeout: float | None = None) -> Decoded:
        return self._request(SubmitOne(command, PATIENT_SECONDS if patience.get() else timeout))

    def fetch(self, queue: str) -> JobGrant | None:
        """Lease the next job of a queue. If the caller is interrupted or the cluster answers too
        late, the job returns to its queue. Otherwise it would stay with this process for ever."""
        seconds = PATIENT_SECONDS if patience.get() else CALL_SECONDS
        fetching = self.gateway.start(SubmitOne(FetchJobs((queue,), 1), OUTCOME_DEADLINE_MS / 1000))
        try:
            if not futures.wait([fetching], seconds).done:
                raise NotApplied(f"the cluster did not answer a fetch from {queue} within {seconds:g} s")
            return next(map(grant_from_wire, fetching.result()), None)
        except BaseException:
            fetching.add_done_callback(self._return_fetched)
            raise

    def _return_fetched(self, fetching: futures.Future[Decoded]) -> None:
        with suppress(QuorkerError):
            for grant in map(grant_from_wire, fetching.result()):
                self.gateway.start(
                    SubmitOne(ReleaseJob(grant.job_id, grant.token), OUTCOME_DEADLINE_MS / 1000)
                )

    def submit_patiently(self, command: Command) -> Decoded:
        """Submit a command that stores the output of a running task. Failing would waste the task's
        work, so this method waits up to a minute for a majority, and for capacity in a full store.
        """
        deadline = time.monotonic() + PATIENT_SECONDS
        level = logging.WARNING
        while True:
            try:
                return self.submit(command, PATIENT_SECONDS)
            except Rejected as error:
                if error.reason != "store_full" or time.monotonic() >= deadline:
                    raise
                log.log(level, "a task waits for capacity: %s", error)
            time.sleep(RETRY_SECONDS)
            level = logging.DEBUG

    def submit_repeatable(self, command: Command) -> Decoded:
        """Submit patiently a command that does no harm if it applies twice. It is sent once more if
        the session has ended before the reply."""
        deadline = time.monotonic() + PATIENT_SECONDS
        try:
            return self.submit_patiently(command)
        except Unknown:
            if time.monotonic() >= deadline and not self.connection.route.is_up:
                raise
            return self.submit_patiently(command)

    def enqueue(
        self, jobs: tuple[NewJob, ...], *, is_follow_up: bool, make_space: Callable[[], bool] = lambda: False
    ) -> None:
        """Enqueue jobs. While the store is full, `make_space` is called until it returns False.

        Set `is_follow_up` for jobs that continue a running task, such as the next step of a
        pipeline. The call then waits longer for a majority, and may use the capacity that a full
        store reserves for follow-ups.
        """
        while True:
            try:
                self.submit(EnqueueJobs(jobs), PATIENT_SECONDS if is_follow_up else None)
                return
            except Rejected as error:
                if error.reason != "store_full":
                    raise
                if make_space():
                    continue
                if not is_follow_up:
                    raise
            self.submit_patiently(EnqueueFollowUps(jobs))
            return

    def purge(self, queue: str, states: Sequence[str]) -> int:
        """Delete the jobs of a queue that wait in these states, and return their number."""
        search = bulk.waiting_search(queue, states, "")
        return self.run(bulk.change_matches(author_or_default(None), changes.DELETE, search))

    def states_of(self, job_id: str) -> Sequence[StateRow]:
        """Return the states of a job, newest first."""
        job = self.query("job_details", "linearizable", job_id=job_id)
        return [] if job is None else JobDetailRow.of(job).history

    def query(self, name: str, consistency: Consistency = "local", **args: object) -> Decoded:
        return repeat_in_outage(partial(self._request, QueryRequest(name, args, consistency)))

    def broadcast(self, topic: str, data: bytes) -> None:
        """Send data to the clients that listen to a topic now. The data is not stored."""
        self.call(lambda: self.connection.broadcast(topic, data))

    def listen(self, callback: Callable[[str, bytes], None], prefixes: Sequence[str]) -> None:
        """Call `callback`, in the connection's thread, for each broadcast whose topic has one of
        the prefixes."""
        self.call(lambda: self.connection.listen(callback, prefixes))

    def run[T](self, operation: Operation[T]) -> T:
        return run_operation_sync(operation, self.gateway)

    def close(self) -> None:
        self.is_closed = True
        self._thread.stop()


_clients: dict[ClientSettings, ClusterClient] = {}
_lock = threading.Lock()


def client_of(settings: ClientSettings) -> ClusterClient:
    """Return this process's client for a cluster. If it has failed, wait for its new connection as
    long as for a request. After that, its calls raise the cause."""
    with _lock:
        found = _clients.get(settings)
        if found is None or found.is_closed:
            found = _clients[settings] = ClusterClient(settings)
    if not found.is_running.is_set():
        found.is_running.wait(PATIENT_SECONDS if patience.get() else CALL_SECONDS)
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


# URLs of brokers and result backends ------------------------------------------------------------


def read_urls(urls: Iterable[str]) -> ClientSettings:
    """Return the settings for the cluster that the URLs name. A bare `quorker://` reads the
    environment, like `app.connect()`. Raises `InvalidInput` or `ConfigurationError`."""
    addresses: list[str] = []
    options: dict[str, str] = {}
    for url in urls:
        hosts, _, query = url.removeprefix(SCHEME).partition("?")
        if "@" in hosts:
            raise InvalidInput(
                f"{without_secret(url)!r} has a password: put the secret of the cluster into a file, and end "
                "the URL with ?secret_file=PATH"
            )
        addresses += [each.strip() for each in hosts.rstrip("/").split(",") if each.strip()]
        options |= parse_qsl(query, keep_blank_values=True)
    if unknown := sorted(options.keys() - set(_KEYS)):
        raise InvalidInput(f"a quorker:// URL has no option {unknown[0]!r}: it takes {', '.join(_KEYS)}")
    lease = read_lease(options.pop("lease", None)) or LEASE_SECONDS
    hang_timeout = (
        in_seconds(options.pop("hang_timeout"), "hang_timeout") if "hang_timeout" in options else None
    )
    if hang_timeout == 0:  # It could be meant as "no limit", and would do the opposite.
        raise InvalidInput('hang_timeout is 0: give a duration above 0, such as "10m" or "7d"')
    if not addresses and not options:
        return client_settings()._replace(lease=lease, hang_timeout=hang_timeout)
    parse_addresses(addresses)  # Report a wrong address now, not at the first message.

    def path(name: str) -> Path | None:
        return Path(options[name]) if options.get(name) else None

    return ClientSettings(
        tuple(addresses),
        options.get("cluster") or None,
        path("secret_file"),
        tls_paths(path("tls_certificate"), path("tls_key"), path("tls_authority")),
        lease,
        hang_timeout,
    )


def without_secret(url: str) -> str:
    """Return a URL with its password masked, even if the URL is invalid."""
    return _SECRET.sub("**@", url)
