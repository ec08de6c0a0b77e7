"""Imports Django's Tasks framework: from `django.tasks` in Django 6, and from its backport
`django-tasks` in earlier versions."""

from __future__ import annotations

# pyright: reportMissingModuleSource=false
# Type checkers use the stubs of `django.tasks`, even where only the backport is installed.
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, TypeAlias

import django

__all__ = [
    "AnyResult",
    "AnyTask",
    "BaseTaskBackend",
    "InvalidTask",
    "InvalidTaskBackend",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "normalize_json",
    "task_backends",
    "task_enqueued",
    "task_finished",
    "task_started",
]

if TYPE_CHECKING:
    from django.tasks import task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
    from django.tasks.signals import task_enqueued, task_finished, task_started
    from django.utils.json import normalize_json

    AnyTask: TypeAlias = Task[..., Any]
    AnyResult: TypeAlias = TaskResult[..., Any]
else:
    _package = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"
    if find_spec(_package) is None:
        raise ModuleNotFoundError(
            f"quorker needs the package django-tasks with Django {django.__version__}: "
            f"pip install 'django-tasks>=0.12'",
            name=_package,
        )
    _base, _errors, _signals = (
        import_module(f"{_package}.{name}") for name in ("base", "exceptions", "signals")
    )
    task_backends = import_module(_package).task_backends
    BaseTaskBackend = import_module(f"{_package}.backends.base").BaseTaskBackend
    Task = _base.Task
    TaskContext = _base.TaskContext
    TaskError = _base.TaskError
    TaskResult = _base.TaskResult
    TaskResultStatus = _base.TaskResultStatus
    InvalidTask = getattr(_errors, "InvalidTask", None) or _errors.InvalidTaskError
    InvalidTaskBackend = getattr(_errors, "InvalidTaskBackend", None) or _errors.InvalidTaskBackendError
    TaskResultDoesNotExist = _errors.TaskResultDoesNotExist
    task_enqueued = _signals.task_enqueued
    task_started = _signals.task_started
    task_finished = _signals.task_finished
    _json = "django.utils.json" if django.VERSION >= (6, 0) else "django_tasks.utils"
    normalize_json = import_module(_json).normalize_json
    AnyTask = Task
    AnyResult = TaskResult
