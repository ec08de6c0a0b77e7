"""Sends requests of user code to the store: from the same trio loop, from another event loop, or
from a plain thread.

A request is data (`Ask`), so a worker process can send it through its pipe.
"""

from __future__ import annotations

import concurrent.futures
import sys
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from quorker.client.lock_requests import Held, Hold, LockRequest, hold_lock, take_lock, why_lost
from quorker.errors import BlockingCall, JobPending, NotConnected
from quorker.runtime.app_origin import AppIdentity
from quorker.runtime.late_imports import in_trio_run, trio
from quorker_core.errors import QuorkerError, Rejected, Unknown
from quorker_core.frozen import record
from quorker_core.jobs.commands.catalogue import Command, EnqueueBatch, EnqueueJobs, EnqueueUnique
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

T = TypeVar("T")


@record
class Submit:
    """Apply a command exactly once; returns its value. `timeout` in seconds, None for the default
    of the connection."""

    command: Command
    timeout: float | None = None


@record
class SubmitEach:
    """Apply commands that do not depend on each other, all at once. Returns the value of each; None
    where the store refused."""

    commands: tuple[Command, ...]


@record
class QueryRequest:
    """Returns the value of a query."""

    name: str
    args: dict[str, Any]
    consistency: Consistency = "local"


@record
class WaitFinished:
    """Returns None when the job has finished; raises `JobPending` after `timeout` seconds.

    `slot_of`: if a job waits, the queue that it came from. After a second its slot is lent to other
    jobs, or jobs that wait for each other could hold all slots.
    """

    job_id: str
    timeout: float
    slot_of: str = ""


@record
class StatusRequest:
    """Returns the `Status` of the member that this connection talks to."""


@record
class TakeLock:
    """Returns `Held` when the lock is granted; raises `LockTimeout`."""

    wish: LockRequest


@record
class HoldLock:
    """Takes the lock and keeps it. Returns why it was lost, or "" after its release. Only for event
    loops of this process."""

    hold: Hold


@record
class RunThere:
    """Runs async code in the event loop of the connection. Only for event loops of this process."""

    run: Callable[[], Awaitable[Any]]


KEEP_SLOT_SECONDS: Final = 1.0
ENQUEUING: Final = frozenset({EnqueueJobs, EnqueueUnique, EnqueueBatch})
Request: TypeAlias = Submit | SubmitEach | QueryRequest | WaitFinished | StatusRequest | TakeLock | HoldLock
LoopAsk: TypeAlias = Request | RunThere


class Gateway(Protocol):
    """Carries out requests of user code, whatever its kind."""

    @property
    def cluster(self) -> str:
        """The name of the cluster that the requests go to."""
        ...

    def request(self, ask: Request) -> Coroutine[Any, Any, Any]:
        """For async code, on trio or asyncio."""
        ...

    def request_blocking(self, ask: Request) -> Any:
        """For plain code. The caller checks that no event loop runs in this thread."""
        ...

    def now_wt(self) -> int:
        """The wall time in ms by which the age of jobs is measured."""
        ...

    def why_lost(self, resource: str, held: Held) -> str:
        """Why a lock taken through this gateway may be lost; "" while it surely is not."""
        ...


async def perform(connection: Connection, ask: LoopAsk) -> Any:
    """Carry out a request in the event loop of the connection."""
    match ask:
        case Submit(command, timeout):
            return await connection.submit(command, timeout=timeout)
        case SubmitEach(commands):
            return await _submit_each(connection, commands)
        case QueryRequest(name, args, consistency):
            return (await connection.query(name, args, consistency=consistency)).value
        case WaitFinished(job_id, timeout):
            try:
                return await _wait_finished(connection, ask)
            except trio.TooSlowError:
                raise JobPending(f"job {job_id} did not finish within {timeout:g} s") from None
        case StatusRequest():
            return await connection.status()
        case TakeLock(wish):
            return await take_lock(connection, wish)
        case HoldLock(hold):
            return await hold_lock(connection, hold)
        case RunThere(run):
            return await run()


