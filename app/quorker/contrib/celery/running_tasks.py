"""Tells the requests of a running task from those of other callers, such as a web server."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import celery  # type: ignore[import-untyped]
import celery.signals  # type: ignore[import-untyped]

from quorker.contrib.broker.client import patience
from quorker.contrib.celery import Untyped

_celery: Untyped = celery


def is_in_task() -> bool:
    return bool(_celery.current_task) and _celery.current_app.current_worker_task is not None


def collects_results() -> bool:
    """Return whether the running task is the one with which Celery collects the results of a group
    that has replaced a task."""
    return bool(_celery.current_task) and _celery.current_task.name == "celery.accumulate"


def make_patient() -> None:
    """Let each task wait for the cluster, from its start until its result and its follow-ups are
    stored. Eager tasks run inside their caller, and do not wait."""
    _celery.signals.task_prerun.connect(_on_start)
    _celery.signals.task_postrun.connect(_on_end)


def _on_start(task: Untyped, **_: object) -> None:
    if not task.request.is_eager:
        patience.set(True)


def _on_end(task: Untyped, **_: object) -> None:
    if not task.request.is_eager:
        patience.set(False)
