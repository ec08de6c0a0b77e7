"""Records what a storage has acknowledged, in dictionaries that share no code with
`quorker_core.disk`."""

from dataclasses import dataclass, field, replace

from quorker_core.disk.storage import LogStorage
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry, HardState, SnapshotMeta

NO_SNAPSHOT = SnapshotMeta()


@dataclass(frozen=True, slots=True)
class StoredData:
    """Holds the data that a storage must still have after a restart."""

    term: int
    voted_for: int
    snapshot: SnapshotMeta
    state: bytes
    entries: tuple[Entry, ...]


@dataclass(slots=True)
class StorageLedger:
    """Holds the hard state and the log entries that a storage has acknowledged. `snapshots` has the
    snapshots from which the log can be replayed."""

    hard_state: HardState = field(default_factory=HardState)
    entries: dict[int, Entry] = field(default_factory=dict[int, Entry])
    last_index: int = 0
    snapshots: dict[SnapshotMeta, bytes] = field(default_factory=lambda: {NO_SNAPSHOT: b""})
    received: dict[SnapshotMeta, bytes] = field(default_factory=dict[SnapshotMeta, bytes])

    def copy(self) -> StorageLedger:
        return replace(
            self, entries=dict(self.entries), snapshots=dict(self.snapshots), received=dict(self.received)
        )

    @property
    def newest(self) -> SnapshotMeta:
        return max(self.snapshots, key=lambda meta: meta.index)

    @property
    def last_two(self) -> list[SnapshotMeta]:
        """Return the snapshots that a storage must keep, with the log that follows them."""
        return sorted(self.snapshots.keys() - {NO_SNAPSHOT}, key=lambda meta: meta.index)[-2:]

    def write(self, persist: Persist) -> None:
        if persist.truncate_from is not None:
            self._cut(persist.truncate_from)
        if persist.snapshot is not None and persist.snapshot.index > self.newest.index:
            self._install(persist.snapshot)
        for entry in persist.entries:
            self._cut(entry.index)
            self.entries[entry.index] = entry
            self.last_index = entry.index
        self.hard_state = persist.hard_state or self.hard_state

    def save(self, meta: SnapshotMeta, state: bytes) -> None:
        if meta.index > self.newest.index:
            self.snapshots[meta] = state

    def held(self, snapshot: SnapshotMeta | None = None) -> StoredData | None:
        """Return the data that the disk must hold: `snapshot`, by default the newest, and the log
        after it. Return None if the log cannot be replayed from that snapshot."""
        base = self.newest if snapshot is None else snapshot
        if base not in self.snapshots:
            return None
        entries = tuple(self.entries[index] for index in range(base.index + 1, self.last_index + 1))
        return StoredData(
            self.hard_state.term, self.hard_state.voted_for, base, self.snapshots[base], entries
        )

    def _cut(self, index: int) -> None:
        for gone in range(index, self.last_index + 1):
            self.entries.pop(gone, None)
        self.last_index = min(self.last_index, index - 1)

    def _install(self, meta: SnapshotMeta) -> None:
        state = self.received[meta]
        continues = meta.index in self.entries and self.entries[meta.index].term == meta.term
        if not continues:
            self.entries.clear()
            self.snapshots.clear()
            self.last_index = meta.index
        self.snapshots[meta] = state


def held_by(storage: LogStorage) -> StoredData:
    """Return what a storage found when it opened."""
    durable = storage.durable
    meta = durable.snapshot
    state = b"" if meta == NO_SNAPSHOT else b"".join(storage.open_snapshot(meta))
    hard_state = durable.hard_state
    return StoredData(hard_state.term, hard_state.voted_for, meta, state, durable.entries)
