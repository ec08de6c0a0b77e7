"""Implements the gateway to an in-memory store, which runs every request at once."""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Protocol

import trio

from quorker.client.blockers import PendingInTest
from quorker.client.gateway import (
    HoldLock,
    QueryRequest,
    ReadStatus,
    Request,
    SubmitEach,
    SubmitOne,
    TakeLock,
    WaitFinished,
    async_library,
    perform,
)
from quorker.client.lock_requests import GrantedLock, LockRequest, submit_release
from quorker.context import current_job
from quorker.errors import JobPending, LockTimeout
from quorker.testing.stepped_loop import SteppedLoop, stepped_loop
from quorker.worker.child_protocol import request_from_wire, request_to_wire
from quorker_core.errors import NotApplied, Rejected
from quorker_core.jobs.commands.catalogue import AcquireLock, Command
from quorker_core.jobs.queries.rows import LockRow, TicketRow
from quorker_core.packing import Decoded
from quorker_transport.lease_watch import NO_SESSION, OVER
from quorker_transport.member.memory import MemoryConnection, MemoryStore

_is_in_process: ContextVar[bool] = ContextVar("quorker_test_of_worker_process", default=False)


def enter_worker_process() -> None:
    """Mark this context as that of a task that would run in a worker process in production."""
    _is_in_process.set(True)


def as_received(request: Request) -> Request:
    """Return the request as the store would receive it in production. A request from a worker
    process is serialized first, so it raises the errors that the real pipe would raise."""
    return request_from_wire(request_to_wire(request)) if _is_in_process.get() else request


def _is_thread_of_trio() -> bool:
    """Return whether `trio.to_thread` runs this code, for a loop that has not ended."""
    try:
        return trio.from_thread.run_sync(lambda: True)
    except RuntimeError:
        return False


class Drains(Protocol):
    """Describes what the gateway needs to run a test's jobs when a caller waits for a job to
    finish."""

    @property
    def is_draining(self) -> bool: ...
    def drain(self) -> int: ...
    async def adrain(self) -> int: ...


