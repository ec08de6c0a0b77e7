"""Runs a Django task in a worker process, and sends the signals that Django expects."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import update_wrapper
from types import FunctionType
from typing import Any

import django
from django.apps import apps

from quorker.context import current_job
from quorker.contrib.django.results import change, error_of, now, running_result, task_at
from quorker.contrib.django.tasks_api import (
    AnyResult,
    BaseTaskBackend,
    TaskContext,
    TaskResultStatus,
    task_finished,
    task_started,
)
from quorker.values.failure import describe


def runner_with(signature: inspect.Signature) -> Callable[..., Any]:
    """Return `run_django_task` with the signature of one task.

    The App checks calls against the signature, and makes unique keys and limit keys from it. The
    copy keeps the name of the original, so worker processes import the original.
    """
    run = update_wrapper(FunctionType(run_django_task.__code__, globals()), run_django_task)
    vars(run)["__signature__"] = signature
    return run


def run_django_task(*args: Any, **kwargs: Any) -> Any:
    """Run the Django task whose path is the name of the current job's task."""
    if not apps.ready:
        django.setup()
    job = current_job.get()
    assert job is not None
    task = task_at(job.task)
    result = running_result(task, job, args, kwargs)
    sender = type(task.get_backend())
    task_started.send(sender, task_result=result)
    try:
        context = (TaskContext(task_result=result),) if task.takes_context else ()
        value = task.call(*context, *args, **kwargs)
    except BaseException as error:
        failure = describe(error)
        result.errors.append(error_of(failure.kind, failure.trace))
        _finish(sender, result, TaskResultStatus.FAILED)
        raise
    else:
        change(result, _return_value=value)
        _finish(sender, result, TaskResultStatus.SUCCESSFUL)
        return value


def _finish(sender: type[BaseTaskBackend], result: AnyResult, status: TaskResultStatus) -> None:
    """Send Django's signal for a finished task. The store does not have the result yet, so the task
    runs again if the worker dies now."""
    change(result, status=status, finished_at=now())
    task_finished.send(sender, task_result=result)
