"""Finds Django's open database transactions, and enqueues jobs when they have committed.

A job waits as an ordinary callback of `on_commit`, so Django drops it when the transaction or a
savepoint rolls back. Two rules go beyond what Django does. For them, methods are wrapped on the
connection objects on which a job has waited:

* Django skips the remaining callbacks when one raises. The data is committed by then, so every job
  is tried all the same, and the error of a job is raised only after the other callbacks.
* A `TestCase` wraps the test in transactions that never commit. The program's outermost block is
  then a savepoint, and its release counts as the commit of the jobs.

This module does not import Django.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Sequence
from functools import partial
from importlib import import_module
from typing import Any, Final

from quorker.runtime.django_connections import open_django_connections
from quorker_core.errors import ConfigurationError
from quorker_transport.assumptions import assumption
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.django")
_NO_SAVEPOINT: Final = ""


def databases_in_transaction() -> list[str]:
    """Return the aliases of the databases that are inside `atomic` in this thread. The
    transactions of a `TestCase` do not count."""
    return [each.alias for each in open_django_connections() if each.in_atomic_block and _own_blocks(each)]


def is_called_by_sync_code() -> bool:
    """Return whether `async_to_sync` runs this code, as it does for an async receiver of a signal.
    Such code belongs to the transactions of the thread that waits for it."""
    executors = getattr(getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None), "executors", None)
    return getattr(executors, "current", None) is not None


def after_commits(
    aliases: Sequence[str], enqueue: Callable[[], object], gateway: object = None
) -> list[CommitCallback]:
    """Call `enqueue` when the open transactions of these databases have all committed. `gateway` is
    the connection to the cluster that it needs. Returns the callback for each database."""
    missing = set(aliases)
    callbacks: list[CommitCallback] = []

    def on_commit(alias: str) -> None:
        missing.remove(alias)
        if not missing:
            enqueue()

    for alias in aliases:
        connection = sys.modules["django.db"].connections[alias]
        if not connection.settings_dict["AUTOCOMMIT"] and not connection.commit_on_exit:
            raise ConfigurationError(
                f"a job cannot wait for the commit of the database {alias!r}, because Django runs no commit "
                f"callbacks if AUTOCOMMIT is False: enqueue the job after your commit, use an Outbox, or give "
                f"the task enqueue_on_commit=False"
            )
        if _transactions_are_known():
            _watch(connection)
        callbacks.append(CommitCallback(partial(on_commit, alias), connection, gateway))
        connection.on_commit(callbacks[-1])
    return callbacks


def dropped_among(callbacks: Collection[CommitCallback]) -> set[CommitCallback]:
    """Return the callbacks whose transaction or savepoint has rolled back."""
    connections = {each.connection for each in callbacks}
    kept = {each for connection in connections for each in _waiting_on(connection)}
    return {each for each in callbacks if each.function is not None and each not in kept}


def is_needed_at_commit(gateway: object) -> bool:
    """Return whether a job of this thread waits for a commit to be sent through this gateway."""
    return any(job.gateway is gateway for each in open_django_connections() for job in _waiting_on(each))


def _waiting_on(connection: Any) -> list[CommitCallback]:
    callbacks = [each[1] for each in connection.run_on_commit]
    return [each for each in callbacks if isinstance(each, CommitCallback) and each.function is not None]


class CommitCallback:
    """Calls a function at most once. If `errors` is a list, it gets the function's error."""

    def __init__(self, function: Callable[[], object], connection: object, gateway: object) -> None:
        self.function: Callable[[], object] | None = function
        self.connection = connection
        self.gateway = gateway
        self.errors: list[Exception] | None = None

    def __call__(self) -> None:
        function = self.function
        self.function = None
        try:
            if function is not None:
                function()
        except Exception as error:
            error.add_note("The database transaction has committed, and enqueuing its job has failed.")
            if self.errors is None:
                raise
            self.errors.append(error)


def _commit(connection: Any, run_callbacks: Callable[[], object]) -> None:
    """Run Django's callbacks and all jobs among them. Raise the first error, and log others."""
    errors: list[Exception] = []
    jobs = _waiting_on(connection)
    for job in jobs:
        job.errors = errors
    try:
        run_callbacks()
    except Exception as error:  # noqa: BLE001  # It is raised or logged below.
        errors.append(error)
    for job in jobs:
        job()
    for later in errors[1:]:
        logger.error("a further job or callback of a committed transaction has failed", exc_info=later)
    if errors:
        raise errors[0]


def _watch(connection: Any) -> None:
    depth = _own_blocks(connection)
    if depth == len(connection.atomic_blocks):
        run_callbacks = partial(_unwrapped(connection).run_and_clear_commit_hooks, connection)
        connection.run_and_clear_commit_hooks = partial(_commit, connection, run_callbacks)
        return
    connection.savepoint_ids[-depth] = _Outermost(connection.savepoint_ids[-depth] or _NO_SAVEPOINT)
    connection.savepoint_commit = partial(_release_in_test, connection)
    connection.savepoint_rollback = partial(_roll_back_in_test, connection)


def _unwrapped(connection: object) -> Any:
    """Return the class, which has Django's own methods."""
    return type(connection)


def _own_blocks(connection: Any) -> int:
    """Return how many `atomic` blocks of the program are open."""
    _transactions_are_known()
    return sum(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


# ---------------------------------------- in a TestCase


class _Outermost(str):
    """Marks the savepoint of the program's outermost block. A block without a savepoint, as in
    `Model.delete`, gets `_NO_SAVEPOINT`, because Django would not report its end otherwise."""

    __slots__ = ()


def _release_in_test(connection: Any, savepoint: str) -> None:
    if savepoint != _NO_SAVEPOINT:
        _unwrapped(connection).savepoint_commit(connection, savepoint)
    if isinstance(savepoint, _Outermost):
        _commit(connection, lambda: None)  # Other callbacks wait for `captureOnCommitCallbacks`.


def _roll_back_in_test(connection: Any, savepoint: str) -> None:
    if savepoint != _NO_SAVEPOINT:
        _unwrapped(connection).savepoint_rollback(connection, savepoint)
        return
    connection.needs_rollback = True
    connection.run_on_commit = [each for each in connection.run_on_commit if savepoint not in each[0]]


@assumption(
    "how Django keeps transactions and their callbacks",
    otherwise="a failed callback drops the later jobs of its transaction, and a TestCase must run the callbacks",
)
def _transactions_are_known() -> bool:
    connection = sys.modules["django.db"].connections.create_connection("default")  # It does not connect.
    connection.in_atomic_block = True
    connection.on_commit(print)
    return (
        (connection.run_on_commit, connection.savepoint_ids) == ([(set(), print, False)], [])
        and hasattr(connection, "run_and_clear_commit_hooks")
        and hasattr(import_module("django.db.transaction").atomic(), "_from_testcase")
    )
