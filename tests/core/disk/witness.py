"""Wraps a storage and records each write that it was given."""

from collections.abc import Sequence

from quorker_core.disk.storage import LogStorage
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry, HardState, SnapshotMeta
from quorker_sim.disks.storage_ledger import StorageLedger, StoredData


class Witness:
    """Drives a storage. `acknowledged` is what the storage must hold, and `told` also has the write
    in progress."""

    def __init__(self, storage: LogStorage) -> None:
        self.storage = storage
        self.acknowledged = StorageLedger()
        self.told = StorageLedger()
        self.sealed = StorageLedger()  # acknowledged at the last seal

    def write(self, *batch: Persist) -> None:
        self.told = self.acknowledged.copy()
        for persist in batch:
            self.told.write(persist)
        self.storage.write(batch)
        self.acknowledged = self.told

    def append(self, term: int, *data: bytes) -> None:
        first = self.acknowledged.last_index + 1
        entries = tuple(Entry(term, first + number, item) for number, item in enumerate(data))
        self.write(Persist(0, entries=entries))

    def save(self, meta: SnapshotMeta, chunks: Sequence[bytes]) -> None:
        self.told = self.acknowledged.copy()
        self.told.save(meta, b"".join(chunks))
        self.storage.save_snapshot(meta, chunks)
        self.acknowledged = self.told

    def receive(self, meta: SnapshotMeta, chunks: Sequence[bytes]) -> None:
        writer = self.storage.receive_snapshot(meta)
        for chunk in chunks:
            writer.add(chunk)
        self.acknowledged.received[meta] = b"".join(chunks)
        writer.finish()

    def bootstrap(self, meta: SnapshotMeta) -> None:
        self.told = self.acknowledged.copy()
        self.told.received[meta] = b""
        self.told.write(Persist(0, HardState(meta.term, 0, meta.index), snapshot=meta))
        self.storage.bootstrap(meta)
        self.acknowledged = self.told
        self.sealed = self.acknowledged.copy()

    def seal(self) -> None:
        self.storage.seal()
        self.sealed = self.acknowledged.copy()

    def explains(self, found: StoredData) -> bool:
        """Return whether a restart may find this state."""
        return found in (self.acknowledged.held(), self.told.held())
