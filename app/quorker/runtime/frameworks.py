"""Adapts an App to a project that uses Django, Flask or SQLAlchemy.

This module imports neither a framework nor `quorker.contrib` unless the process already uses that
framework, so other programs do not pay for it.
"""

import os
import sys
from collections.abc import Mapping
from importlib import import_module
from typing import Any, Final

from quorker.values.aliases import Kwargs
from quorker_transport.machine import REAL, this_machine

_BACKEND_MODULE: Final = "quorker.contrib.django.backend"


def is_django_project() -> bool:
    """Return whether this process has loaded the settings of a Django project."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and bool(settings.configured)


def django_settings_module() -> str:
    """Return the module from which Django has loaded its settings, or "" if there is none."""
    return (is_django_project() and sys.modules["django.conf"].settings.SETTINGS_MODULE) or ""


def is_django_ready() -> bool:
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    return registry is not None and registry.ready


def is_django_test() -> bool:
    """Return whether Django's test runner or pytest runs this code, outside of a simulation.

    `mail.outbox` would be no proof, because any site can have the mail backend that creates it.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    is_in_pytest = "pytest" in sys.modules and "PYTEST_CURRENT_TEST" in os.environ
    return (hasattr(state, "saved_data") or is_in_pytest) and this_machine() is REAL


def connect_from_settings(app: object) -> Any:
    """Open the connection of the App, if the setting TASKS says how to open it. In a test, return a
    gateway to a store in memory instead. Otherwise return None."""
    if not is_django_project():
        return None
    backends: Mapping[str, Kwargs] = getattr(sys.modules["django.conf"].settings, "TASKS", {})
    if any("open" in backend.get("OPTIONS", {}) for backend in backends.values()):
        return import_module(_BACKEND_MODULE).open_connection_of(app)
    return None


def is_django_task(target: object) -> bool:
    """Return whether `target` is what Django's `@task` returns."""
    return isinstance(target, getattr(sys.modules.get("django.tasks.base"), "Task", ()))


def registered_django_task(app: object, target: object) -> Any:
    """Return the App's task that runs `target`, or None if `target` is not a Django task."""
    if not is_django_task(target):
        return None
    return import_module(_BACKEND_MODULE).register_with(app, target)


# ---------------------------------------- Flask

EXTENSION: Final = "quorker"
"""The key of `flask_app.extensions` under which `init_flask` keeps its `PerProcessConnection`."""


def connect_in_app_context(app: object) -> None:
    """Open the connection of the App, if `init_flask` gave it to the current Flask app.

    Commands of the `flask` program have an application context, but no request that would open the
    connection. It is opened on demand, so that a command such as a migration needs no cluster.
    """
    flask = sys.modules.get("flask")
    if flask is not None and hasattr(flask, "has_app_context") and flask.has_app_context():
        opener = flask.current_app.extensions.get(EXTENSION)
        if getattr(opener, "app", None) is app:
            opener.open()


# ---------------------------------------- SQLAlchemy


def is_sqlite_in_memory(engine: Any) -> bool:
    """Return whether the database of an engine ends with its connections."""
    database = engine.url.database or ":memory:"
    return engine.name == "sqlite" and (":memory:" in database or engine.url.query.get("mode") == "memory")
