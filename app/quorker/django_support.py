"""What an App does differently in a Django project.

This module imports neither Django nor `quorker.contrib.django` unless the process already uses
Django's tasks, so other programs do not pay for it.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from importlib import import_module
from typing import Any, Final

from quorker.tasks import RegisteredTask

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


def registered_django_task(app: object, target: object) -> RegisteredTask | None:
    """Return the App's task that runs `target`, or None if `target` is not a Django task."""
    kinds = tuple(sys.modules[name].Task for name in _TASK_MODULES if name in sys.modules)
    if not isinstance(target, kinds):
        return None
    task: RegisteredTask = import_module(_BACKEND_MODULE).register_with(app, target)
    return task
