"""Lets an async job call Django's sync ORM. A query blocks the event loop, so the job is suspended
only at its own `await`.

* A job has connections of its own until it ends. They are not from Django's pool, because a blocked
  loop cannot wait for another job to return one.
* A query is in exactly those `atomic` blocks that surround it, or it is refused. A context variable
  says which blocks surround the running code, and subtasks and threads inherit it. The async
  methods of the ORM use another connection, so they are refused inside a block. A task is also
  refused while another task is inside a block that does not surround both. This check stands in for
  Django's own, which refuses every query on an asyncio loop.
* Code on the loop cannot write inside a transaction that a thread of the job has opened around it,
  as with `sync_to_async`. A read runs outside of that transaction, with a warning.
* A query does not wait for a lock of a suspended job: see `django_lock_waits`.

Django has no setting for any of this, so the end of this module replaces three of its parts. They
behave like the originals outside of async jobs.
"""

from __future__ import annotations

import asyncio
import inspect
import re
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial, wraps
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final
from weakref import WeakValueDictionary

from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections
from django.db.backends.signals import connection_created
from django.db.transaction import Atomic, get_connection

from quorker.runtime.django_connections import without_pool
from quorker.runtime.django_lock_waits import REMEDY, limit_lock_waits
from quorker.runtime.loop_choice import HOOKS_TASK_NAME, host_loop
from quorker.values.aliases import UserFunction
from quorker_transport.assumptions import assumption
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")
OTHER_LOOPS_SECONDS: Final = 3
"""A job of another loop may release its lock while the worker's own loop is blocked, unless it
waits for that loop, as in `aenqueue`. It gets this time, which is less than a default lease."""
LEASE_RESERVE_SECONDS: Final = 2
"""A query is checked once a second, so this leaves the worker about a second to renew its lease."""
SHORT_WAIT_SECONDS: Final = 2
"""A shorter wait is usual, and continues even if earlier queries have used up the lease."""
_READING: Final = re.compile(
    r"""(?:[\s(] | --[^\n]* | /\*.*?\*/)*+  # comments
    (?:SELECT|SHOW | (?:WITH|EXPLAIN|VALUES) (?!.*\b(?:INSERT|UPDATE|DELETE|MERGE|INTO)\b))""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)


@dataclass(slots=True, eq=False)
class _Block:
    """An `atomic` block of a job, inside `depth` other blocks of its connection."""

    job: JobConnections
    connection: Any
    depth: int

    @property
    def is_open(self) -> bool:
        return self in self.job.blocks and self.depth < len(self.connection.atomic_blocks)


_surrounding: Final[ContextVar[tuple[_Block, ...]]] = ContextVar("quorker_atomic_blocks", default=())
_owner: Final[ContextVar[JobConnections | None]] = ContextVar("quorker_job_connections", default=None)
_running: Final[set[JobConnections]] = set()


@dataclass(eq=False)
class _ThreadTransaction:
    """An outermost `atomic` block in a thread to which a job has handed work."""

    connection: Any

    @property
    def is_open(self) -> bool:
        return self.connection.in_atomic_block and _latest_in_thread.get(id(self.connection)) is self


_latest_in_thread: Final[WeakValueDictionary[int, _ThreadTransaction]] = WeakValueDictionary()
_surrounding_in_threads: Final[ContextVar[tuple[_ThreadTransaction, ...]]] = ContextVar(
    "quorker_transactions_of_threads", default=()
)
"""`sync_to_async` copies this variable back to its caller, and `async_to_sync` passes it on."""


class JobConnections:
    """Gives the calling code and its subtasks their own database connections, until `close`. `name`
    is the name of the task or hook.

    In a test, `lent` has the test's connections. The job uses them instead of new ones, and leaves
    them open.
    """

    def __init__(
        self,
        name: str,
        lent: Mapping[str, Any],
        lease_seconds: Callable[[], float] | None,
        has_waiting_calls: Callable[[], bool],
    ) -> None:
        self.name = name
        self._lease_seconds = lease_seconds  # None unless the job runs on the worker's own loop
        self._has_waiting_calls = has_waiting_calls
        self._asyncio_loop: asyncio.AbstractEventLoop | None = None
        self.is_on_host_loop = False
        self.thread: int | None = threading.get_ident()
        self.by_alias = SimpleNamespace(**lent)
        self.own: list[Any] = []
        self.blocks: list[_Block] = []
        for connection in lent.values():
            _guard(connection)
        _running.add(self)
        _owner.set(self)

    def adopt(self, connection: Any) -> None:
        self.own.append(connection)
        connection.settings_dict = without_pool(connection.settings_dict)
        connection.on_commit = partial(_on_commit, connection, connection.on_commit)
        with suppress(RuntimeError):  # The job runs on trio.
            self._asyncio_loop = self._asyncio_loop or asyncio.get_running_loop()
            self.is_on_host_loop = self._asyncio_loop is host_loop()
        limit_lock_waits(connection, self)

    def neighbours(self, seconds: float) -> list[JobConnections]:
        """Return the jobs that a query of this duration is taken to block. Any thread may call
        this."""
        blocks_all = self._lease_seconds is not None and seconds >= OTHER_LOOPS_SECONDS
        return [each for each in _running.copy() - {self} if blocks_all or each.thread == self.thread]

    def shares_loop(self) -> bool:
        """Return whether the job's loop has another asyncio task, or a call that waits to begin or
        end. Any thread may call this."""
        if (loop := self._asyncio_loop) is not None:
            others = asyncio.all_tasks(loop) - {asyncio.current_task(loop)}
            if any(each.get_name() != HOOKS_TASK_NAME for each in others):  # A running hook is a neighbour.
                return True
        return self._has_waiting_calls()

    def endangers_lease(self, seconds: float) -> bool:
        """Return whether a query of this duration blocks the renewal of a lease that is about to
        end. Any thread may call this."""
        if self._lease_seconds is None or seconds < SHORT_WAIT_SECONDS:
            return False
        return self._lease_seconds() < LEASE_RESERVE_SECONDS

    def close(self) -> None:
        """Close the connections. Subtasks that outlive the job then use those of Django."""
        for connection in self.own:
            try:
                connection.close()
            except Exception:  # The job has done its work, so it must not fail.
                logger.warning("cannot close Django's database connections after a job", exc_info=True)
        self.thread = None
        _running.discard(self)

    def require_inside_open_blocks(self, alias: str) -> None:
        for block in self.blocks:
            if block.connection.alias == alias and block not in _surrounding.get() and block.is_open:
                raise SynchronousOnlyOperation(
                    f"{self.name} cannot use the database {alias!r} here, because another of its async tasks "
                    f"awaits inside transaction.atomic(), and the query would join that transaction: {REMEDY}"
                )


def _current_owner() -> JobConnections | None:
    """Return the job whose code runs now. Return None in the threads to which it hands work."""
    return job if (job := _owner.get()) and job.thread == threading.get_ident() else None


def _check_query(execute: UserFunction, sql: str, params: object, many: bool, context: Any) -> object:
    """Refuse a query that would not be in exactly the `atomic` blocks that surround it."""
    connection = context["connection"]
    for block in _surrounding.get():
        if (
            block.connection is not connection
            and block.connection.alias == connection.alias
            and block.is_open
        ):
            raise SynchronousOnlyOperation(
                f"an async task has opened transaction.atomic(), but this query runs on another connection "
                f"and would not be in the transaction, as with the ORM's async methods: {REMEDY}"
            )
    if job := _current_owner():
        job.require_inside_open_blocks(connection.alias)
        if _misses_transaction_of_thread(connection):
            if not _READING.match(str(sql)):
                raise SynchronousOnlyOperation(_outside_of_transaction(f"a sync write of {job.name}"))
            _warn_of_reading_outside(job.name)
        _warn_of_blocking(job.name)
    return execute(sql, params, many, context)


def _on_commit(connection: Any, djangos: UserFunction, *args: object, **kwargs: object) -> None:
    if _misses_transaction_of_thread(connection):
        raise SynchronousOnlyOperation(_outside_of_transaction("on_commit in an async task"))
    djangos(*args, **kwargs)


def _misses_transaction_of_thread(connection: Any) -> bool:
    return any(
        each.is_open and each.connection.alias == connection.alias and each.connection is not connection
        for each in _surrounding_in_threads.get()
    )


def _outside_of_transaction(what: str) -> str:
    return (
        f"{what} is not part of the transaction.atomic() around it, which was opened in the thread of "
        f"sync_to_async: make this call through sync_to_async too"
    )


@cache
def _warn_of_reading_outside(name: str) -> None:
    logger.warning("%s", _outside_of_transaction(f"a sync query of {name}"))


def _guard(connection: Any, **_: object) -> None:
    if _check_query not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _check_query)  # Django removes wrappers from the end.


@cache
def _warn_of_blocking(name: str) -> None:
    logger.warning(
        "%s calls Django's sync ORM, which blocks its event loop and all jobs on that loop, and on trio may "
        "delay the renewal of leases: make it a sync function, or use sync_to_async or the async "
        "methods of the ORM on asyncio",
        name,
    )


# ---------------------------------------- the parts of Django that are replaced

_handler: Final[Any] = connections
_loop_check: Final[Any] = import_module("django.utils.asyncio")
_djangos_storage: Final = _handler._connections
_djangos_enter: Final = Atomic.__enter__


class _Storage:
    """Replaces the object in which Django keeps its connections as attributes."""

    def __getattr__(self, alias: str) -> object:
        if job := _current_owner():
            job.require_inside_open_blocks(alias)
        return getattr(job.by_alias if job else _djangos_storage, alias)

    def __setattr__(self, alias: str, connection: object) -> None:
        if job := _current_owner():
            job.adopt(connection)
        setattr(job.by_alias if job else _djangos_storage, alias, connection)

    def __delattr__(self, alias: str) -> None:
        delattr(job.by_alias if (job := _current_owner()) else _djangos_storage, alias)


def _loop_outside_of_jobs() -> object:
    """Hide the event loop from Django in the tasks of a job, but not in callbacks of the loop."""
    loop = asyncio.get_running_loop()
    if _current_owner() and asyncio.current_task(loop):
        raise RuntimeError("the running code is an async job")
    return loop


@wraps(_djangos_enter)
def _enter_block(atomic: Atomic) -> None:
    if (job := _current_owner()) is None:
        if _running:
            _note_transaction_of_thread(get_connection(atomic.using))
        return _djangos_enter(atomic)
    connection: Any = get_connection(atomic.using)
    block = _Block(job, connection, len(connection.atomic_blocks))
    job.blocks = [each for each in job.blocks if each.is_open]
    _djangos_enter(atomic)
    if atomic.savepoint or not block.depth:  # Otherwise it is only a part of the block around it.
        job.blocks.append(block)
        _surrounding.set((*(each for each in _surrounding.get() if each.is_open), block))
    return None


def _note_transaction_of_thread(connection: Any) -> None:
    """Note that an `atomic` block begins outside of the loop. Other code may use the same thread
    later, and its transaction must not be taken for the job's."""
    if connection.in_atomic_block:
        return
    _latest_in_thread[id(connection)] = new = _ThreadTransaction(connection)
    if _owner.get() is not None:
        _surrounding_in_threads.set((*(each for each in _surrounding_in_threads.get() if each.is_open), new))


@assumption(
    "how Django finds connections, atomic blocks and the event loop",
    otherwise="a query of an async task may be refused, or run outside of the transaction that surrounds it",
)
def _django_uses_the_replaced_parts() -> bool:
    users = {
        "_connections": _handler.__getitem__,
        "atomic_blocks": inspect.unwrap(_djangos_enter),
        "get_running_loop": _loop_check.async_unsafe(print),
    }
    return all(name in function.__code__.co_names for name, function in users.items())


_django_uses_the_replaced_parts()
_handler._connections = _Storage()
_loop_check.get_running_loop = _loop_outside_of_jobs
Atomic.__enter__ = _enter_block  # type: ignore[method-assign]
connection_created.connect(_guard)
