"""Sends the requests of user code to the store, from the connection's own trio loop, from another
event loop, or from sync code.

A `Request` is data, so a worker process can send it through its pipe.
"""

import sys
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from contextvars import ContextVar
from copy import copy
from functools import partial
from typing import Final, Protocol, TypeAlias
lazy import asyncio

lazy import trio

from quorker.body_scope import current_body
from quorker.client.lock_requests import GrantedLock, Hold, LockRequest, hold_lock, take_lock
from quorker.context import sole_job
from quorker.errors import BlockingCall, JobPending, NotConnected
from quorker.runtime.app_origin import AppIdentity
from quorker.runtime.late_imports import in_trio_run
from quorker.values.aliases import CoroutineOf
from quorker_core.errors import NotApplied, QuorkerError, Rejected, Unknown
from quorker_core.frozen import record
from quorker_core.jobs.commands.catalogue import (
    NOT_RECALLED,
    Command,
    EnqueueBatch,
    EnqueueJobs,
    EnqueueUnique,
)
from quorker_core.packing import Decoded, UserValue
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency
from quorker_transport.lease_watch import why_lost
from quorker_transport.side_work import SideWork
lazy from quorker_transport.client.coalescing import OnAnswer
lazy from quorker_transport.client.direct_sender import DirectSender
lazy from quorker_transport.client.session_driver import SessionDriver


@record
class SubmitOne:
    """Requests that a command is applied exactly once. The result is the command's value. `timeout`
    is in seconds, or None for the connection's default."""

    command: Command
    timeout: float | None = None


@record
class SubmitEach:
    """Requests that independent commands are applied concurrently. The result lists the value of
    each command, or None where the store refused it. A failure of the history is raised."""

    commands: tuple[Command, ...]


@record
class QueryRequest:
    """Requests the value of a query. `timeout` is in seconds, and can only shorten the wait."""

    name: str
    args: dict[str, Decoded]
    consistency: Consistency = "local"
    timeout: float | None = None


@record
class WaitFinished:
    """Requests to wait until a job has finished. It raises `JobPending` after `timeout` seconds.

    If the caller is itself a job, `slot_of` names the caller's queue. After a second, the worker
    takes an extra job from that queue. Otherwise jobs that wait for other jobs could fill all
    slots. `lending` does the same for the caller's place under a concurrency limit, if the caller
    is idle or has passed `lend`.
    """

    job_id: str
    timeout: float
    slot_of: str = ""
    lend: bool = False

    @property
    def may_lend(self) -> bool:
        return bool(self.slot_of) and self.timeout > KEEP_SLOT_SECONDS


@record
class ReadStatus:
    """Requests the `Status` of the connected member."""


@record
class TakeLock:
    """Requests a lock. The result is a `GrantedLock`, or `LockTimeout` is raised."""

    lock: LockRequest


@record
class HoldLock:
    """Requests a lock and holds it. The result says why the lock was lost, or is "" after its
    release. This request cannot be sent to another process."""

    hold: Hold


@record
class RunThere:
    """Requests that an async function runs in the connection's event loop. This request cannot be
    sent to another process."""

    run: Callable[[], Awaitable[object]]


KEEP_SLOT_SECONDS: Final = 1.0
ENQUEUING: Final = frozenset({EnqueueJobs, EnqueueUnique, EnqueueBatch})
Request: TypeAlias = SubmitOne | SubmitEach | QueryRequest | WaitFinished | ReadStatus | TakeLock | HoldLock
LoopRequest: TypeAlias = Request | RunThere


class Gateway(Protocol):
    """Sends the requests of sync, asyncio or trio code to the job store."""

    @property
    def cluster(self) -> str:
        """Return the name of the cluster that the requests go to."""
        ...

    def request(self, request: Request, /) -> CoroutineOf[Decoded]:
        """Return the result of a request to async code, on trio or asyncio."""
        ...

    def request_blocking(self, request: Request, /) -> Decoded:
        """Return the result of a request to sync code. The caller calls `refuse_blocking`
        first."""
        ...

    def now_wt(self) -> int:
        """Return the wall time in ms by which the age of jobs is measured."""
        ...

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        """Return why a lock taken through this gateway may be lost, or "" if it is certainly still
        held."""
        ...


