"""Moves some jobs of a copy of the store to a history, and checks that no query notices."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from quorker_core.history.archive import Archive, Copy
from quorker_core.jobs.history.moving import can_move_now, record_evicted
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import FINISHED
from quorker_core.jobs.store import JobStore
from quorker_sim.cluster.cases.knobs import SizeKnobs
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.oracles.general.copies import MovingStore, copy_miscounts
from quorker_sim.oracles.history_answers import check_answers, check_inexact_counts
from quorker_sim.world.randomness import Stream
from quorker_transport.history.sqlite import SqliteDatabase

WHO: Final = "a copy of the store"


class _DatabaseInMemory(SqliteDatabase):
    def __init__(self) -> None:
        super().__init__(Path(":memory:"))
        self._connection = sqlite3.connect(":memory:")
        self._set_up(self._connection)


def check_with_history(running: JobStore, snapshot: bytes, draw: Stream, note: Callable[[str], None]) -> None:
    """Compare `running` with a store that loads its `snapshot`, and then moves some jobs."""
    if not running.at_level.has_history:
        return
    store = MovingStore.restore([snapshot])
    assert isinstance(store, MovingStore)
    copy_miscounts(running, store)
    _spare_some(store)
    earlier = store.history.last
    records = _move_some(store, draw)
    if not records:
        return
    note("queries compared with jobs in the history")
    with closing(_DatabaseInMemory()) as database:
        archive = Archive(database)
        archive.store(Copy(records, ((1, store.history.last + 1),)))
        check_answers(WHO, running, store, archive, draw)
        archive.uncover([draw.between(earlier + 1, store.history.last)])
        check_inexact_counts(WHO, running, store, archive)


def _spare_some(store: JobStore) -> None:
    """Keep every other job as an object, as a busy store does. Loading has packed them all."""
    for job in [*store.jobs.values()][::2]:
        store.jobs.change(job, job)
    with resized(SizeKnobs(unpacked_jobs=1)):
        store.jobs.pack_slice(store.lt, lambda _: True)


def _move_some(store: MovingStore, draw: Stream) -> Sequence[Record]:
    """Move the oldest succeeded and deleted jobs, the failed jobs, or both. Which of them leave the
    memory first depends on the settings. Then perhaps evict more jobs, as a full store does."""
    most = draw.choice((0, draw.between(1, 8), len(store.jobs), len(store.jobs)))
    store.move(most, moves_failures=not most or bool(draw.below(2)))
    if store.history.max_bytes and draw.below(2):
        for job in [store.jobs[job_id] for *_, job_id in store.index.expiring()]:
            if _is_evictable_holder(store, job):
                record_evicted(store, [job])
                store.evict(job)
    return store.outcome.records


def _is_evictable_holder(store: JobStore, job: Job) -> bool:
    """Return whether a job can be evicted to the history while it keeps its unique key."""
    key = store.unique_keys.held_by(job)
    if key is None or not store.unique_keys[key].expires_lt or job.state not in FINISHED:
        return False
    is_awaited = job.id in store.continuations.children or job.id in store.unresolved
    is_needed = is_awaited or job.id in store.steps or store.queues.entries_of(job)
    return not is_needed and job.expires_lt > store.lt and can_move_now(store, job)
