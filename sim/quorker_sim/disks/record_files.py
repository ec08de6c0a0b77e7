"""Turns a disk of records into files, so that the real recovery decides what its member has lost.

The files exist only from a fault until the next start, which keeps all other writes cheap. Their
entries and their snapshot have no contents, because only the hard state is read back.
"""

from dataclasses import replace
from typing import Final

from quorker_core.disk import wal
from quorker_core.disk.identity import Identity
from quorker_core.disk.snapshot_files import snapshot_path
from quorker_core.disk.storage import SEGMENT_BYTES_MIN, LogStorage, StorageSettings
from quorker_core.disk.storage_open import Trust
from quorker_core.raft.config import DurableState
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry, HardState
from quorker_sim.world.crash_states import ForgetfulFileSystem, Image

OWNER: Final = Identity(b"a simulated one.", 1, b"disk of records.")
SETTINGS: Final = StorageSettings(SEGMENT_BYTES_MIN, reserve_bytes=0)
ENTRIES_PER_SEGMENT: Final = 16  # so many empty entries surely fit into the smallest segment


class RecordFiles:
    """Writes a data directory with one sealed segment, whose last batch has the entries."""

    def __init__(self, records: DurableState) -> None:
        self._snapshot = records.snapshot if records.snapshot.index else None
        entries = tuple(Entry(entry.term, entry.index) for entry in records.entries)
        size = SEGMENT_BYTES_MIN * (2 + len(entries) // ENTRIES_PER_SEGMENT)
        fs = ForgetfulFileSystem()
        storage = LogStorage(fs, OWNER, replace(SETTINGS, segment_bytes=size))
        if self._snapshot is not None:
            storage.receive_snapshot(self._snapshot).finish()
        self._last_batch_at: int = wal.SEGMENT_HEADER_BYTES
        for part in ((), entries):  # A batch that lost the term too would be easier to notice.
            start = storage.log_bytes
            storage.write([Persist(0, records.hard_state, entries=part, snapshot=self._snapshot)])
            if storage.log_bytes > start:
                self._last_batch_at = start
        storage.close()
        self.intact: Image = fs.image()

    def with_damaged_log(self) -> Image:
        """Return the files with damage in the last batch, where it resembles a torn write."""
        (segment,) = (path for path in self.intact if path.endswith(".wal"))
        return self._with_flipped_bit(segment, self._last_batch_at + wal.RECORD_HEADER_BYTES)

    def with_damaged_snapshot(self) -> Image:
        """Return the files with damage in the snapshot, or in the log if there is no snapshot."""
        if self._snapshot is None:
            return self.with_damaged_log()
        return self._with_flipped_bit(snapshot_path(self._snapshot), -1)

    def _with_flipped_bit(self, path: str, offset: int) -> Image:
        data = bytearray(self.intact[path] or b"")
        data[offset] ^= 1
        return {**self.intact, path: bytes(data)}


def recover_hard_state(files: Image, trust: Trust) -> HardState:
    """Return the hard state with which a real member would start on these files."""
    return LogStorage(ForgetfulFileSystem(files), OWNER, SETTINGS, create=False, trust=trust).hard_state