async def perform(connection: Connection, request: LoopRequest) -> Decoded:
    """Run a request in the event loop of the connection, and return its result."""
    match request:
        case SubmitOne(command, timeout):
            return await connection.submit(command, timeout=timeout)
        case SubmitEach(commands):
            return await _submit_each(connection, commands)
        case QueryRequest(name, args, consistency, None):
            return (await connection.query(name, args, consistency=consistency)).value
        case QueryRequest(name, args, consistency, timeout):
            with trio.move_on_after(timeout or 0):
                return (await connection.query(name, args, consistency=consistency)).value
            raise NotApplied(f"the cluster did not answer within {timeout:.1f} s")
        case WaitFinished(job_id, timeout):
            try:
                if not request.may_lend:
                    return await connection.wait_finished(job_id, timeout)
                return await _wait_lending_slot(connection, request)
            except trio.TooSlowError:
                raise JobPending(f"job {job_id} did not finish within {timeout:g} s") from None
        case ReadStatus():
            return await connection.status()
        case TakeLock(lock):
            return await take_lock(connection, lock)
        case HoldLock(hold):
            return await hold_lock(connection, hold)
        case RunThere(run):
            return await run()


async def _submit_each(connection: Connection, commands: Sequence[Command]) -> list[Decoded]:
    values: list[Decoded] = [None] * len(commands)
    errors: list[QuorkerError] = []

    async def submit(position: int, command: Command) -> None:
        try:
            values[position] = await connection.submit(command)
        except QuorkerError as error:
            if not isinstance(error, Rejected) or error.reason == NOT_RECALLED:
                errors.append(error)

    async with trio.open_nursery() as nursery:
        for position, command in enumerate(commands):
            nursery.start_soon(submit, position, command)
    if errors:
        raise errors[0]
    return values


async def _wait_lending_slot(connection: Connection, request: WaitFinished) -> None:
    with suppress(trio.TooSlowError):
        return await connection.wait_finished(request.job_id, KEEP_SLOT_SECONDS)
    with connection.lend_slot(request.slot_of):
        return await connection.wait_finished(request.job_id, request.timeout - KEEP_SLOT_SECONDS)


class InheritedGateways(Protocol):
    """The connections of a worker, as its worker processes see them."""

    is_importing: bool

    def gateway_of(self, identity: AppIdentity, tasks: Mapping[str, UserValue]) -> Gateway | None:
        """Return the gateway to the cluster of an App, or None if the worker does not know that
        cluster."""
        ...


_inherited: list[InheritedGateways] = []


def inherit_gateway(gateways: InheritedGateways | None) -> None:
    """Make this a worker process: its tasks send their requests through the worker that started it.
    Pass None to undo this in a process that a task has forked."""
    _inherited[:] = [] if gateways is None else [gateways]


def inherited_gateways() -> InheritedGateways | None:
    """Return the gateways of a worker process; None in other processes."""
    return _inherited[0] if _inherited else None


_is_sync_code: ContextVar[bool] = ContextVar("quorker_plain_code", default=False)


@contextmanager
def sync_code() -> Generator[None]:
    """Allow blocking calls during the block, although a trio loop runs in this thread. Use this
    only if nothing else needs that loop."""
    with _is_sync_code.set(True):
        yield


def async_library() -> str | None:
    """Return the event loop that runs in this thread: "trio", "asyncio" or None."""
    if not _is_sync_code.get() and in_trio_run():
        return "trio"
    # If another thread is still importing asyncio, the function is missing, and no asyncio loop
    # runs here.
    running_loop = getattr(sys.modules.get("asyncio"), "get_running_loop", None)
    try:
        return "asyncio" if running_loop is not None and running_loop() else None
    except RuntimeError:
        return None


