"""Finds Django's open database transactions, and makes their calls when they have committed.

A call waits as an ordinary callback of `on_commit`, so Django drops it when the transaction or a
savepoint rolls back. Two rules go beyond what Django does. For them, methods are wrapped on the
connection objects on which a call has waited:

* All calls of a transaction belong to one `Commit`. They are all tried, although Django skips the
  remaining callbacks when one raises, and their error is raised only after the other callbacks.
* A `TestCase` wraps the test in transactions that never commit. The program's outermost block is
  then a savepoint, and its release counts as the commit of the calls.

This module does not import Django.
"""

import sys
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from importlib import import_module
from itertools import groupby
from typing import Any, Final

from quorker.client.commit import Commit, commit_all
from quorker.client.deferred_calls import AfterCommits, DeferredCall, Work
from quorker.runtime.django_connections import open_django_connections
from quorker_core.errors import ConfigurationError
from quorker_transport.assumptions import assumption

_NO_SAVEPOINT: Final = ""


def databases_in_transaction() -> list[str]:
    """Return the aliases of the databases that are inside `atomic` in this thread. The
    transactions of a `TestCase` do not count."""
    return [each.alias for each in open_django_connections() if each.in_atomic_block and _own_blocks(each)]


def is_called_by_sync_code() -> bool:
    """Return whether `async_to_sync` runs this code, as it does for an async receiver of a signal.
    Such code belongs to the transactions of the thread that waits for it."""
    async_to_sync = getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None)
    if async_to_sync is None:
        return False
    _sync_callers_are_known()
    return getattr(async_to_sync.executors, "current", None) is not None


@assumption(
    "asgiref's AsyncToSync.executors",
    refuses="an async call in a Django project",
    otherwise="it could act before its transaction commits",
)
def _sync_callers_are_known() -> bool:
    return hasattr(sys.modules["asgiref.sync"].AsyncToSync, "executors")


def after_commits(aliases: Sequence[str], work: Work) -> list[CommitCallback]:
    """Do the work when the open transactions of these databases have all committed. Returns the
    callback for each database, by which `dropped_among` finds a rollback."""
    waiting = AfterCommits(len(aliases), work)
    callbacks: list[CommitCallback] = []
    for alias in aliases:
        connection = sys.modules["django.db"].connections[alias]
        if not connection.settings_dict["AUTOCOMMIT"] and not connection.commit_on_exit:
            raise ConfigurationError(
                f"a job cannot wait for the commit of the database {alias!r}, because Django runs no commit "
                f"callbacks if AUTOCOMMIT is False: make the call after your commit, use an Outbox, give "
                f"the task enqueue_on_commit=False, or change a job with on_commit=False"
            )
        _watch(connection)
        callbacks.append(CommitCallback(waiting, connection))
        connection.on_commit(callbacks[-1])
    return callbacks


def dropped_among(callbacks: Collection[CommitCallback]) -> set[CommitCallback]:
    """Return the callbacks whose transaction or savepoint has rolled back."""
    connections = {each.connection for each in callbacks}
    kept = {each for connection in connections for each in _waiting_on(connection)}
    return {each for each in callbacks if each.waiting is not None and each not in kept}


def is_needed_at_commit(gateway: object) -> bool:
    """Return whether a call of this thread waits for a commit to be sent through this gateway."""
    return any(call.needs(gateway) for each in open_django_connections() for call in _waiting_on(each))


def _waiting_on(connection: Any) -> list[CommitCallback]:
    return [each[1] for each in connection.run_on_commit if _is_waiting(each[1])]


def _is_waiting(callback: object) -> bool:
    return isinstance(callback, CommitCallback) and callback.waiting is not None


class CommitCallback:
    """Counts the commit of one database for a piece of work, at most once. If `with_neighbours` is
    set, the callback calls it instead, and that function counts the commit."""

    def __init__(self, waiting: AfterCommits, connection: object) -> None:
        self.waiting: AfterCommits | None = waiting
        self.connection = connection
        self.with_neighbours: Callable[[], None] | None = None

    def __call__(self) -> None:
        if self.waiting is None:
            return
        if self.with_neighbours is None:  # A test calls the callbacks itself.
            commit_all(_counted([self]))
        else:
            self.with_neighbours()

    def needs(self, gateway: object) -> bool:
        work = self.waiting and self.waiting.work
        return isinstance(work, DeferredCall) and work.gateway is gateway


def _counted(callbacks: Iterable[CommitCallback]) -> list[Work]:
    """Count the commit for these callbacks, and return the work that waits for no other."""
    ready: list[Work] = []
    for callback in callbacks:
        waiting = callback.waiting
        callback.waiting = None
        callback.with_neighbours = None
        if waiting is not None and waiting.count_one():
            ready.append(waiting.work)
    return ready


def _commit(connection: Any, run_callbacks: Callable[[], object]) -> None:
    """Run Django's callbacks. The first of several consecutive calls makes them all."""
    ours = _waiting_on(connection)
    if not ours:
        run_callbacks()
        return
    commit = Commit()

    def do(neighbours: list[CommitCallback]) -> None:
        commit.do(_counted(neighbours))

    callbacks = [each[1] for each in connection.run_on_commit]
    for is_ours, group in groupby(callbacks, _is_waiting):
        if is_ours:
            neighbours = list(group)
            for each in neighbours:
                each.with_neighbours = partial(do, neighbours)
    commit.attempt(run_callbacks)
    do(ours)  # Django has skipped these if a callback has raised.
    commit.finish()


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
    refuses="a call inside Django's atomic",
    otherwise="a committed transaction could lose its jobs",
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
