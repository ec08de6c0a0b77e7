"""Runs the queries of Django's sync ORM in threads when an async job calls it.

Each such job has connections of its own. While its code runs, `django.db.connections` has proxies
of them. A call that reaches the database runs in a thread, where Django allows it, and the calling
task pauses meanwhile (see `pausing`). So a job that waits for a row lock or for a connection of the
pool blocks nobody else.

Two rules keep `transaction.atomic()` meaningful:

* The job's tasks take turns. From its first use of a connection to its next await, a task has the
  job's connections to itself, as if it had never paused.
* A query is in exactly those `atomic` blocks that surround it, or it is refused. A context variable
  says which blocks surround the running code, and subtasks and threads inherit it. The async
  methods of the ORM use another connection, so they are refused inside a block. A task is also
  refused while another task is inside a block that does not surround both.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Generator, Iterator, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, Final, Self

from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.transaction import Atomic

from quorker.runtime.late_imports import trio
from quorker.runtime.pausing import PausableTask, running_task
from quorker.values.aliases import UserFunction
from quorker_transport.assumptions import assumption

logger = logging.getLogger("quorker.worker")

_MAKE_CURSORS: Final = ("cursor", "chunked_cursor")
_BEGIN_BLOCKS: Final = ("set_autocommit", "savepoint")
_MAY_WAIT: Final = (
    *_MAKE_CURSORS, "connect", "ensure_connection", "is_usable", "close", "commit", "rollback",
    "savepoint", "savepoint_commit", "savepoint_rollback", "clean_savepoints",
)  # fmt: skip
"""These methods of a connection run in a thread. Django refuses any other method that is unsafe on
an asyncio loop."""
_REMEDY: Final = "move the whole block into a sync task, or into one function for sync_to_async"


@dataclass(slots=True, eq=False)
class _Block:
    """An `atomic` block. `begun` has the newest block of its connection for each depth."""

    connection: Any
    depth: int
    begun: dict[int, _Block]

    @property
    def is_open(self) -> bool:
        return self.begun.get(self.depth) is self and self.depth < len(self.connection.atomic_blocks)


_surrounding: Final[ContextVar[tuple[_Block, ...]]] = ContextVar("quorker_atomic_blocks", default=())


@dataclass(slots=True)
class _Turn:
    """Gives one task the connections of its job until its step ends. `aliases` are those that it
    has used."""

    task: PausableTask
    ended: Future[None] = field(default_factory=Future[None])
    aliases: set[str] = field(default_factory=set[str])
    undo: ExitStack[Any] = field(default_factory=ExitStack)


class JobConnections:
    """Holds the database connections of one async job or hook, which `name` names.

    In a test, `lent` has the test's connections. The job uses them instead of new ones, and leaves
    them open. It never pauses, because other jobs use them too.
    """

    def __init__(self, name: str, lent: Mapping[str, Any] | None) -> None:
        _atomic_uses_the_known_methods()
        self.may_pause = lent is None
        self._name = name
        self._lent = lent or {}
        self._own: dict[str, Any] = {}
        self._begun: dict[str, dict[int, _Block]] = {}
        self._proxies = {alias: _ConnectionProxy(self, alias) for alias in connections}
        self._turn: _Turn | None = None

    def running(self) -> AbstractContextManager[object]:
        return _in_place_of_djangos(self._proxies) if self._proxies else nullcontext()

    def end_step(self, task: PausableTask) -> None:
        if (turn := self._turn) is not None and turn.task is task:
            self._turn = None
            turn.undo.close()
            turn.ended.set_result(None)

    def close(self) -> None:
        """Close the connections. Subtasks that outlive the job then use those of Django."""
        try:
            for connection in [*self._own.values()]:
                self._in_thread(connection.close, self._take_turn())
        except Exception:  # The job has done its work, so it must not fail.
            logger.warning("cannot close Django's database connections after a job", exc_info=True)
        self._proxies, self.may_pause = {}, False

    def connection(self, alias: str) -> Any:
        """Return a connection. A task of the job first waits for its turn."""
        turn = self._take_turn()
        if alias not in self._lent and alias not in self._own:
            self._own[alias] = connections.create_connection(alias)
            self._own[alias].inc_thread_sharing()
        connection = self._lent[alias] if alias in self._lent else self._own[alias]
        if turn is not None and alias not in turn.aliases:
            self._require_inside_open_blocks(alias)
            turn.aliases.add(alias)
            self._redirect(connection, turn.undo)
        return connection

    def call(self, alias: str, method: UserFunction, /, *args: object, **kwargs: object) -> Any:
        """Call a method of a connection or of its cursor, which may wait for the database."""
        self.connection(alias)
        return self._in_thread(partial(method, *args, **kwargs), self._take_turn())

    def _take_turn(self) -> _Turn | None:
        """Return the turn of the running task, or None if the caller is no task of this job."""
        if (task := running_task()) is None or task.owner is not self:
            return None
        while (turn := self._turn) is not None and turn.task is not task:
            if not task.can_pause:
                raise SynchronousOnlyOperation(
                    f"{self._name} cannot use Django's sync ORM here, because another of its tasks is "
                    f"using it: use sync_to_async or the async methods of the ORM"
                )
            task.pause(turn.ended)
        self._turn = turn or _Turn(task)
        return self._turn

    def _in_thread(self, call: UserFunction, turn: _Turn | None) -> Any:
        if turn is None:
            return call()
        if self.may_pause and not turn.task.can_pause:
            _warn_of_blocking(self._name)

        def call_in_thread() -> object:
            with self.running():  # Receivers of `connection_created` look the connection up.
                return call()

        ended: Future[Any] = Future()
        trio.lowlevel.start_thread_soon(partial(copy_context().run, call_in_thread), ended.set_result)
        turn.task.pause(ended)
        return ended.result().unwrap()

    def _redirect(self, connection: Any, undo: ExitStack[Any]) -> None:
        """Send the calls of a connection to threads, until `undo` is closed. The object itself is
        changed, because its `ops` and `features` call it directly."""
        connection.inc_thread_sharing()
        undo.callback(connection.dec_thread_sharing)
        undo.callback(self._forget_closed_blocks, connection.alias)
        for name in dict.fromkeys((*_MAY_WAIT, *_BEGIN_BLOCKS)):
            method = getattr(connection, name)
            if name in vars(connection):
                undo.callback(setattr, connection, name, method)
            else:
                undo.callback(delattr, connection, name)
            setattr(connection, name, partial(self._call_connection, connection, name, method))

    def _call_connection(
        self, connection: Any, name: str, method: UserFunction, /, *args: object, **kwargs: object
    ) -> object:
        if self._take_turn() is None:
            return method(*args, **kwargs)
        if name in _BEGIN_BLOCKS:
            self._begin_block(connection)
        if name not in _MAY_WAIT:
            return method(*args, **kwargs)
        result = self.call(connection.alias, method, *args, **kwargs)
        return _CursorProxy(partial(self.call, connection.alias), result) if name in _MAKE_CURSORS else result

    def _begin_block(self, connection: Any) -> None:
        """Note the block that `atomic` may be about to open."""
        begun, depth = self._begun.setdefault(connection.alias, {}), len(connection.atomic_blocks)
        begun[depth] = block = _Block(connection, depth, begun)
        _surrounding.set((*(each for each in _surrounding.get() if each.is_open), block))

    def _forget_closed_blocks(self, alias: str) -> None:
        begun = self._begun.get(alias, {})
        for depth in [depth for depth, block in begun.items() if not block.is_open]:
            del begun[depth]

    def _require_inside_open_blocks(self, alias: str) -> None:
        if any(block not in _surrounding.get() for block in self._begun.get(alias, {}).values()):
            raise SynchronousOnlyOperation(
                f"{self._name} cannot use the database {alias!r} here, because another of its async tasks "
                f"awaits inside transaction.atomic(), and the query would join that transaction: {_REMEDY}"
            )


@assumption(
    "how Django's atomic() uses a connection",
    otherwise="a query of an async task may run outside of the transaction that surrounds it",
)
def _atomic_uses_the_known_methods() -> bool:
    used = inspect.unwrap(Atomic.__enter__).__code__.co_names
    has_methods = all(hasattr(BaseDatabaseWrapper, name) for name in _MAY_WAIT)
    return has_methods and {*_BEGIN_BLOCKS, "atomic_blocks"} <= {*used}


@contextmanager
def _in_place_of_djangos(proxies: Mapping[str, Any]) -> Generator[None]:
    before = connections.all(initialized_only=True)
    aliases = [each.alias for each in before]
    for alias, proxy in proxies.items():
        connections[alias] = proxy
    try:
        yield
    finally:
        for each in connections.all(initialized_only=True):
            del connections[each.alias]
        for alias, connection in zip(aliases, before, strict=True):
            connections[alias] = connection


class _ConnectionProxy:
    """Stands for a connection of a job, which is created on first use."""

    alias: str
    _job: JobConnections

    def __init__(self, job: JobConnections, alias: str) -> None:
        vars(self).update(_job=job, alias=alias)

    def __getattr__(self, name: str) -> object:
        return getattr(self._job.connection(self.alias), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._job.connection(self.alias), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._job.connection(self.alias), name)


class _CursorProxy:
    """Passes the methods of a cursor to `call`."""

    _call: UserFunction
    _cursor: Any

    def __init__(self, call: UserFunction, cursor: object) -> None:
        vars(self).update(_call=call, _cursor=cursor)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._cursor, name)
        return partial(self._call, found) if inspect.isroutine(found) else found

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._cursor, name, value)

    def __iter__(self) -> Iterator[object]:
        return iter(self.fetchone, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._call(self._cursor.__exit__, *error)


@cache
def _warn_of_blocking(name: str) -> None:
    logger.warning(
        "%s calls Django's sync ORM and blocks the event loop, which can deadlock all async jobs: "
        "run `pip install greenlet`, make it a sync function, or use sync_to_async",
        name,
    )


def _refuse_beside_block(execute: UserFunction, sql: str, params: object, many: bool, context: Any) -> object:
    """Refuse a query that an `atomic` block surrounds, but that uses another connection."""
    connection = context["connection"]
    for block in _surrounding.get():
        if (
            block.is_open
            and block.connection.alias == connection.alias
            and block.connection is not connection
        ):
            raise SynchronousOnlyOperation(
                f"an async task has opened transaction.atomic(), but this query runs on another connection "
                f"and would not be in the transaction, as with the ORM's async methods: {_REMEDY}"
            )
    return execute(sql, params, many, context)


def _guard_connection(connection: Any, **_: object) -> None:
    if _refuse_beside_block not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _refuse_beside_block)  # Django removes wrappers from the end.


connection_created.connect(_guard_connection)
