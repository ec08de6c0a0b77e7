"""Finds Django's open database transactions, and calls a function when they have committed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from quorker.contrib.commits import AfterCommits
from quorker_transport.assumptions import assumption


def after_open_transactions(enqueue: Callable[[], object]) -> None:
    """Call `enqueue` when all open transactions have committed, or at once if there is none."""
    aliases = databases_in_transaction() or [DEFAULT_DB_ALIAS]
    committed = AfterCommits(len(aliases), enqueue)
    for alias in aliases:
        transaction.on_commit(committed.count_one, using=alias)


def databases_in_transaction() -> list[str]:
    """Return the aliases of the databases that are inside `atomic` in this thread.

    Django's `TestCase` wraps each test in a transaction of every database. These transactions do
    not count, or a test would have to run the commit callbacks of databases that it never uses.
    """
    _test_transactions_are_marked()
    opened: Sequence[Any] = connections.all(initialized_only=True)
    return [
        connection.alias
        for connection in opened
        if any(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    ]


@assumption(
    "Django's mark on the transactions of a TestCase",
    otherwise="a test must run the commit callbacks of all databases to enqueue a job on commit",
)
def _test_transactions_are_marked() -> bool:
    return hasattr(transaction.atomic(), "_from_testcase")