def refuse_blocking(instead: str) -> None:
    """Raise `BlockingCall` if an event loop runs in this thread. The message suggests the code in
    `instead`.

    A sync task may block any loop of its worker process, because no other job runs there. Libraries
    such as Scrapy and Playwright run a loop under the sync code of their users.
    """
    library = async_library()
    if library is not None:
        problem = f"this call would block the {library} event loop: use `{instead}`"
        if (body := current_body.get()) is not None:
            body.misuse(problem)
        if not _inherited and sole_job.job is None:
            raise BlockingCall(problem)


class OpensClients(Protocol):
    """Opens clients of the members at these addresses."""

    def connect(self, *addresses: str, writes: bool = False) -> AbstractAsyncContextManager[Connection]: ...


class _Call:
    """A request from another thread. `on_answer` is called once, in the loop of the connection.

    Commands have no cancel scope: a command is applied even if its caller stops waiting.
    """

    __slots__ = ("on_answer", "request", "scope")

    def __init__(self, request: LoopRequest, on_answer: OnAnswer) -> None:
        self.request = request
        self.on_answer = on_answer
        self.scope = None if type(request) is SubmitOne else trio.CancelScope()


_Answered: TypeAlias = "tuple[asyncio.Future[object], object, Exception | None]"
_CLOSED: Final = "the node or client of this connection was closed"
_NOT_SENT: Final = "the connection was closed before the request was sent"
_NOT_ANSWERED: Final = "the connection was closed before the answer arrived"


