"""Decides when a member's disk counts as slow, and how a leader frees a full disk (decision 33)."""

from collections import deque
from itertools import islice
from typing import Final

from quorker_core.jobs.commands.catalogue import ExpireJob, Wire, encode
from quorker_core.jobs.records.lifecycle import DELETED
from quorker_core.jobs.store import JobStore
from quorker_core.member.store_health import sample_jobs

SLOW_WRITE_MS: Final = 250
WINDOW_MS: Final = 20_000
SLOW_DISK_MS: Final = 3_000  # a disk is slow if it spends this long in slow writes within the window
# A disk counts as fast if its slow writes take less than this share of `SLOW_DISK_MS`. The gap
# between "fast" and "slow" keeps members with similar disks from passing the leadership back and
# forth.
FAST_DISK_SHARE: Final = 0.25

# A leader with a full disk waits this long before it frees space, so that a member with free space
# can take over instead.
RECLAIM_AFTER_MS: Final = 3_000
RECLAIM_BYTES_MIN: Final = 4 << 20


class DiskSpeed:
    """Judges a disk by the time that its slow writes have recently taken together."""

    def __init__(self) -> None:
        # (end time, duration) of each slow write.
        self._writes = deque[tuple[int, int]](maxlen=WINDOW_MS // SLOW_WRITE_MS)

    def add(self, took_ms: int, now_ms: int) -> None:
        """Record a slow write that has just ended."""
        self._writes.append((now_ms, took_ms))

    def stalled_ms(self, now_ms: int) -> int:
        """Return the total duration of the slow writes that ended within the window."""
        return sum(took_ms for ended_ms, took_ms in self._writes if now_ms - ended_ms < WINDOW_MS)

    def is_slow(self, now_ms: int) -> bool:
        return self.stalled_ms(now_ms) >= SLOW_DISK_MS

    def is_fast(self, now_ms: int) -> bool:
        return self.stalled_ms(now_ms) < SLOW_DISK_MS * FAST_DISK_SHARE


class SpaceReclaimer:
    """Ends the retention of deleted jobs while the leader's disk is full.

    Otherwise deleting jobs would free nothing for a day. A deletion can then no longer be undone,
    so deleted jobs that take little space are left alone.
    """

    def __init__(self, now_ms: int = 0) -> None:
        self._check_at_ms = now_ms + RECLAIM_AFTER_MS
        self._cursor: int | None = None  # the position in the list of deleted jobs, during a pass over it

    def due(self, store: JobStore, now_ms: int) -> list[Wire]:
        """Return the next commands. They must directly follow the last entry that `store` has
        applied, because an entry in between could requeue one of the jobs."""
        if self._cursor is None and now_ms >= self._check_at_ms:
            self._check_at_ms = now_ms + RECLAIM_AFTER_MS
            if sum(job.size * count for job, count in sample_jobs(store, DELETED)) >= RECLAIM_BYTES_MIN:
                self._cursor = 0
        if self._cursor is None:
            return []
        rows = dict(islice(store.index.states[DELETED].after(self._cursor), store.limits.piece))
        self._cursor = max(rows, default=None)
        return [encode(ExpireJob(job_id, 0)) for job_id in rows.values() if _may_expire(store, job_id)]


def _may_expire(store: JobStore, job_id: str) -> bool:
    """Return whether the retention of a deleted job can be cut short. A job with waiting
    continuations is kept, because removing it would delete them."""
    return job_id not in store.continuations.children and store.jobs[job_id].expires_lt > store.lt
