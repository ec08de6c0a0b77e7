"""Reads and writes the state slots, two files (STATE.0 and STATE.1) against which recovery checks
the log. They are overwritten in turn.

A slot names a position up to which the log was durable, so recovery notices if the log has lost its
end. A slot also has a copy of the term, vote and incarnation. The mark that the member may have
lost data is stored in both slots, and not in the log. One slot and the log are enough to start
(docs/decisions/0004).
"""

import struct
import zlib
from dataclasses import dataclass
from typing import Final

from quorker_core.disk.filesystem import SECTOR_BYTES, DiskFull, GuardedFileSystem, OpenFile
from quorker_core.errors import CorruptionError
from quorker_core.raft.messages import DataLoss, HardState

SLOT_BYTES: Final = SECTOR_BYTES  # a sector is written atomically, so a slot is never half old and half new
SLOT_NAMES: Final = ("STATE.0", "STATE.1")

_FORMAT: Final = 1
_MAGIC: Final = b"QKSTATE\n"
_BODY: Final = struct.Struct("<8sHHI16sQQQQQQQQQ")
_VERSION: Final = struct.Struct("<16s")
_APPLIED: Final = struct.Struct("<Q16s")
_PADDING: Final = bytes(SLOT_BYTES - _BODY.size - _VERSION.size - _APPLIED.size - 4)
_CRC: Final = struct.Struct("<I")


@dataclass(frozen=True, slots=True)
class Slot:
    """Holds the contents of a state slot. The `sealed_*` fields locate the last batch that was
    durable when the slot was written.

    `state_machine` is the format level that the directory's log and snapshots need, or 0 for none.
    `version` is the first version of quorker that supports that level. 0.1.0 neither writes nor
    reads `version`. `applied` is the index and the chain digest of an entry that the member has
    applied. Versions before 0.4.0 ignore it, and write zeros.
    """

    seq: int
    incarnation: int
    hard_state: HardState
    sealed_batch: int
    sealed_index: int
    sealed_segment: int
    sealed_end: int
    state_machine: int = 0
    version: str = ""
    applied: tuple[int, bytes] = (0, b"")


def encode_slot(slot: Slot, dir_uuid: bytes) -> bytes:
    state = slot.hard_state
    body = _BODY.pack(
        _MAGIC,
        _FORMAT,
        state.forgotten,
        slot.state_machine,
        dir_uuid,
        slot.seq,
        slot.incarnation,
        state.term,
        state.voted_for,
        state.commit_index,
        slot.sealed_batch,
        slot.sealed_index,
        slot.sealed_segment,
        slot.sealed_end,
    )
    body += _VERSION.pack(slot.version.encode()) + _APPLIED.pack(*slot.applied) + _PADDING
    return body + _CRC.pack(zlib.crc32(body))


def decode_slot(data: bytes, dir_uuid: bytes | None) -> Slot | None:
    """Decode a slot. Return None if it is invalid, or if `dir_uuid` is given and differs."""
    if len(data) != SLOT_BYTES or _CRC.pack(zlib.crc32(data[:-4])) != data[-4:]:
        return None
    magic, written_format, forgotten, state_machine, owner, *numbers = _BODY.unpack_from(data)
    if forgotten not in tuple(DataLoss):
        return None
    if magic != _MAGIC or written_format != _FORMAT or owner != (dir_uuid or owner):
        return None
    seq, incarnation, term, voted_for, commit_index, batch, index, segment, end = numbers
    hard_state = HardState(term, voted_for, commit_index, DataLoss(forgotten))
    (version,) = _VERSION.unpack_from(data, _BODY.size)
    known_as = version.rstrip(b"\0").decode(errors="replace")
    applied_index, chain = _APPLIED.unpack_from(data, _BODY.size + _VERSION.size)
    applied = applied_index, chain if applied_index else b""
    return Slot(seq, incarnation, hard_state, batch, index, segment, end, state_machine, known_as, applied)


def newest_slot(slots: tuple[Slot | None, Slot | None]) -> Slot:
    """Return the slot that was written last. Raises CorruptionError if neither can be read."""
    first, second = slots
    if first is None or second is None:
        found = first or second
        if found is None:
            raise CorruptionError(SLOT_NAMES[0], 0, f"neither it nor {SLOT_NAMES[1]} can be read")
        return found
    return first if first.seq > second.seq else second


class StateSlots:
    """Reads and writes the two slot files. `newest` is the slot that was written last, and the next
    write goes to the other file."""

    def __init__(self, fs: GuardedFileSystem, dir_uuid: bytes) -> None:
        self._fs = fs
        self._dir_uuid = dir_uuid
        first, second = (decode_slot(read_slot(fs, name), dir_uuid) for name in SLOT_NAMES)
        self.newest = newest_slot((first, second))
        self.damaged = tuple(name for name, slot in zip(SLOT_NAMES, (first, second), strict=True) if not slot)
        self._next = 1 if first is self.newest else 0
        self.files: tuple[OpenFile, ...] = ()

    def open(self) -> None:
        """Open both slot files for writing, after replacing a damaged file with one full of
        zeros."""
        for name in self.damaged:
            replace_file(self._fs, name, bytes(SLOT_BYTES))
        if self.damaged:
            self._fs.fsync_dir("")
        self.files = tuple(OpenFile(name, self._fs.open(name)) for name in SLOT_NAMES)

    def write(self, slot: Slot) -> None:
        assert slot.seq > self.newest.seq, "recovery takes the slot with the higher number"
        handle = self.files[self._next].handle
        try:
            self._fs.pwrite(handle, encode_slot(slot, self._dir_uuid), 0)
        except DiskFull as error:  # this should be impossible, because the file already has its full size
            self._fs.fail("overwriting a state slot", error)
        self._fs.fdatasync(handle)
        self._next = 1 - self._next
        self.newest = slot

    def close(self) -> None:
        for file in self.files:
            self._fs.close(file.handle)


def read_slot(fs: GuardedFileSystem, name: str) -> bytes:
    """Return the contents of a slot file, or empty bytes if the file is missing. One extra byte is
    read, so that callers can detect a file that is too long."""
    return read_file(fs, name, SLOT_BYTES + 1) if name in fs.listdir("") else b""


def read_file(fs: GuardedFileSystem, path: str, size_max: int | None = None) -> bytes:
    """Return the contents of a file, or only its first `size_max` bytes."""
    handle = fs.open(path)
    try:
        return fs.pread(handle, fs.size(handle) if size_max is None else size_max, 0)
    finally:
        fs.close(handle)


def replace_file(fs: GuardedFileSystem, path: str, data: bytes) -> None:
    """Write a new file. Its contents are durable afterwards, its name after an fsync_dir."""
    if path in fs.listdir(""):
        fs.unlink(path)
    handle = fs.create(path)
    try:
        fs.pwrite(handle, data, 0)
        fs.fdatasync(handle)
    finally:
        fs.close(handle)
