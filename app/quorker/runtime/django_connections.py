"""Gives each job that runs in the worker itself its own database connections of Django, and closes
them when the job ends.

This module does not import Django. `django_sync_orm` has the connections of async jobs.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from importlib import import_module
from typing import Any, TypeVar

from quorker.runtime.frameworks import is_django_project
from quorker.runtime.shielding import finish_despite_cancellation
from quorker.values.aliases import Kwargs
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")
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


async def as_django_request(
    name: str, call: Callable[[], Awaitable[T]], has_waiting_calls: Callable[[], bool]
) -> T:
    """Like `with_own_connections`, and treat an asyncio job as Django treats an ASGI request: its
    async queries run in a thread of its own, whose connections are closed at the end."""
    if not uses_django_databases():
        return await call()
    asgiref = import_module("asgiref.sync")
    async with asgiref.ThreadSensitiveContext():
        try:
            return await with_own_connections(name, call, has_waiting_calls=has_waiting_calls)
        finally:
            if _has_thread(asgiref.SyncToAsync):
                await finish_despite_cancellation(asgiref.sync_to_async(close_django_connections)())


def _has_thread(threads: Any) -> bool:
    """Return whether asgiref may have started a thread for this job."""
    try:
        return threads.thread_sensitive_context.get() in threads.context_to_thread_executor
    except (AttributeError, LookupError):  # asgiref does not document these attributes.
        return True


async def with_own_connections(
    name: str,
    call: Callable[[], Awaitable[T]],
    lent: Mapping[str, object] | None = None,
    *,
    lease_seconds: Callable[[], float] | None = None,
    has_waiting_calls: Callable[[], bool] = lambda: False,
) -> T:
    """Await `call`, and give it and its subtasks their own Django database connections, which are
    closed afterwards.

    `name` is the name of the task or hook. `lent` maps database aliases to existing connections of
    this thread. The call uses those connections instead of new ones, and leaves them open.
    Pass `lease_seconds` if the call runs on the worker's own loop, which all jobs need. It returns
    how much of the worker's lease is left. On other loops, `has_waiting_calls` returns whether a
    job or hook waits to begin or end there.
    """
    if not uses_django_databases():
        return await call()
    from quorker.runtime.django_sync_orm import JobConnections

    with closing(JobConnections(name, lent or {}, lease_seconds, has_waiting_calls)):
        return await call()


def open_django_connections() -> list[Any]:
    """Return the connections that this thread has."""
    return _handler().all(initialized_only=True) if uses_django_databases() else []


def connections_of_thread() -> dict[str, object]:
    return {each.alias: each for each in open_django_connections()}


def without_pool(settings: dict[str, Any]) -> dict[str, Any]:
    """Return the settings for a connection that is not from Django's pool."""
    options = settings["OPTIONS"]
    return settings | {"OPTIONS": options | {"pool": False}} if options.get("pool") else settings


def has_database_in_memory() -> bool:
    """Return whether SQLite keeps a database in memory, where a new connection may not find it."""
    databases: Mapping[str, Kwargs] = _handler().settings if uses_django_databases() else {}
    names = [str(each.get("NAME")) for each in databases.values()]
    return any(re.search("[:=]memory", name) for name in names)


def _handler() -> Any:
    return sys.modules["django.db"].connections
