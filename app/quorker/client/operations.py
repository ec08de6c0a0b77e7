"""An operation is a generator that yields requests to the store and receives their results.

Sync and async code run the same operation, so each call is written once.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Mapping
from concurrent.futures import Future
from functools import partial
from types import CoroutineType
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from quorker.body_scope import run_now
from quorker.client.gateway import Gateway, QueryRequest, Request, perform, refuse_blocking, wait_for
from quorker.client.lock_requests import GrantedLock, why_lost
from quorker.filters import NO_FILTERS, CallHooks, FilterChain, call_hooks, call_hooks_blocking
from quorker_core.frozen import record
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

T = TypeVar("T")
OperationRequest: TypeAlias = Request | CallHooks | Future[Any] | Coroutine[Any, Any, Any]
"""A coroutine is a recorded call of the durable job that runs the operation."""
Operation: TypeAlias = Generator[OperationRequest, Any, T]

PAGE_ROWS: Final = 500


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