async def _submit_each(connection: Connection, commands: Sequence[Command]) -> list[Any]:
    values: list[Any] = [None] * len(commands)
    errors: list[QuorkerError] = []

    async def submit(place: int, command: Command) -> None:
        try:
            values[place] = await connection.submit(command)
        except Rejected:
            pass
        except QuorkerError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for place, command in enumerate(commands):
            nursery.start_soon(submit, place, command)
    if errors:
        raise errors[0]
    return values


async def _wait_finished(connection: Connection, ask: WaitFinished) -> None:
    timeout = ask.timeout
    if ask.slot_of and timeout > KEEP_SLOT_SECONDS:
        with suppress(trio.TooSlowError):
            return await connection.wait_finished(ask.job_id, KEEP_SLOT_SECONDS)
        timeout -= KEEP_SLOT_SECONDS
        with connection.lend_slot(ask.slot_of):
            return await connection.wait_finished(ask.job_id, timeout)
    return await connection.wait_finished(ask.job_id, timeout)


class InheritedGateways(Protocol):
    """The connections of a worker, as its worker processes see them."""

    is_importing: bool

    def gateway_of(self, identity: AppIdentity, tasks: Mapping[str, Any]) -> Gateway | None:
        """Return the gateway to the cluster of an App, or None if the worker does not know that
        cluster."""
        ...


_inherited: list[InheritedGateways] = []


def inherit_gateway(gateways: InheritedGateways) -> None:
    """Make this a worker process: its tasks send their requests through the worker that started
    it."""
    _inherited[:] = [gateways]


def disinherit_gateway() -> None:
    """For a process that was forked by a worker process."""
    _inherited.clear()


def inherited_gateways() -> InheritedGateways | None:
    """The gateways of a worker process; None in other processes."""
    return _inherited[0] if _inherited else None


_is_plain: ContextVar[bool] = ContextVar("quorker_plain_code", default=False)


@contextmanager
def plain_code() -> Generator[None]:
    """Code in the block may stop the trio loop of this thread, because nothing else uses it."""
    before = _is_plain.set(True)
    try:
        yield
    finally:
        _is_plain.reset(before)


def async_library() -> str | None:
    """The event loop that runs in this thread: "trio", "asyncio" or None."""
    if not _is_plain.get() and in_trio_run():
        return "trio"
    # Another thread may be importing asyncio at this moment. Then no loop runs here.
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    if running_loop is not None and running_loop() is not None:
        return "asyncio"
    return None


def refuse_blocking(instead: str) -> None:
    """Raise `BlockingCall` inside a running event loop. `instead`: what to write there."""
    library = async_library()
    if library is not None:
        raise BlockingCall(f"this call would block the {library} event loop: use `{instead}`")


class OpensClients(Protocol):
    """Opens clients of the members at these addresses."""

    def connect(self, *addresses: str, writes: bool = False) -> AbstractAsyncContextManager[Connection]: ...


class LoopGateway:
    """The gateway of a connection in this trio loop. Create it in that loop.

    `enqueue_seconds`: how long new jobs may wait for the cluster unless their call says so. None
    for the default of the connection. `clients` reach the other members of the cluster.
    """

    def __init__(
        self,
        connection: Connection,
        nursery: trio.Nursery,
        clients: OpensClients,
        enqueue_seconds: float | None = None,
        cluster: str = "",
    ) -> None:
        self.cluster = cluster
        self.connection = connection
        self.clients = clients
        self._enqueue_seconds = enqueue_seconds
        self._nursery = nursery
        self.token = trio.lowlevel.current_trio_token()

    def request(self, ask: LoopAsk) -> Coroutine[Any, Any, Any]:
        if not self.is_loop_of_caller():
            return self._cross(ask)
        if type(ask) is Submit:  # each coroutine in between would cost as much as the encoding of the command
            timeout = ask.timeout if self._enqueue_seconds is None else self._timeout_of(ask)
            return self.connection.submit(ask.command, timeout=timeout)
        return perform(self.connection, ask)

    def _timeout_of(self, ask: Submit) -> float | None:
        is_plain = ask.timeout is None and type(ask.command) in ENQUEUING
        return self._enqueue_seconds if is_plain else ask.timeout

    def is_loop_of_caller(self) -> bool:
        """Whether the connection lives in the event loop that runs this."""
        try:
            return trio.lowlevel.current_trio_token() is self.token
        except RuntimeError:  # no trio loop at all
            return False

    async def _cross(self, ask: LoopAsk) -> Any:
        future = self.start(ask).future
        try:
            return await wait_for(future)
        finally:
            future.cancel()
            del future  # see `wait_for`

    def request_blocking(self, ask: LoopAsk) -> Any:
        future = self.start(ask).future
        try:
            return future.result()
        finally:
            future.cancel()
            del future  # see `wait_for`

    def now_wt(self) -> int:
        return wall_ms()

    def why_lost(self, resource: str, held: Held) -> str:
        return why_lost(self.connection, held)

    def start(self, ask: LoopAsk) -> CrossLoopRequest:
        """Start a request in the event loop of the connection, from any code. Cancel its future to
        cancel the request."""
        if isinstance(ask, Submit):
            ask = Submit(ask.command, self._timeout_of(ask))
        crossing = CrossLoopRequest(self.connection, ask, self.token)
        _run_in_loop(self.token, crossing.start, self._nursery)
        return crossing


