"""Decides when a replica saves a snapshot, and how much of its log it keeps in memory (decision
14)."""

from collections import deque
from typing import Final, Protocol

from quorker_core.disk.snapshot_files import KEPT
from quorker_core.jobs.store import JobStore
from quorker_core.member.config import ReplicaConfig
from quorker_core.member.disk_trouble import RECLAIM_BYTES_MIN
from quorker_core.raft.core import Raft
from quorker_core.raft.log import ENTRY_OVERHEAD_BYTES
from quorker_core.raft.roles import Leader

SNAPSHOTS_HELD_BACK: Final = 5  # a slow follower delays trimming the log by at most this many snapshots
FULL_DISK_SHARE: Final = 8  # a nearly full disk needs snapshots this many times as often
# Take a snapshot after this many jobs have moved to disk: small jobs take little space in the log,
# but a long time to replay.
MOVED_JOBS_MAX: Final = 20_000
CHANGES_MAX: Final = 300_000
"""A snapshot is due after this many changes of the store, which take about 5 s to replay."""
ENTRY_CHANGES: Final = 8  # Replaying one log entry takes as long as this many changes of jobs.
# The log in memory is trimmed only at marks, which are log indexes noted at regular distances. Each
# `keep_bytes` of log gets this many marks.
MARKS_KEPT: Final = 4
# For a follower that lags or is down, the log in memory is kept for at most this many marks (the
# indexes at which it may be trimmed).
MARKS_HELD_BACK: Final = 16 * MARKS_KEPT


class ReplicaState(Protocol):
    """Describes the parts of a replica that are needed to plan snapshots."""

    config: ReplicaConfig
    raft: Raft
    store: JobStore
    has_space: bool


class SnapshotPlan:
    """Decides when a snapshot is due. `index` is the log index of the last snapshot that was
    started. For `log_bytes_min`, see `Replica.space_snapshots`."""

    def __init__(self, replica: ReplicaState) -> None:
        self.index = replica.raft.snapshot.index
        self.log_bytes_min = 0
        self._replica = replica
        self._raft = replica.raft
        self._bytes = 0  # bytes of log since `index`
        self._bytes_before = 0  # bytes of log between the last two snapshots
        self._saved: deque[int] = deque(maxlen=SNAPSHOTS_HELD_BACK)
        # The latest marks (log indexes at which the log in memory may be trimmed), oldest first.
        self._marks: deque[int] = deque(maxlen=MARKS_HELD_BACK + 1)
        self._unmarked_bytes = 0
        self._retry_at_ms = 0
        # The number of the newest history record at the last snapshot.
        self._last_record = replica.store.history.last
        self._last_order = replica.store.order  # the store's count of changes at the last snapshot
        # The size of the store at each of the last snapshots.
        self._store_bytes = deque([replica.store.state_bytes], maxlen=KEPT)

    def on_applied(self, entries: int, size: int) -> None:
        """Count newly applied entries with `size` bytes of batches, and trim the log in memory."""
        self._bytes += size
        self._unmarked_bytes += size + entries * ENTRY_OVERHEAD_BYTES
        if self._unmarked_bytes * MARKS_KEPT >= self._replica.config.keep_bytes:
            self._unmarked_bytes = 0
            self._marks.append(self._raft.applied_index)
            self._raft.trim(self._first_kept())

    def _first_kept(self) -> int:
        """Return the first entry to keep in memory between two snapshots. A follower whose next
        entry is gone gets the last snapshot."""
        raft = self._raft
        kept = self._after_mark(MARKS_KEPT)
        for needed in self._needed(of_all=True):
            after_snapshot = needed if needed >= raft.first_index else self.index + 1
            if after_snapshot >= raft.first_index:
                kept = min(kept, max(after_snapshot, self._after_mark(MARKS_HELD_BACK)))
        return kept

    def _after_mark(self, back: int) -> int:
        return self._marks[-back - 1] + 1 if len(self._marks) > back else 0

    def _needed(self, *, of_all: bool) -> list[int]:
        """Return the first entry that each follower lacks, or will lack after its current
        snapshot."""
        raft = self._raft
        if not isinstance(raft.acting_as, Leader):
            return []
        return [
            max(known.match_index, known.pending_snapshot) + 1
            for peer, known in raft.progress.items()
            if peer != raft.node_id and (of_all or known.recent_active or known.pending_snapshot)
        ]

    def is_due(self) -> bool:
        raft = self._raft
        config = self._replica.config
        size = self._bytes
        entries = raft.applied_index - self.index
        if raft.wants_snapshot and raft.now >= self._retry_at_ms:
            self.index = raft.snapshot.index  # updated even if the last snapshot failed
            return True
        # Replaying a log entry takes about as long as replaying a job's move to the history, so a
        # job that had an entry to itself counts twice.
        moved = self._replica.store.history.last - self._last_record
        if moved and moved + min(entries, moved) >= MOVED_JOBS_MAX and moved >= len(self._replica.store.jobs):
            return True
        if self._replica.store.order - self._last_order + ENTRY_CHANGES * entries >= CHANGES_MAX:
            return True
        if not self._replica.has_space and self._has_shrunk():
            return True
        # On a nearly full disk, also count the log between the last two snapshots, because the next
        # snapshot frees it.
        if not self._replica.has_space:
            size = (size + self._bytes_before) * FULL_DISK_SHARE
            entries = entries * FULL_DISK_SHARE
        elif size + entries * ENTRY_OVERHEAD_BYTES < self.log_bytes_min:
            return False
        return size >= config.snapshot_after_bytes or entries >= config.snapshot_after_entries

    def _has_shrunk(self) -> bool:
        """Return whether a snapshot on disk is much larger than a new one would be."""
        largest = max(self._store_bytes)
        return largest - self._replica.store.state_bytes >= max(RECLAIM_BYTES_MIN, largest // FULL_DISK_SHARE)

    def on_begun(self, index: int) -> None:
        self._last_record = self._replica.store.history.last
        self._last_order = self._replica.store.order
        self._store_bytes.append(self._replica.store.state_bytes)
        self.index = index
        self._bytes_before = self._bytes
        self._bytes = 0

    def on_loaded(self, index: int) -> None:
        self._last_record = self._replica.store.history.last
        self._last_order = self._replica.store.order
        self.index = index
        self._bytes = 0
        self._store_bytes.append(self._replica.store.state_bytes)

    def on_failed(self) -> None:
        self.log_bytes_min = 0
        self._retry_at_ms = self._raft.now + self._replica.config.full_disk_retry_ms

    def on_saved(self, index: int) -> int:
        """Record a saved snapshot, and return the index of the first log entry to keep.

        Recent entries are kept, as are the entries that active followers lack. Otherwise, under
        load, a follower would need the next snapshot right after receiving this one.
        """
        raft = self._raft
        self._saved.append(index)
        keep_entries = self._replica.config.keep_entries if self._replica.has_space else 0
        tail = raft.log.newest_within(index, keep_entries, self._replica.config.keep_bytes)
        keep_from = min([tail, *self._needed(of_all=False)])
        return min(index + 1, max(raft.first_index, keep_from, self._saved[0] + 1 - keep_entries))
