"""Checks that a restarted member decides exactly as a running one.

A snapshot has only the records. Loading it recounts everything that is derived from them, such as
indexes and the counts of tenants. So the loaded store must have the same derived state as the
running one, give the same outcome for each later entry, and arrive at the same digest.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import Final

from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.store_invariants import require_invariants

CONTINUES: Final = "a loaded store continues identically"
_PARTS: Final = ("replies", "notices", "finished", "evicted", "deferred", "records", "faults")


def first_difference(actual: Iterable[object], expected: Iterable[object]) -> str:
    """Describe the first items that differ, or return "" if there are none."""
    pairs = (pair for pair in zip_longest(actual, expected) if pair[0] != pair[1])
    return next((f"{one!r:.400} instead of {other!r:.400}" for one, other in pairs), "")


class Reloaded:
    """Holds a store that was loaded from `chunks`, the snapshot of `running`."""

    def __init__(self, running: JobStore, chunks: Sequence[bytes], *, keeps_history: bool) -> None:
        self.store = JobStore.restore(chunks)
        self._name = f"a store that was loaded at {running.applied_index}"
        require_invariants("the store", running, self.store)
        if not keeps_history:
            self.store.history.assume_empty()

    def follow(self, index: int, data: bytes, expected: ApplyResult) -> None:
        """Apply an entry, whose outcome in the running store was `expected`."""
        outcome = self.store.apply(index, data)
        for part in _PARTS:
            if difference := first_difference(getattr(outcome, part), getattr(expected, part)):
                raise Violation(CONTINUES, f"at {index}, {self._name} has the {part} {difference}")

    def compare(self, running: JobStore) -> None:
        if self.store.digest() != running.digest():
            difference = first_difference(self.store.snapshot().rows(), running.snapshot().rows())
            raise Violation(CONTINUES, f"at {running.applied_index}, {self._name} has the row {difference}")
