"""Adapts an App to a Django project.

This module imports neither Django nor `quorker.contrib.django` unless the process already uses
Django, so other programs do not pay for it.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import AsyncGenerator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from importlib import import_module
from typing import Any, Final

logger = logging.getLogger("quorker.worker")

_BACKEND_MODULE: Final = "quorker.contrib.django.backend"
_TASK_MODULES: Final = ("django.tasks.base", "django_tasks.base")


def is_django_project() -> bool:
    """Return whether this process has loaded the settings of a Django project."""
    settings: Any = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and bool(settings.configured)


def connect_from_settings(app: object) -> None:
    """Open the connection of the App, if the setting TASKS says how to open it."""
    if not is_django_project():
        return
    backends: Mapping[str, Any] = getattr(sys.modules["django.conf"].settings, "TASKS", {})
    if any({"app", "open"} <= backend.get("OPTIONS", {}).keys() for backend in backends.values()):
        import_module(_BACKEND_MODULE).open_connection_of(app)


def is_django_task(target: object) -> bool:
    """Return whether `target` is what Django's `@task` returns."""
    return isinstance(target, tuple(sys.modules[name].Task for name in _TASK_MODULES if name in sys.modules))


def registered_django_task(app: object, target: object) -> Any:
    """Return the App's task that runs `target`, or None if `target` is not a Django task."""
    if not is_django_task(target):
        return None
    return import_module(_BACKEND_MODULE).register_with(app, target)


# ---------------------------------------- database connections of jobs in the worker itself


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
    asgiref: Any = import_module("asgiref.sync")
    async with asgiref.ThreadSensitiveContext():
        try:
            yield
        finally:
            await asgiref.sync_to_async(close_django_connections)()
