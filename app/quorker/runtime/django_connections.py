"""Gives each job that runs in the worker itself its own database connections of Django, and closes
them when the job ends.

This module does not import Django. `django_threads` has the connections of async jobs.
"""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from importlib import import_module
from typing import Any, TypeVar

from quorker.runtime.frameworks import is_django_project
from quorker.values.aliases import Kwargs

logger = logging.getLogger("quorker.worker")
T = TypeVar("T")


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
    from quorker.runtime.django_threads import JobConnections
    from quorker.runtime.pausing import PausableTask, follow_subtasks

    async def call_and_close() -> T:
        try:
            return await call()
        finally:
            of_job.close()

    follow_subtasks()
    of_job = JobConnections(name, lent)
    result: T = await PausableTask(call_and_close(), of_job)
    return result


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