class LoopGateway:
    """The gateway of a connection that runs in a trio loop. Create it in that loop.

    A caller in that loop awaits the connection itself. Other callers hand the loop a `_Call`.

    Waking another thread costs more than a request, so there are three shortcuts (see decision 29
    in docs/decisions). Requests from one iteration of an asyncio loop are handed to the trio loop
    together, and their answers come back together. With the `driver` of the connection's session,
    commands need no trio task. With `direct`, sync callers send their commands themselves.

    `enqueue_seconds` is how long new jobs may wait for the cluster unless their call has a timeout;
    None means the default of the connection. `clients` reach the other members of the cluster.

    After an error has ended the connection, calls raise `failure`. If the gateway `is_kept`, the
    app keeps it until `closing` is done, so that they do not go to another of its connections.
    """

    failure: NotConnected | None = None
    is_down = False  # Its member has failed, or the last attempt to replace its client.
    is_kept = False
    closing: Future[None] | None = None  # It is done once the program stops the connection's thread.

    def __init__(
        self,
        connection: Connection,
        nursery: trio.Nursery,
        clients: OpensClients,
        enqueue_seconds: float | None = None,
        cluster: str = "",
        *,
        driver: SessionDriver | None = None,
        direct: DirectSender | None = None,
    ) -> None:
        self.cluster = cluster
        self.connection = connection
        self.clients = clients
        self.token = trio.lowlevel.current_trio_token()
        self._enqueue_seconds = enqueue_seconds
        self._nursery = nursery
        self._driver = driver
        self._direct = direct
        self._explaining = SideWork("finding the cause of a failed call")
        self._unsent: dict[asyncio.AbstractEventLoop, list[tuple[_Call, asyncio.Future[object]]]] = {}
        # Only the event loop of the connection uses the next two attributes.
        self._running: set[_Call] = set()
        self._answered: dict[asyncio.AbstractEventLoop, list[_Answered]] = {}
        if driver is not None:
            nursery.start_soon(self._fail_calls_at_close)

    # ---------------------------------------- in the caller's thread

    def request(self, request: LoopRequest) -> CoroutineOf[Decoded]:
        if not self.is_loop_of_caller():
            return self._from_asyncio(request) if async_library() == "asyncio" else self._from_trio(request)
        if type(request) is SubmitOne:  # `perform` does not know the default timeout for enqueueing.
            return self.connection.submit(request.command, timeout=self._timeout_of(request))
        return perform(self.connection, request)

    def request_blocking(self, request: LoopRequest) -> Decoded:
        if (_inherited or sole_job.job) and self.is_loop_of_caller():  # `refuse_blocking` has let it pass.
            raise BlockingCall(
                "this call would block the trio event loop of its connection: await its async form"
            )
        if self._direct is None or type(request) is not SubmitOne:
            return self._from_thread(request)
        answer = self._direct.submit(request.command, self._timeout_of(request))
        if answer is None:  # The client is busy, so nothing was sent.
            return self._from_thread(request)
        value, error = answer
        if error is not None:
            raise self._explained(request.command, error)
        return value

    def start(self, request: LoopRequest) -> Future[Decoded]:
        """Start a request in the event loop of the connection, from any code. Cancel its future to
        cancel the request."""
        future: Future[object] = Future()
        call = _Call(request, partial(_settle_future, future))
        scope = call.scope  # The callback must not form a reference cycle (see `wait_for`).
        future.add_done_callback(lambda done: self._cancel(scope if done.cancelled() else None))
        self._hand_over([call])
        return future

    def run_there(self, act: Callable[[], object]) -> None:
        """Run `act` in the event loop of the connection, unless the loop has ended."""
        _run_in_loop_if_any(self.token, act)

    def is_loop_of_caller(self) -> bool:
        """Return whether the caller runs in the event loop of the connection."""
        return trio.lowlevel.in_trio_run() and trio.lowlevel.current_trio_token() is self.token

    def now_wt(self) -> int:
        return wall_ms()

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        return why_lost(self.connection, held)

    @property
    def enqueue_seconds(self) -> float:
        """Return how long new jobs wait for the cluster unless their call has a timeout."""
        return self._enqueue_seconds or self.connection.default_timeout

    def _timeout_of(self, request: SubmitOne) -> float | None:
        uses_default = request.timeout is None and type(request.command) in ENQUEUING
        return self._enqueue_seconds if uses_default else request.timeout

    def _explained(self, command: Command, error: QuorkerError) -> QuorkerError:
        """Return a copy of the error with a hint about its cause. If the connection has closed, the
        hint is left out."""
        if (driver := self._driver) is not None:
            with suppress(NotConnected, Unknown):
                error = self._from_thread(RunThere(partial(driver.explain, command, error)))
        return copy(error)  # Raising the original would form a reference cycle (see `wait_for`).

    def _from_thread(self, request: LoopRequest) -> Decoded:
        future = self.start(request)
        try:
            return future.result()
        finally:
            future.cancel()
            del future  # This avoids a reference cycle (see `wait_for`).

    async def _from_trio(self, request: LoopRequest) -> Decoded:
        future = self.start(request)
        try:
            return await wait_for(future)
        finally:
            future.cancel()
            del future  # This avoids a reference cycle (see `wait_for`).

    async def _from_asyncio(self, request: LoopRequest) -> Decoded:
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        call = _Call(request, partial(self._answer_asyncio, loop, future))
        if loop not in self._unsent:
            self._unsent[loop] = []
            loop.call_soon(self._send_turn, loop)
        self._unsent[loop].append((call, future))
        try:
            return await future
        finally:
            if future.cancelled():
                self._cancel(call.scope)
            del future, call  # This avoids a reference cycle (see `wait_for`).

    def _send_turn(self, loop: asyncio.AbstractEventLoop) -> None:
        turn = self._unsent.pop(loop)
        try:
            self._hand_over([call for call, _ in turn])
        except NotConnected:
            _settle_on_asyncio([(future, None, self._not_connected(_CLOSED)) for _, future in turn])

    def _hand_over(self, calls: list[_Call]) -> None:
        try:
            self.token.run_sync_soon(self._start_calls, calls)
        except trio.RunFinishedError:
            raise self._not_connected(_CLOSED)  # noqa: B904  # It has its own cause.

    def _not_connected(self, otherwise: str) -> NotConnected:
        error = NotConnected(str(self.failure or otherwise))
        error.__cause__ = self.failure.__cause__ if self.failure else None
        return error

    def _cancel(self, scope: trio.CancelScope | None) -> None:
        if scope is not None:
            self.run_there(scope.cancel)

    # ---------------------------------------- in the loop of the connection

    def _start_calls(self, calls: list[_Call]) -> None:
        self._running.update(calls)
        for call in calls:
            try:
                self._start_call(call)
            except Exception as error:  # noqa: BLE001  # The caller gets the error, and the loop continues.
                self._finish(call, None, error)

    def _start_call(self, call: _Call) -> None:
        request = call.request
        if type(request) is SubmitOne and self._driver is not None:
            on_answer = partial(self._on_command_answer, call, request.command)
            self._driver.start(request.command, self._timeout_of(request), on_answer)
            return
        try:
            self._nursery.start_soon(self._perform, call)
        except RuntimeError:
            self._finish(call, None, self._not_connected(_NOT_SENT))

    async def _perform(self, call: _Call) -> None:
        try:
            with call.scope or trio.CancelScope() as scope:
                self._finish(call, await self.request(call.request), None)
            if scope.cancelled_caught:
                self._finish(call, None, Unknown("the caller gave up before the answer arrived"))
        except Exception as error:  # noqa: BLE001  # raised again where the caller waits
            self._finish(call, None, error)
        except BaseException:
            self._finish(call, None, Unknown(_NOT_ANSWERED))
            raise

    def _on_command_answer(
        self, call: _Call, command: Command, value: object, error: Exception | None
    ) -> None:
        if isinstance(error, (NotApplied, Rejected, Unknown)) and self._driver is not None:
            self._nursery.start_soon(self._explain, self._driver, call, command, error)
        else:
            self._finish(call, value, error)

    async def _explain(
        self, driver: SessionDriver, call: _Call, command: Command, error: QuorkerError
    ) -> None:
        with self._explaining, suppress(QuorkerError):
            error = await driver.explain(command, error)
        self._finish(call, None, error)

    async def _fail_calls_at_close(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self._driver = self._direct = None
            for call in [call for call in self._running if type(call.request) is SubmitOne]:
                self._finish(call, None, Unknown(_NOT_ANSWERED))

    def _finish(self, call: _Call, value: object, error: Exception | None) -> None:
        if call in self._running:
            self._running.remove(call)
            call.on_answer(value, error)
            del call.on_answer  # This avoids a reference cycle (see `wait_for`).

    def _answer_asyncio(
        self,
        loop: asyncio.AbstractEventLoop,
        future: asyncio.Future[object],
        value: object,
        error: Exception | None,
    ) -> None:
        """Collect an answer for an asyncio caller. Collected answers are delivered together in the
        next iteration of the connection's loop, or at once if no other request is running."""
        is_first = not self._answered
        self._answered.setdefault(loop, []).append((future, value, error))
        if not self._running:
            self._deliver_answers()
        elif is_first:
            self.run_there(self._deliver_answers)

    def _deliver_answers(self) -> None:
        while self._answered:
            loop, answers = self._answered.popitem()
            with suppress(RuntimeError):  # the loop is closed, so nobody waits
                loop.call_soon_threadsafe(_settle_on_asyncio, answers)


def _settle_future(future: Future[object], value: object, error: Exception | None) -> None:
    if not future.set_running_or_notify_cancel():
        return
    if error is None:
        future.set_result(value)
    else:
        future.set_exception(error)


def _settle_on_asyncio(answers: list[_Answered]) -> None:
    for future, value, error in answers:
        if future.cancelled():
            continue
        if error is None:
            future.set_result(value)
        else:
            future.set_exception(error)


async def wait_for[T](future: Future[T]) -> T:
    """Await the result of a future that another thread or event loop completes. This works on both
    asyncio and trio.

    The future refers to its error, and the error's traceback refers to stack frames. A frame that
    kept the future would close a reference cycle. Only the garbage collector frees cycles, and it
    would pause a program that has many errors.
    """
    try:
        if async_library() == "asyncio":
            return await asyncio.wrap_future(future)
        done = trio.Event()
        here = trio.lowlevel.current_trio_token()
        future.add_done_callback(lambda _: _run_in_loop_if_any(here, lambda: done.set()))
        try:
            await done.wait()
        finally:
            # The wait fails inside `asyncio.run` in a trio task. Trio would crash if the task were
            # woken after that, so the callback gets an event without waiters.
            done = trio.Event()
        return future.result()
    finally:
        del future


def _run_in_loop_if_any(token: trio.lowlevel.TrioToken, act: Callable[[], object]) -> None:
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(act)
