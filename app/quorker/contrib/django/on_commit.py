"""Enqueues a job when Django's database transactions commit, and never if one rolls back."""

from copy import deepcopy
from functools import partial
from typing import Any, cast, overload

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.tasks.base import Task

from quorker.client.deferred_calls import DeferredCall, Work
from quorker.client.django_transactions import after_commits, databases_in_transaction
from quorker.client.gateway import refuse_blocking
from quorker.contrib.commits import capture
from quorker.contrib.django.aliases import AnyTask
from quorker.contrib.django.backend import QuorkerBackend
from quorker.jobs import Call
from quorker.tasks import RegisteredTask
from quorker.tasks import Task as AppTask
from quorker.values.aliases import Args, Kwargs
from quorker_core.errors import InvalidInput


@overload
def enqueue_on_commit[**P, R](
    task: Task[P, R] | AppTask[P, R], *args: P.args, **kwargs: P.kwargs
) -> None: ...
@overload
def enqueue_on_commit[R](task: Call[R]) -> None: ...
def enqueue_on_commit[**P, R](
    task: "Task[P, R] | AppTask[P, R] | Call[R]", *args: P.args, **kwargs: P.kwargs
) -> None:
    """Enqueue the job when the open transaction commits, and never if it or the enclosing savepoint
    rolls back. Outside of a transaction, enqueue it at once. `task` is a Django task or a task of
    an App. It can also be a call or a chain, without further arguments.

    `enqueue` does the same by default. This function also waits for a task with
    `enqueue_on_commit=False` or with another backend, and all hooks of filters run at the commit.

    If several databases have an open transaction, the job waits until all of them have committed.
    The job gets the values that the arguments have now. Raises `BadPayload` for wrong arguments at
    once. If the cluster is unreachable, the end of the `atomic` block raises `NotApplied` or
    `Unknown` with the jobs that were not stored; your data is stored then.
    """
    _after(databases_in_transaction(), DEFAULT_DB_ALIAS, _capture(task, args, kwargs))


@overload
def enqueue_on_commit_of[**P, R](
    database: str, task: Task[P, R] | AppTask[P, R], /, *args: P.args, **kwargs: P.kwargs
) -> None: ...
@overload
def enqueue_on_commit_of[R](database: str, task: Call[R], /) -> None: ...
def enqueue_on_commit_of[**P, R](
    database: str, task: "Task[P, R] | AppTask[P, R] | Call[R]", /, *args: P.args, **kwargs: P.kwargs
) -> None:
    """Enqueue the job when the transaction of the database with this alias commits. Unlike
    `enqueue_on_commit`, this function ignores the transactions of other databases.

    Raises `InvalidInput` for an alias that is not in the setting DATABASES.
    """
    if database not in connections:
        raise InvalidInput(f"there is no database {database!r}: DATABASES has {', '.join(connections)}")
    waits = database in databases_in_transaction()
    _after([database] if waits else [], database, _capture(task, args, kwargs))


def _after(open_databases: list[str], database: str, work: Work) -> None:
    if open_databases:
        after_commits(open_databases, work)
    elif connections[database].in_atomic_block:  # This is the transaction of a `TestCase`.
        _at_once(work)
    else:  # Django calls it at once, or raises if the program manages its transactions by hand.
        transaction.on_commit(partial(_at_once, work), using=database)


def _at_once(work: Work) -> None:
    if isinstance(work, DeferredCall):
        work.run_at_once()
    else:
        work()


def _capture(task: AnyTask | RegisteredTask | Call[Any], args: Args, kwargs: Kwargs) -> Work:
    """Check the call, and return the work that enqueues it with the current arguments."""
    given = cast("object", task)  # Callers without a type checker can pass anything.
    if not isinstance(given, Task | AppTask | Call):
        raise InvalidInput(f"{task!r} is not a task: give a function that has @task or @app.task")
    refuse_blocking("await task.aenqueue(...)")
    if isinstance(task, AppTask | Call):
        return capture(task, args, kwargs)
    if isinstance(backend := task.get_backend(), QuorkerBackend):
        return backend.capture(task, args, kwargs)
    return partial(task.enqueue, *deepcopy(args), **deepcopy(kwargs))
