"""Checks that a store whose jobs have all gone holds nothing.

An operator deletes every job and undoes every setting in a copy of the store, and then every time
to live passes. Whatever is left in a table has leaked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.records.lifecycle import FINAL
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.store_invariants import require_invariants

DRAINED: Final = "a drained store holds nothing"
ENTRIES_MAX: Final = 5_000
LATE_MS: Final = 3_600_000  # Maintenance that comes late needs few entries.


def check_drains(running: JobStore) -> None:
    """Drain a copy of the store, and raise `Violation` if it still holds something."""
    store = JobStore.restore(running.snapshot().chunks())
    store.history.assume_empty()
    _apply(store, 0, [c.encode(command) for command in _cleanup(store)])
    for _ in range(ENTRIES_MAX):
        deadlines = zip(store.next_due(), (store.lt, store.wt), strict=True)
        waits = [max(0, at - now) for at, now in deadlines if at is not None]
        if not waits:
            break
        after_ms = min(waits) + LATE_MS
        _apply(store, after_ms, store.due(store.lt + after_ms, store.wt + after_ms))
    else:
        raise Violation(DRAINED, f"maintenance is still due after {ENTRIES_MAX} entries")
    _apply(store, 0, [c.encode(c.Maintain(0))])  # It drops the unused queues.
    require_invariants("the drained store", store)
    for table in store.all_tables:
        rows = [*table.freeze()()]
        if (rows or table.size()) and table is not store.collections and table is not store.history:
            raise Violation(
                DRAINED, f"{type(table).__name__} counts {table.size()} bytes, and has {rows[:3]}"
            )


def _cleanup(store: JobStore) -> Iterator[c.Command]:
    """Yield the commands that remove what never expires. Collections belong to their users."""
    yield from map(c.RemoveRecurring, store.recurring)
    yield from (c.SetRule(kind, name, reset=True) for kind, name in store.run_rules)
    yield from (c.SetServerPaused(name, paused=False) for name in store.paused_workers)
    yield from map(c.AckFetched, store.leases.fetched)
    for job in store.jobs.values():
        if job.state not in FINAL:
            yield c.DeleteJob(job.id)
        elif not job.expires_lt:
            yield c.ExpireJob(job.id, 0)
    for name, queue in store.queues.items():
        yield c.SetQueuePaused(name, paused=False)
        yield from [c.FetchNext((name,))] * queue.length  # The storage API can queue any id.


def _apply(store: JobStore, after_ms: int, commands: Sequence[c.Wire]) -> None:
    group = encode_group(0, 0, [(0, wire) for wire in commands])
    entry = encode_entry(store.lt + after_ms, store.wt + after_ms, [group])
    if faults := store.apply(store.applied_index + 1, entry).faults:
        raise Violation("entries make sense", f"while the store is drained: {faults}")