class CrossLoopRequest:
    """A request that runs in another event loop. Cancelling its future cancels it there."""

    def __init__(self, connection: Connection, ask: LoopAsk, token: trio.lowlevel.TrioToken) -> None:
        self.future: concurrent.futures.Future[Any] = concurrent.futures.Future()
        self._connection = connection
        self._ask = ask
        self._token = token
        scope = self._scope = trio.CancelScope()

        def on_done(future: concurrent.futures.Future[Any]) -> None:
            if future.cancelled():
                _run_in_loop_if_any(token, scope.cancel)

        self.future.add_done_callback(on_done)  # which must not hold the future: see `wait_for`

    def start(self, nursery: trio.Nursery) -> None:
        """Runs in the event loop of the connection. An error would end that loop, so a closed
        nursery must not raise."""
        try:
            nursery.start_soon(self._answer)
        except RuntimeError:
            self._settle(None, NotConnected("the connection was closed before the request was sent"))

    def run_there(self, act: Callable[[], object]) -> None:
        """Run `act` in the event loop of the connection, unless that has ended."""
        _run_in_loop_if_any(self._token, act)

    async def _answer(self) -> None:
        try:
            with self._scope:
                self._settle(await perform(self._connection, self._ask), None)
            if self._scope.cancelled_caught:
                self._settle(None, Unknown("the caller gave up before the answer arrived"))
        except Exception as raised:  # noqa: BLE001  # raised again where the caller waits
            self._settle(None, raised)
        except trio.Cancelled:
            self._settle(None, Unknown("the connection was closed before the answer arrived"))
            raise
        finally:
            del self  # see `wait_for`

    def _settle(self, value: Any, error: Exception | None) -> None:
        if not self.future.set_running_or_notify_cancel():
            return
        if error is None:
            self.future.set_result(value)
        else:
            self.future.set_exception(error)


async def wait_for(future: concurrent.futures.Future[T]) -> T:
    """The result of a future that another thread or event loop settles, for all async code.

    An error holds the frames that it passed. If one of them held the future, which holds the error,
    only Python's cyclic collector could free them: it would pause a program with many errors.
    """
    try:
        if async_library() == "asyncio":
            import asyncio

            return await asyncio.wrap_future(future)
        done = trio.Event()
        here = trio.lowlevel.current_trio_token()
        future.add_done_callback(lambda _: _run_in_loop_if_any(here, done.set))
        await done.wait()
        return future.result()
    finally:
        del future


def _run_in_loop(token: trio.lowlevel.TrioToken, act: Callable[..., object], *args: object) -> None:
    try:
        token.run_sync_soon(act, *args)
    except trio.RunFinishedError:
        raise NotConnected("the node or client of this connection was closed") from None


def _run_in_loop_if_any(token: trio.lowlevel.TrioToken, act: Callable[[], object]) -> None:
    try:
        token.run_sync_soon(act)
    except trio.RunFinishedError:
        return
