"""Defers an enqueue or a change of jobs until Django's open database transactions have committed.

The operation begins at once, and is paused before its first request. So the checks and the
`enqueuing` hooks of filters see the caller's state, and their errors can still roll the transaction
back. The commit resumes the operation, and a rollback abandons it.

The body of a durable task is never deferred, because its calls are stored together with their step
records (guarantee W2).
"""

import sys
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import NamedTuple, cast

from quorker.body_scope import current_body
from quorker.client.deferred_calls import DeferredCall
from quorker.client.deferred_outcome import DeferredOutcome
from quorker.client.django_transactions import (
    CommitCallback,
    after_commits,
    databases_in_transaction,
    is_called_by_sync_code,
)
from quorker.client.gateway import async_library
from quorker.client.operations import Operation, OperationHost, run_async, run_sync
from quorker.client.overtaking import note_change, waiting_changes
from quorker.errors import BatchNotFound, JobNotFound
from quorker.filters import CallHooks, call_hooks
from quorker_core.errors import InvalidInput
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.django")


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


def defer(databases: Sequence[str], call: DeferredCall, instead: str) -> list[CommitCallback]:
    """Begin a call, and finish it when the databases have committed. `instead` names the method for
    async code."""
    call.begin(instead)
    call.context = copy_context()
    return after_commits(databases, call)


async def adefer(databases: Sequence[str], call: DeferredCall) -> list[CommitCallback]:
    """Like `defer`, for async code. The later hooks run on an event loop too."""
    await call.abegin()
    call.call_hooks = _call_hooks_on_a_loop
    return await in_transaction_thread(partial(after_commits, databases, call))


def check_order[**P](check: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
    """Make a check of `overtaking.py` for sync code."""
    if waiting_changes and transactions_to_await():
        check(*args, **kwargs)


async def acheck_order[**P](check: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
    """Like `check_order`, for async code."""
    if waiting_changes and await atransactions_to_await():
        await in_transaction_thread(partial(check, *args, **kwargs))


def _call_hooks_on_a_loop(hooks: CallHooks) -> None:
    sys.modules["asgiref.sync"].async_to_sync(call_hooks)(hooks)


class JobChange[T: int](NamedTuple):
    """Changes existing jobs, at once or at the commit of the open transactions.

    `method` is the name of the public method, such as "cancel", and `owner` is how users call its
    object, such as "job". `target` names what is changed, such as "job 7".
    """

    host: OperationHost
    owner: str
    method: str
    target: str
    operation: Operation[T]

    def make(self, on_commit: bool) -> T:
        instead = f"{self.owner}.a{self.method}(...)"
        if not (on_commit and (databases := transactions_to_await())):
            return run_sync(self.host, instead, self.operation)
        call, outcome = self._deferred(self.method)
        note_change(self.host, self.method, self.target, defer(databases, call, instead))
        return outcome

    async def amake(self, on_commit: bool) -> T:
        if not (on_commit and (databases := await atransactions_to_await())):
            return await run_async(self.host, self.operation)
        call, outcome = self._deferred(f"a{self.method}")
        note_change(self.host, self.method, self.target, await adefer(databases, call))
        return outcome

    def _deferred(self, method: str) -> tuple[DeferredCall, T]:
        text = f"{self.method} {self.target}"
        outcome = DeferredOutcome(text, method)
        removes = self.method in ("cancel", "delete")
        operation = _unless_gone(self.operation, text) if removes else self.operation
        return DeferredCall(self.host, operation, text, outcome.settle), cast("T", outcome)


def _unless_gone[T](removal: Operation[T], text: str) -> Operation[T | JobNotFound | BatchNotFound]:
    """Return the error for a missing job instead of raising it. The job will not run, as the caller
    wanted, and the caller can no longer catch the error around its call."""
    try:
        return (yield from removal)
    except (JobNotFound, BatchNotFound) as error:
        logger.warning("a committed transaction could not %s: %s", text, error)
        return error


def not_committed(what: str) -> InvalidInput:
    """Return the error for using the id or the result of a deferred enqueue too early."""
    return InvalidInput(
        f"{what} does not exist yet: it is enqueued only if and when its database transaction commits. Use it "
        f"after the atomic block or in transaction.on_commit(...), and write a chain as "
        f"first.call(...).then(second).enqueue(). A task with enqueue_on_commit=False is enqueued at once, even if "
        f"the transaction then rolls back"
    )