class MemoryGateway:
    """Sends the requests of a test to the in-memory store. Async jobs share a thread, and can wait
    for each other. `served` returns the queues whose jobs the test runs. `on_answer` learns what
    the test itself reads."""

    lending_helpers = ("task",)  # No other job runs while sync code waits.

    def __init__(
        self,
        memory: MemoryStore,
        connection: MemoryConnection,
        drains: Drains,
        served: Callable[[], tuple[str, ...]] = tuple,
        on_answer: Callable[[QueryRequest, Decoded], None] = lambda _query, _answer: None,
    ) -> None:
        self.cluster = f"test store at {id(memory):#x}"
        self._memory = memory
        self.connection = connection
        self._drains = drains
        self._served = served
        self._on_answer = on_answer

    async def request(self, request: Request) -> Decoded:
        request = as_received(request)
        if (library := async_library()) == "trio":
            await trio.lowlevel.checkpoint()
            if self._drains.is_draining:
                return await self._answer_among_jobs(request)
        elif library and isinstance(loop := asyncio.get_running_loop(), SteppedLoop) and loop.is_stepped:
            return await loop.wait_in_trio(partial(self._answer_among_jobs, request))
        if isinstance(request, WaitFinished):
            # Run the jobs, unless `drain` is already running them. In that case the caller is a
            # sync task, and no other job can run until it returns.
            if not self._drains.is_draining:
                await self._drains.adrain()
            return self._require_finished(request)
        return self._answer(request)

    async def request_among_jobs(self, request: Request) -> Decoded:
        """Make a request from a job that runs as a trio task beside other jobs, which may wait for
        each other."""
        return await self._answer_among_jobs(as_received(request))

    async def _answer_among_jobs(self, request: Request) -> Decoded:
        if isinstance(request, TakeLock):
            return await self._wait_for_lock(request.lock)
        return await perform(self.connection, request)

    def request_blocking(self, request: Request) -> Decoded:
        request = as_received(request)
        if not isinstance(request, WaitFinished):
            if self._drains.is_draining and _is_thread_of_trio():  # Only the event loop may use the store.
                return trio.from_thread.run_sync(self._answer, request)
            loop = stepped_loop.get()
            if loop is not None and loop.is_stepped:  # An asyncio job started this thread.
                return trio.from_thread.run_sync(self._answer, request, trio_token=loop.token)
            return self._answer(request)
        # A drain cannot start inside a running trio loop, as when a sync task of another App is the
        # caller.
        if not self._drains.is_draining and not trio.lowlevel.in_trio_run():
            self._drains.drain()
        return self._require_finished(request)

    def now_wt(self) -> int:
        return self._memory.wt

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        found = self.connection.query_now("lock", {"resource": resource})
        return "" if found is not None and LockRow.of(found).token == held.token else OVER

    def _answer(
        self, request: SubmitOne | SubmitEach | QueryRequest | ReadStatus | TakeLock | HoldLock
    ) -> Decoded:
        match request:
            case SubmitOne(command):
                return self.connection.submit_now(command)
            case SubmitEach(commands):
                return [self._submit_or_none(command) for command in commands]
            case QueryRequest(name, args):
                answer = self.connection.query_now(name, args)
                if not self._drains.is_draining:
                    self._on_answer(request, answer)
                return answer
            case ReadStatus():
                return self.connection.status_now()
            case TakeLock(lock):
                return self._take_lock(lock)
            case HoldLock(hold):
                raise AssertionError(f"nothing here holds {hold.request.resource}: `Lock` takes it instead")

    def _submit_or_none(self, command: Command) -> Decoded:
        try:
            return self.connection.submit_now(command)
        except Rejected:
            return None

    def _require_finished(self, request: WaitFinished) -> None:
        if self._memory.has_ended(request.job_id):
            return
        if current_job.get() is not None:
            raise JobPending(
                f"job {request.job_id} has not finished, and in a test nothing else runs while a sync task does: "
                f"it cannot wait for another job there"
            )
        raise PendingInTest(
            f"job {request.job_id} has not finished, and nothing more runs unless time passes: advance(...) and drain()",
            self._served(),
        )

    def _take_lock(self, lock: LockRequest) -> GrantedLock:
        try:
            _, token = self.connection.submit_now(AcquireLock(lock.resource, lock.ttl_ms, wait=False))
        except Rejected as refused:
            if refused.reason != "lock_held":
                raise
            raise LockTimeout(f"{refused.detail}; in a test nothing else runs that could free it") from None
        return GrantedLock(token, NO_SESSION)

    async def _wait_for_lock(self, lock: LockRequest) -> GrantedLock:
        """Wait in the lock's queue until the lock is granted, or raise `LockTimeout`. A caller that
        stops waiting leaves the queue."""
        if lock.timeout == 0:
            return self._take_lock(lock)
        kind, number = self.connection.submit_now(AcquireLock(lock.resource, lock.ttl_ms, wait=True))
        try:
            with trio.move_on_after(float("inf") if lock.timeout is None else lock.timeout):
                token = number if kind == "granted" else await self._turn(lock.resource, number)
                return GrantedLock(token, NO_SESSION)
        except trio.Cancelled:
            submit_release(self.connection, lock.resource, number)
            raise
        submit_release(self.connection, lock.resource, number)
        raise LockTimeout(f"{lock.resource} did not become free within {lock.timeout:g} s")

    async def _turn(self, resource: str, ticket: int) -> int:
        args = {"resource": resource, "ticket": ticket}
        while not (found := TicketRow.of(self.connection.query_now("lock_ticket", args))).token:
            if not found.waiting:
                raise NotApplied(f"the session ended while it waited for {resource}: try again")
            await self._memory.wait_applied(self._memory.store.applied_index + 1)
        return found.token
