"""An operation is a generator that yields requests to the store and receives their results.

Sync and async code run the same operation, so each call is written once.
"""

from collections.abc import Callable, Generator, Iterable, MutableMapping
from concurrent.futures import Future
from functools import partial
from types import CoroutineType
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from quorker.body_scope import run_now
from quorker.client import lending
from quorker.client.gateway import (
    Gateway,
    QueryRequest,
    Request,
    WaitFinished,
    perform,
    refuse_blocking,
    wait_for,
)
from quorker.client.lock_requests import GrantedLock
from quorker.filters import NO_FILTERS, CallHooks, FilterChain, call_hooks, call_hooks_blocking
from quorker.values.aliases import CoroutineOf
from quorker_core.frozen import record
from quorker_core.jobs.queries.rows import Fields, JobPage, JobSummaryRow
from quorker_core.packing import Decoded, UserValue
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency
from quorker_transport.lease_watch import why_lost

T = TypeVar("T")
OperationRequest: TypeAlias = Request | CallHooks | Future[Any] | CoroutineOf[object]
"""What an operation may yield. A coroutine is yielded only inside a durable job, for a call that
the job records."""
Operation: TypeAlias = Generator[OperationRequest, Decoded, T]

PAGE_ROWS: Final = 500


class OperationHost(Protocol):
    """Runs operations for handles, queues and locks. It is an App, or a bare connection.

    Code that needs the tasks of an App takes an `AppHost` instead.
    """

    def gateway(self) -> Gateway: ...
    def read_result(self, task: str, value: UserValue) -> UserValue: ...
    def filters_for(self, task: str) -> FilterChain: ...
    def early_hashes(self) -> MutableMapping[str, object]: ...


def run_async[T](host: OperationHost, operation: Operation[T]) -> CoroutineOf[T]:
    """Run an operation in async code."""
    return run_operation(operation, host.gateway())


def run_sync[T](host: OperationHost, instead: str, operation: Operation[T]) -> T:
    """Run an operation in sync code. `instead` names the async method, for the error inside an
    event loop."""
    refuse_blocking(f"await {instead}")
    return run_operation_sync(operation, host.gateway())


async def run_operation[T](operation: Operation[T], gateway: Gateway) -> T:
    """Run each request that the generator `operation` yields, and return the generator's return
    value. If a request fails, its error is thrown into the generator."""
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
        del step  # This avoids a reference cycle with an error (see `gateway.wait_for`).


def run_operation_sync[T](operation: Operation[T], gateway: Gateway) -> T:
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
        del step  # This avoids a reference cycle with an error (see `gateway.wait_for`).


def _answer(request: OperationRequest, gateway: Gateway) -> CoroutineOf[object]:
    match request:
        case CallHooks():
            return call_hooks(request)
        case Future():
            return wait_for(request)
        case CoroutineType():
            return request
        case WaitFinished(may_lend=True):
            return lending.wait_async(gateway, request)
        case _:
            return gateway.request(request)  # type: ignore[arg-type]  # coroutines cannot arrive here: the case above handles them


def _answer_blocking(request: OperationRequest, gateway: Gateway) -> Decoded:
    match request:
        case CallHooks():
            return call_hooks_blocking(request)
        case Future():
            return request.result()
        case CoroutineType():
            return run_now(request)
        case WaitFinished(may_lend=True):
            return lending.wait_blocking(gateway, request)
        case _:
            return gateway.request_blocking(request)  # type: ignore[arg-type]  # coroutines cannot arrive here: the case above handles them


def read_anywhere(query: str, args: dict[str, object]) -> Operation[Decoded]:
    """Return the answer to a query. A local answer of None is confirmed by a linearizable read,
    because the member may lag."""
    consistencies: tuple[Consistency, ...] = ("local", "linearizable")
    for consistency in consistencies:
        found = yield QueryRequest(query, args, consistency)
        if found is not None:
            return found
    return None


def all_rows[T](of: Callable[[Fields], T], query: str, **args: object) -> Operation[list[T]]:
    """Return every row of a query, page by page. If rows are added or removed between two pages,
    another row may be skipped."""
    found: list[T] = []
    while True:
        page = yield QueryRequest(query, {**args, "start": len(found), "count": PAGE_ROWS})
        found += map(of, page)
        if len(page) < PAGE_ROWS:
            return found


def converted[R, T](convert: Callable[[R], T], read: Operation[Iterable[R]]) -> Operation[list[T]]:
    """Run an operation that reads rows, and convert each of them."""
    return [*map(convert, (yield from read))]


def paged_jobs(
    query: str, consistency: Consistency = "local", **args: object
) -> Operation[list[JobSummaryRow]]:
    """Return all jobs of a query that has a cursor, the oldest first."""
    jobs: list[JobSummaryRow] = []
    after: int | None = 0
    while after is not None:
        page_args = {"count": PAGE_ROWS, **args, "newest_first": False, "after": after}
        page = JobPage.of((yield QueryRequest(query, page_args, consistency)))
        jobs += page.rows
        after = page.next
    return jobs


@record
class ConnectionHost:
    """Implements both `OperationHost` and `Gateway`, so that async code can run operations with a
    connection but no App."""

    connection: Connection

    @property
    def cluster(self) -> str:
        return ""

    def gateway(self) -> ConnectionHost:
        return self

    def read_result(self, task: str, value: UserValue) -> UserValue:
        return value

    def filters_for(self, task: str) -> FilterChain:
        return NO_FILTERS

    def early_hashes(self) -> MutableMapping[str, object]:
        return {}

    async def request(self, request: Request) -> Decoded:
        return await perform(self.connection, request)

    def request_blocking(self, request: Request) -> object:
        raise NotImplementedError("a bare connection takes requests in async code only")

    def now_wt(self) -> int:
        return wall_ms()

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        return why_lost(self.connection, held)
