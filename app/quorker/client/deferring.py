"""Defers an enqueue until Django's open database transactions have committed.

The operation begins at once, and is paused before its first request. So the checks and the
`enqueuing` hooks of filters see the caller's state, and their errors can still roll the transaction
back. The commit resumes the operation, and a rollback abandons it.

The body of a durable task is never deferred, because its enqueue is stored together with its step
record (guarantee W2).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, ClassVar

from quorker.body_scope import current_body
from quorker.client.gateway import Gateway, LoopGateway, async_library
from quorker.client.operations import (
    Operation,
    OperationHost,
    OperationRequest,
    run_async,
    run_operation,
    run_operation_sync,
    run_sync,
)
from quorker.filters import CallHooks
from quorker.runtime.django_transactions import (
    after_commits,
    databases_in_transaction,
    is_called_by_sync_code,
)
from quorker_core.errors import InvalidInput


def transactions_to_await() -> Sequence[str]:
    """Return the databases for whose commits an enqueue of sync code must wait."""
    return databases_in_transaction() if "django.db" in sys.modules and current_body.get() is None else ()


async def atransactions_to_await() -> Sequence[str]:
    """Like `transactions_to_await`, for async code."""
    if "django.db" not in sys.modules or current_body.get() is not None:
        return ()
    if not is_called_by_sync_code() or async_library() != "asyncio":
        return ()
    try:
        return await in_transaction_thread(databases_in_transaction)
    except RuntimeError:  # This code has outlived the call of `async_to_sync`.
        return ()


async def in_transaction_thread[T](function: Callable[[], T]) -> T:
    """Call a function in the thread whose transactions this async code belongs to."""
    value: T = await sys.modules["asgiref.sync"].sync_to_async(function)()
    return value


def defer[T](
    databases: Sequence[str],
    host: OperationHost,
    instead: str,
    operation: Operation[T],
    done: Callable[[T], object],
) -> None:
    """Finish the operation when the databases have committed, and give its value to `done`."""
    rest = run_sync(host, instead, _until_first_request(operation))
    gateway = host.gateway()
    context = copy_context()

    def finish() -> T:
        return run_operation_sync(rest, _gateway_at_commit(host, gateway))

    after_commits(databases, lambda: done(context.run(finish)), gateway)


async def adefer[T](
    databases: Sequence[str], host: OperationHost, operation: Operation[T], done: Callable[[T], object]
) -> None:
    """Like `defer`, for async code. The rest runs on an event loop too, as async hooks need."""
    rest = await run_async(host, _until_first_request(operation))
    gateway = host.gateway()
    async_to_sync = sys.modules["asgiref.sync"].async_to_sync

    async def finish() -> T:
        return await run_operation(rest, _gateway_at_commit(host, gateway))

    await in_transaction_thread(
        lambda: after_commits(databases, lambda: done(async_to_sync(finish)()), gateway)
    )


def _gateway_at_commit(host: OperationHost, of_call: Gateway) -> Gateway:
    """Return the gateway of the call, because the App may use another cluster by now. A client that
    has failed meanwhile may have a replacement."""
    has_failed = isinstance(of_call, LoopGateway) and of_call.failure is not None
    return host.gateway() if has_failed else of_call


class Uncommitted:
    """Is the first base of the class that a handle or a result has while its job waits for the
    commit of a database transaction. Such an object equals only itself, and refuses to give the
    attributes that `_missing` names."""

    __slots__ = ()
    _missing: ClassVar[tuple[str, ...]]
    _job_text: ClassVar[str]

    def __eq__(self, other: object) -> bool:
        return self is other

    def __repr__(self) -> str:
        return f"{type(self).__bases__[1].__name__}(<waits for a commit>)"

    def __getattribute__(self, name: str) -> Any:
        if name in type(self)._missing:
            raise not_committed(type(self)._job_text)
        return super().__getattribute__(name)


def not_committed(what: str) -> InvalidInput:
    """Return the error for using the id or the result of a deferred enqueue too early."""
    return InvalidInput(
        f"{what} does not exist yet: it is enqueued only if and when its database transaction commits. Use it "
        f"after the atomic block or in transaction.on_commit(...), and write a chain as "
        f"first.call(...).then(second).enqueue(). A task with enqueue_on_commit=False is enqueued at once, even if "
        f"the transaction then rolls back"
    )


def _until_first_request[T](operation: Operation[T]) -> Operation[Operation[T]]:
    """Run the first hooks of an operation that makes a request, and return the rest of it."""
    request = next(operation)
    while isinstance(request, CallHooks):
        request = (yield from _passed_on(operation, request))()
    return _resumed(operation, request)


def _resumed[T](operation: Operation[T], request: OperationRequest) -> Operation[T]:
    while True:
        step = yield from _passed_on(operation, request)
        try:
            request = step()
        except StopIteration as end:
            value: T = end.value
            return value


def _passed_on[T](
    operation: Operation[T], request: OperationRequest
) -> Operation[Callable[[], OperationRequest]]:
    """Yield a request, and return a function that gives its answer or error to the operation."""
    try:
        return partial(operation.send, (yield request))
    except GeneratorExit:
        raise
    except BaseException as error:  # noqa: BLE001  # raised again inside the operation
        return partial(operation.throw, error)
