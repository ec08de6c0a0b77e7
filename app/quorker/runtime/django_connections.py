"""Gives each job that runs in the worker itself its own database connections of Django.

An async task that calls Django's sync ORM blocks the event loop. That is a mistake, but released
programs make it. Two things stand in its way. On asyncio, Django raises `SynchronousOnlyOperation`.
On trio, Django sees no event loop, and gives all jobs the one connection of their thread. A job
that awaits inside `atomic` would then roll back the writes of other jobs.

Django has no setting for either problem, except an environment variable that turns the check off
for the views of the process too. So this module replaces the function with which Django looks for
an event loop, and the storage of its connections. Both replacements behave like the originals
outside of `with_own_connections`, and in the threads to which a job hands work.
"""

from __future__ import annotations

import logging
import re
import sys
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final, TypeVar

from quorker.runtime.frameworks import is_django_project
from quorker.values.aliases import Kwargs

logger = logging.getLogger("quorker.worker")
T = TypeVar("T")


@dataclass(slots=True)
class _Owner:
    """The job or hook that owns a set of connections. `thread` becomes None when the owner ends, so
    that subtasks that outlive it no longer use its connections."""

    name: str
    thread: int | None
    connections: SimpleNamespace


_owner: Final[ContextVar[_Owner | None]] = ContextVar("quorker_owner_of_connections", default=None)
_installing: Final = threading.Lock()


def uses_django_databases() -> bool:
    """Return whether code in this process may open a database connection of Django."""
    return "django.db" in sys.modules and is_django_project()


def close_django_connections() -> None:
    """Close Django's database connections of this thread, after a job.

    Django keeps a connection for each thread, and replaces a broken one only between requests.
    Without this call, all later jobs of the thread would fail after a restart of the database.
    """
    if uses_django_databases():
        try:
            sys.modules["django.db"].connections.close_all()
        except Exception:  # the job has done its work, so it must not fail
            logger.warning("cannot close Django's database connections after a job", exc_info=True)


def django_request_scope() -> AbstractAsyncContextManager[None]:
    """Return a block that treats an asyncio job as Django treats an ASGI request: the job's queries
    run in a thread of its own, whose connections are closed at the end."""
    return _own_database_thread() if uses_django_databases() else nullcontext()


@asynccontextmanager
async def _own_database_thread() -> AsyncGenerator[None]:
    asgiref = import_module("asgiref.sync")
    async with asgiref.ThreadSensitiveContext():
        try:
            yield
        finally:
            await asgiref.sync_to_async(close_django_connections)()


async def with_own_connections(
    name: str, call: Callable[[], Awaitable[T]], lent: Mapping[str, object] | None = None
) -> T:
    """Await `call`, and give it and its subtasks their own Django database connections, which are
    closed afterwards.

    `name` is the name of the task or hook. `lent` maps database aliases to existing connections of
    this thread. The call uses those connections instead of new ones, and leaves them open.
    """
    if not uses_django_databases():
        return await call()
    _install()
    owner = _Owner(name, threading.get_ident(), SimpleNamespace(**lent or {}))
    token = _owner.set(owner)
    try:
        return await call()
    finally:
        for alias in lent or ():
            vars(owner.connections).pop(alias, None)
        close_django_connections()
        owner.thread = None
        _owner.reset(token)


def open_django_connections() -> list[Any]:
    """Return the connections that this thread has."""
    return _handler().all(initialized_only=True) if uses_django_databases() else []


def connections_of_thread() -> dict[str, object]:
    return {each.alias: each for each in open_django_connections()}


def has_database_in_memory() -> bool:
    """Return whether SQLite keeps a database in memory, where a new connection may not find it."""
    databases: Mapping[str, Kwargs] = _handler().settings if uses_django_databases() else {}
    names = [str(each.get("NAME")) for each in databases.values()]
    return any(re.search("[:=]memory", name) for name in names)


def _handler() -> Any:
    return sys.modules["django.db"].connections


def _current_owner() -> _Owner | None:
    owner = _owner.get()
    return owner if owner is not None and owner.thread == threading.get_ident() else None


def _install() -> None:
    with _installing:
        if not isinstance(_handler()._connections, _Storage):
            _handler()._connections = _Storage(_handler()._connections)
            check: Any = import_module("django.utils.asyncio")
            check.get_running_loop = partial(_loop_unless_owned, check.get_running_loop)


def _loop_unless_owned(get_running_loop: Callable[[], object]) -> object:
    """Return the running asyncio loop to Django. Inside `with_own_connections`, raise
    `RuntimeError` as if no loop were running, so that Django allows its sync ORM."""
    loop = get_running_loop()
    if (owner := _current_owner()) is None:
        return loop
    _warn_once(owner.name)
    raise RuntimeError("no running event loop")


@cache
def _warn_once(name: str) -> None:
    logger.warning(
        "%s calls Django's sync ORM, which blocks the event loop: make it a sync function, or use "
        "sync_to_async or the async methods of the ORM",
        name,
    )


class _Storage:
    """Replaces the object in which Django keeps its database connections as attributes. The current
    job or hook sees its own connections, and other code sees those of the original object."""

    __slots__ = ("_original",)
    _original: object

    def __init__(self, original: object) -> None:
        object.__setattr__(self, "_original", original)

    def _current(self) -> object:
        owner = _current_owner()
        return self._original if owner is None else owner.connections

    def __getattr__(self, alias: str) -> object:
        return getattr(self._current(), alias)

    def __setattr__(self, alias: str, connection: object) -> None:
        setattr(self._current(), alias, connection)

    def __delattr__(self, alias: str) -> None:
        delattr(self._current(), alias)
