"""Implements the parts of `enqueue_on_commit` and `Outbox` that Django and SQLAlchemy share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, cast

from quorker.client.enqueueing import require_whole_chain
from quorker.jobs import Call, jobs_of
from quorker.tasks import RegisteredTask, Task
from quorker.values.aliases import Args, Kwargs
from quorker_core.errors import InvalidInput


def capture(task: RegisteredTask | Call[Any], args: Args, kwargs: Kwargs) -> Callable[[], object]:
    """Return a function that enqueues `task` later, with the values that the arguments have now.
    `task` may also be a call or a chain of calls. Invalid input raises at once, while the database
    transaction can still roll back."""
    if isinstance(task, Task):
        return partial(task.using(enqueue_on_commit=False).enqueue_job, task.new_job(*args, **kwargs))
    call = as_call(task, args, kwargs)
    require_whole_chain(jobs_of([call], call.host).jobs)
    return replace(call, on_commit=False).enqueue


def as_call(task: RegisteredTask | Call[Any], args: Args, kwargs: Kwargs) -> Call[Any]:
    """Return the call for a task and its arguments, or for a call without further arguments."""
    if not isinstance(cast("object", task), Task | Call):  # Callers without a type checker can pass anything.
        raise InvalidInput(f"{task!r} is not a task: give a task and its arguments, or task.call(...)")
    if isinstance(task, Task):
        return task.call(*args, **kwargs)
    if args or kwargs:
        raise InvalidInput(
            f"the call of {task.job.task} has its arguments already: give them all to task.call(...)"
        )
    return task


class AfterCommits:
    """Calls `enqueue` after the last of several transactions has committed.

    A transaction that rolls back is never counted, so `enqueue` is never called in that case.
    """

    def __init__(self, transactions: int, enqueue: Callable[[], object]) -> None:
        self._missing = transactions
        self._enqueue = enqueue

    def count_one(self) -> None:
        """Record that one of the transactions has committed."""
        self._missing -= 1
        if self._missing == 0:
            self._enqueue()
