"""An operation is a generator that yields requests to the store and receives their results.

Sync and async code run the same operation, so each call is written once.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from operator import attrgetter
from types import CoroutineType
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from quorker.body_scope import current_body, run_now
from quorker.client.gateway import Gateway, QueryRequest, Request, Submit, perform, refuse_blocking, wait_for
from quorker.client.large_values import store_arguments
from quorker.client.lock_requests import GrantedLock, why_lost
from quorker.client.unique_jobs import submit_unique
from quorker.errors import JobNotFound
from quorker.filters import (
    NO_FILTERS,
    CallHooks,
    Enqueued,
    Enqueuing,
    FilterChain,
    call_hooks,
    call_hooks_blocking,
)
from quorker.values.references import LargeValue
from quorker_core.errors import Rejected
from quorker_core.frozen import record
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

T = TypeVar("T")
OperationRequest: TypeAlias = Request | CallHooks | Future[Any] | Coroutine[Any, Any, Any]
"""A coroutine is a recorded call of the durable job that runs the operation."""
Operation: TypeAlias = Generator[OperationRequest, Any, T]

PAGE_ROWS: Final = 500
_args_of: Final = attrgetter("args")
_key_of: Final = attrgetter("unique_key")


class Host(Protocol):
    """Runs operations for handles, queues and locks. It is an App, or a bare connection.

    Code that needs the tasks of an App takes an `AppHost` instead.
    """

    def gateway(self) -> Gateway: ...
    def read_result(self, task: str, value: Any) -> Any: ...
    def filters_for(self, task: str) -> FilterChain: ...


def run_async(host: Host, operation: Operation[T]) -> Coroutine[Any, Any, T]:
    """Run an operation in async code."""
    return run_operation(operation, host.gateway())


def run_sync(host: Host, instead: str, operation: Operation[T]) -> T:
    """Run an operation in sync code. `instead` names the async method, for the error inside an
    event loop."""
    refuse_blocking(f"await {instead}")
    return run_operation_sync(operation, host.gateway())


async def run_operation(operation: Operation[T], gateway: Gateway) -> T:
    """Run the requests of an operation, and return its value. Errors are raised inside the
    operation."""
    step = partial(operation.send, None)
    try:
        while True:
            request = step()
            try:
                step = partial(operation.send, await _answer(request, gateway))
            except BaseException as error:  # noqa: BLE001  # raised again inside the operation
                step = partial(operation.throw, error)
    except StopIteration as end:
        value: T = end.value
        return value
    finally:
        del step  # it may hold an error: see `quorker.client.gateway.wait_for`


def run_operation_sync(operation: Operation[T], gateway: Gateway) -> T:
    """Like `run_operation`, in sync code."""
    step = partial(operation.send, None)
    try:
        while True:
            request = step()
            try:
                step = partial(operation.send, _answer_blocking(request, gateway))
            except BaseException as error:  # noqa: BLE001  # raised again inside the operation
                step = partial(operation.throw, error)
    except StopIteration as end:
        value: T = end.value
        return value
    finally:
        del step  # it may hold an error: see `quorker.client.gateway.wait_for`


def _answer(request: OperationRequest, gateway: Gateway) -> Coroutine[Any, Any, Any]:
    match request:
        case CallHooks():
            return call_hooks(request)
        case Future():
            return wait_for(request)
        case CoroutineType():
            return request
        case _:
            return gateway.request(request)  # type: ignore[arg-type]  # every coroutine is native


def _answer_blocking(request: OperationRequest, gateway: Gateway) -> Any:
    match request:
        case CallHooks():
            return call_hooks_blocking(request)
        case Future():
            return request.result()
        case CoroutineType():
            return run_now(request)
        case _:
            return gateway.request_blocking(request)  # type: ignore[arg-type]  # as above


def make_jobs(
    jobs: tuple[NewJob, ...],
    filters_for: Callable[[str], FilterChain],
    timeout: float | None = None,
    existed: list[bool | None] | None = None,
) -> Operation[list[str]]:
    """Enqueue jobs through the filters of their tasks, and return their ids in order. `timeout` is
    in seconds. If `existed` is given, the `JobHandle.existed` of each job is appended to it."""
    for job in jobs:
        if filters_for(job.task).is_for_clients:
            return through_filters(jobs, filters_for, partial(submit_jobs, timeout=timeout, existed=existed))
    return submit_jobs(jobs, timeout, existed)


def submit_jobs(
    jobs: tuple[NewJob, ...], timeout: float | None = None, existed: list[bool | None] | None = None
) -> Operation[list[str]]:
    """Send one command with jobs that have passed their filters. Returns the ids in order, and
    appends the value of `JobHandle.existed` for each job to `existed`."""
    if LargeValue in map(type, map(_args_of, jobs)):
        jobs = yield from store_arguments(jobs, timeout)
    answers: list[bool | None] = [False] * len(jobs)
    try:
        if any(map(_key_of, jobs)):
            ids, answers = yield from submit_unique(jobs, timeout)
        else:
            ids = list((yield Submit(EnqueueJobs(jobs), timeout)))
    except Rejected as refused:
        raise why_not_made(refused) from None
    if existed is not None:
        existed += answers
    return ids


def why_not_made(refused: Rejected) -> Rejected | JobNotFound:
    """Return the error that users get when new jobs are refused."""
    if refused.reason == "not_found":
        return JobNotFound(f"{refused.detail}; nothing was enqueued")
    return refused


def through_filters(
    jobs: tuple[NewJob, ...],
    filters_for: Callable[[str], FilterChain],
    submit: Callable[[tuple[NewJob, ...]], Operation[list[str]]],
    stored: Sequence[str] = (),
) -> Operation[list[str]]:
    """Submit jobs as the filters of their tasks changed them. Returns their ids.

    If `submit` sends several commands, it adds the ids to `stored` as it goes. Should it fail, the
    filters of these first jobs still learn that the jobs were enqueued.
    """
    chains = [filters_for(job.task) for job in jobs]
    if not any(chain.is_for_clients for chain in chains):
        return (yield from submit(jobs))
    if (body := current_body.get()) is not None and not body.is_live:
        return (yield from submit(jobs))  # The filters have seen these jobs before the replay.
    calls = [Enqueuing(job) for job in jobs]
    try:
        for call, chain in zip(calls, chains, strict=True):
            yield CallHooks(chain.enqueuing, call)
        ids = yield from submit(tuple([call.job for call in calls]))
    except GeneratorExit:  # the operation was abandoned
        raise
    except BaseException as error:
        yield from _after_enqueuing(calls, chains, stored, error)
        raise
    yield from _after_enqueuing(calls, chains, ids, None)
    return ids


def _after_enqueuing(
    calls: list[Enqueuing], chains: list[FilterChain], ids: Sequence[str], error: BaseException | None
) -> Operation[None]:
    for position, (call, chain) in enumerate(zip(calls, chains, strict=True)):
        outcome = (ids[position], None) if position < len(ids) else ("", error)
        yield CallHooks(chain.enqueued, Enqueued(call.task, call.headers, *outcome), is_after=True)


def read_anywhere(query: str, args: dict[str, Any]) -> Operation[Any]:
    """Return the answer to a query. A local answer of None is confirmed by a linearizable read,
    because the member may lag."""
    consistencies: tuple[Consistency, ...] = ("local", "linearizable")
    for consistency in consistencies:
        found = yield QueryRequest(query, args, consistency)
        if found is not None:
            return found
    return None


def all_rows(
    of: Callable[[Mapping[str, Any]], T], query: str, rows: int = PAGE_ROWS, **args: Any
) -> Operation[list[T]]:
    """Return every row of a query, `rows` at a time. Rows that come or go in the meantime may hide
    another one."""
    found: list[T] = []
    while True:
        page = yield QueryRequest(query, {**args, "start": len(found), "count": rows})
        found += map(of, page)
        if len(page) < rows:
            return found


@record
class ConnectionHost:
    """Implements both `Host` and `Gateway`, so that async code can run operations with a connection
    but no App."""

    connection: Connection

    @property
    def cluster(self) -> str:
        return ""

    def gateway(self) -> ConnectionHost:
        return self

    def read_result(self, task: str, value: Any) -> Any:
        return value

    def filters_for(self, task: str) -> FilterChain:
        return NO_FILTERS

    async def request(self, request: Request) -> Any:
        return await perform(self.connection, request)

    def request_blocking(self, request: Request) -> Any:
        raise NotImplementedError("a bare connection takes requests in async code only")

    def now_wt(self) -> int:
        return wall_ms()

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        return why_lost(self.connection, held)
