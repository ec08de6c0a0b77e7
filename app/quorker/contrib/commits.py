"""Waits for the commits of several database transactions."""

from __future__ import annotations

from collections.abc import Callable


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
