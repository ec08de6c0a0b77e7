"""Implements the parts of `enqueue_on_commit` and `Outbox` that Django and SQLAlchemy share."""

from functools import partial
from typing import Any, cast

from quorker.client.deferred_calls import Work
from quorker.jobs import Call
from quorker.tasks import RegisteredTask, Task
from quorker.values.aliases import Args, Kwargs
from quorker_core.errors import InvalidInput


def capture(task: RegisteredTask | Call[Any], args: Args, kwargs: Kwargs) -> Work:
    """Return the work that enqueues `task` later, with the values that the arguments have now.
    `task` may also be a call or a chain of calls. Invalid input raises at once, while the database
    transaction can still roll back."""
    if not isinstance(task, Task):
        return as_call(task, args, kwargs).deferred()
    job = task.new_job(*args, **kwargs)
    batch = task.options.batch
    if batch is not None and batch.is_open:  # The batch collects the job if it is still open then.
        return partial(task.using(enqueue_on_commit=False).enqueue_job, job)
    return task.deferred(job)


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
