"""Reads and writes snapshot files: a header, numbered blocks with chained checksums, and a footer.

    header 64 B | block header 16 B, chunk | ... | footer header 16 B, name of the snapshot

A block header is `length u32 | type u8 | zeros | sequence u32 | crc u32`. The checksum covers the
rest of the block and is seeded with the previous one. The footer must end the file.

A file is written under a temporary name, synced and renamed, and verified at each read. A snapshot
is used only once the log names it, and is removed when two newer snapshots are durable.
"""

import hashlib
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias
from zlib import crc32

from quorker_core.disk.filesystem import TEMPORARY, DiskFull, GuardedFileSystem
from quorker_core.errors import ConfigurationError, CorruptionError, InvalidInput, ProtocolError, StorageError
from quorker_core.raft.messages import ConfState, SnapshotMeta

_FIXED: Final = struct.Struct("<QQQ32sHHHHI")  # index, term, size, digest, four counts, auto_leave


@dataclass(frozen=True, slots=True)
class SnapshotRecord:
    """Describes a durable snapshot. `size` and `sha256` are computed over all its chunks.

    `installed` is true if the snapshot came from the leader and replaced the log.
    """

    meta: SnapshotMeta
    size: int
    sha256: bytes
    installed: bool = False


def encode_snapshot_record(record: SnapshotRecord) -> bytes:
    members = record.meta.conf_state
    groups = (members.voters, members.learners, members.voters_outgoing, members.learners_next)
    counts = [len(group) for group in groups]
    ids = [node_id for group in groups for node_id in group]
    fixed = _FIXED.pack(
        record.meta.index, record.meta.term, record.size, record.sha256, *counts, members.auto_leave
    )
    return fixed + struct.pack(f"<{len(ids)}Q", *ids)


def decode_snapshot_record(data: bytes, installed: bool = False) -> SnapshotRecord | None:
    """Decode a snapshot record. Return None if the bytes are malformed."""
    if len(data) < _FIXED.size:
        return None
    index, term, size, sha256, *counts, auto_leave = _FIXED.unpack_from(data)
    if len(data) != _FIXED.size + 8 * sum(counts) or auto_leave > 1:
        return None
    ids = struct.unpack_from(f"<{sum(counts)}Q", data, _FIXED.size)
    groups: list[tuple[int, ...]] = []
    for count in counts:
        groups.append(ids[:count])
        ids = ids[count:]
    members = ConfState(groups[0], groups[1], groups[2], groups[3], bool(auto_leave))
    return SnapshotRecord(SnapshotMeta(index, term, members), size, sha256, installed)


FORMAT: Final = 1
HEADER_BYTES: Final = 64
BLOCK_HEADER_BYTES: Final = 16
CHUNK_BYTES_MAX: Final = 4 << 20

_MAGIC: Final = b"QKSNAP\x01\n"
_HEADER: Final = struct.Struct("<8sHHIQQ16s")
_HEADER_PADDING: Final = bytes(HEADER_BYTES - _HEADER.size - 4)
_BLOCK: Final = struct.Struct("<IB3sI")
_CRC: Final = struct.Struct("<I")
CHUNK: Final = 1
FOOTER: Final = 2

ReadAt: TypeAlias = Callable[[int, int], bytes]
"""A function `read(size, offset)` that returns bytes of a file, and fewer than `size` at its
end."""


def snapshot_name(meta: SnapshotMeta) -> str:
    return f"{meta.index:020d}-{meta.term:020d}.snap"


class BlockEncoder:
    """Encodes numbered blocks with chained checksums. `seed` is the checksum of the bytes before
    the first block."""

    def __init__(self, seed: int) -> None:
        self._crc = seed
        self._sequence = 0

    def block(self, kind: int, payload: bytes) -> bytes:
        head = _BLOCK.pack(len(payload), kind, bytes(3), self._sequence)
        self._sequence += 1
        self._crc = crc32(payload, crc32(head, self._crc))
        return b"".join((head, _CRC.pack(self._crc), payload))


def read_blocks(read: ReadAt, path: str, offset: int, crc: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield (kind, offset, payload) of each verified block from `offset` on, the footer last.

    Raises CorruptionError for a damaged block, a missing footer, or bytes after it.
    """
    kind = CHUNK
    sequence = 0
    while kind != FOOTER:
        head = read(BLOCK_HEADER_BYTES, offset)
        if len(head) < BLOCK_HEADER_BYTES:
            raise CorruptionError(path, offset + len(head), "the file ends without its footer")
        length, kind, zeros, number = _BLOCK.unpack_from(head)
        payload = read(min(length, CHUNK_BYTES_MAX), offset + BLOCK_HEADER_BYTES)
        crc = crc32(payload, crc32(head[: _BLOCK.size], crc))
        intact = len(payload) == length and _CRC.pack(crc) == head[_BLOCK.size :]
        if not intact or number != sequence or any(zeros) or kind not in (CHUNK, FOOTER):
            raise CorruptionError(path, offset, f"block {sequence} is damaged")
        end = offset + BLOCK_HEADER_BYTES + length
        if kind == FOOTER and read(1, end):
            raise CorruptionError(path, end, "has data after its footer")
        yield kind, offset, payload
        offset = end
        sequence = sequence + 1


class SnapshotEncoder:
    """Encodes a snapshot file. Write `header` first, then the result of each `chunk` call, and
    finally the result of `footer`."""

    def __init__(self, meta: SnapshotMeta, cluster_id: bytes) -> None:
        self._meta = meta
        body = _HEADER.pack(_MAGIC, FORMAT, 0, 0, meta.index, meta.term, cluster_id) + _HEADER_PADDING
        self.header = body + _CRC.pack(crc32(body))
        self._blocks = BlockEncoder(crc32(body))
        self._size = 0
        self._sha256 = hashlib.sha256()

    def chunk(self, data: bytes) -> bytes:
        """Return the block for a chunk. Raises InvalidInput if `data` is too large."""
        if len(data) > CHUNK_BYTES_MAX:
            raise InvalidInput(f"a snapshot chunk of {len(data)} bytes: at most {CHUNK_BYTES_MAX}")
        self._size += len(data)
        self._sha256.update(data)
        return self._blocks.block(CHUNK, data)

    def record(self, installed: bool = False) -> SnapshotRecord:
        """Return the record of the snapshot, with size and digest of the chunks so far."""
        return SnapshotRecord(self._meta, self._size, self._sha256.digest(), installed)

    def footer(self) -> bytes:
        return self._blocks.block(FOOTER, encode_snapshot_record(self.record()))


def read_snapshot(read: ReadAt, path: str, cluster_id: bytes, expected: SnapshotRecord) -> Iterator[bytes]:
    """Yield the verified chunks of a file.

    Raises CorruptionError for a damaged block, and after the last chunk unless footer and digest
    match `expected`.
    """
    crc = _check_header(read(HEADER_BYTES, 0), path, cluster_id, expected.meta)
    digest = hashlib.sha256()
    size = 0
    for kind, offset, payload in read_blocks(read, path, HEADER_BYTES, crc):
        if kind == CHUNK:
            yield payload
            digest.update(payload)
            size += len(payload)
        elif decode_snapshot_record(payload, expected.installed) != expected or (size, digest.digest()) != (
            expected.size,
            expected.sha256,
        ):
            raise CorruptionError(path, offset, "is not the snapshot that the log names")


def _check_header(header: bytes, path: str, cluster_id: bytes, meta: SnapshotMeta) -> int:
    if len(header) < HEADER_BYTES or _CRC.pack(crc32(header[:-4])) != header[-4:]:
        raise CorruptionError(path, 0, "the checksum of the snapshot header does not match")
    magic, written_format, _, _, index, term, owner = _HEADER.unpack_from(header)
    if magic == _MAGIC and written_format != FORMAT:
        raise ConfigurationError(f"{path} has format {written_format}; this version reads format {FORMAT}")
    if magic != _MAGIC or owner != cluster_id or (index, term) != (meta.index, meta.term):
        raise CorruptionError(path, 0, "is not the snapshot that its name says")
    return crc32(header[:-4])


SNAPSHOT_DIRECTORY: Final = "snap"
# How many snapshots are kept: the newest, and the one before it in case the newest is damaged.
KEPT: Final = 2
SYNC_BYTES: Final = 1 << 20  # fsync after this many bytes, so the log's fsync never waits for a huge write
SUFFIX: Final = ".snap"


class SnapshotWriter:
    """Writes one snapshot, chunk by chunk. `add` may run in another thread, `finish` may not.

    After DiskFull or `abort`, the file is removed.
    """

    def __init__(
        self,
        fs: GuardedFileSystem,
        meta: SnapshotMeta,
        cluster_id: bytes,
        temporary: str,
        adopt: Callable[[SnapshotRecord, Callable[[], None]], bool],
        release_reserve: Callable[[], bool],
    ) -> None:
        self.meta = meta
        self._release_reserve = release_reserve  # frees reserved space; False if none is left
        self._fs = fs
        self._temporary = temporary
        self._adopt = adopt
        self._encoder = SnapshotEncoder(meta, cluster_id)
        self._handle: int | None = fs.create(temporary)
        self._offset = 0
        self._synced = 0
        self._write(self._encoder.header)

    def add(self, chunk: bytes) -> None:
        """Append a chunk of at most 4 MiB. Raises DiskFull."""
        self._write(self._encoder.chunk(chunk))
        if self._offset - self._synced >= SYNC_BYTES:
            self._fs.fdatasync(self._open_handle())
            self._synced = self._offset

    def finish(self, sha256: bytes | None = None) -> bool:
        """Make the snapshot durable and register it with the storage. Return False, and discard the
        file, if the storage already has a snapshot that is at least as new.

        Raises ProtocolError, and removes the file, if `sha256` is not the digest of all chunks.
        """
        record = self._encoder.record()
        if sha256 is not None and sha256 != record.sha256:
            self.abort()
            raise ProtocolError(f"snapshot {self.meta.index} arrived damaged: its digest does not match")
        try:
            return self._adopt(record, self._publish)
        finally:
            self.abort()

    def abort(self) -> None:
        """Remove the file, unless it is finished. After a failure, the next start removes it."""
        if self._handle is not None:
            handle, self._handle = self._handle, None
            self._fs.close(handle)
            if not self._fs.broken:
                self._fs.unlink(self._temporary)

    def _publish(self) -> None:
        """Write the footer, sync, rename, and sync the directory. In this order, a crash leaves a
        whole file or none."""
        self._write(self._encoder.footer())
        handle = self._open_handle()
        self._fs.fdatasync(handle)
        self._handle = None
        self._fs.close(handle)
        self._fs.rename(self._temporary, snapshot_path(self.meta))
        self._fs.fsync_dir(SNAPSHOT_DIRECTORY)

    def _write(self, data: bytes) -> None:
        try:
            self._fs.pwrite(self._open_handle(), data, self._offset)
        except DiskFull:
            if self._release_reserve():
                self._write(data)
                return
            self.abort()
            raise
        self._offset += len(data)

    def _open_handle(self) -> int:
        if self._handle is None:
            raise StorageError(f"snapshot {self.meta.index} was already finished or aborted")
        return self._handle


class SnapshotStore:
    """Creates, reads and removes the snapshot files of one data directory."""

    def __init__(
        self, fs: GuardedFileSystem, cluster_id: bytes, release_reserve: Callable[[], bool] = lambda: False
    ) -> None:
        self._fs = fs
        self._cluster_id = cluster_id
        self._release_reserve = release_reserve
        self._temporary_files = 0

    def writer(
        self, meta: SnapshotMeta, adopt: Callable[[SnapshotRecord, Callable[[], None]], bool]
    ) -> SnapshotWriter:
        self._temporary_files += 1
        temporary = f"{SNAPSHOT_DIRECTORY}/{meta.index}-{self._temporary_files}{TEMPORARY}"
        return SnapshotWriter(self._fs, meta, self._cluster_id, temporary, adopt, self._release_reserve)

    def chunks(self, record: SnapshotRecord) -> Iterator[bytes]:
        """Yield the verified chunks of a file. Raises CorruptionError, also if it is missing."""
        path = snapshot_path(record.meta)
        if path.rpartition("/")[2] not in self._fs.listdir(SNAPSHOT_DIRECTORY):
            raise CorruptionError(path, 0, "the file is missing")
        handle = self._fs.open(path)
        try:
            yield from read_snapshot(
                lambda size, offset: self._fs.pread(handle, size, offset), path, self._cluster_id, record
            )
        finally:
            self._fs.close(handle)

    def remove(self, meta: SnapshotMeta) -> None:
        """Remove a published snapshot that the log does not name."""
        self._fs.unlink(snapshot_path(meta))
        self._fs.fsync_dir(SNAPSHOT_DIRECTORY)

    def damage(self, record: SnapshotRecord) -> CorruptionError | None:
        """Verify a whole snapshot. Return the error that describes its damage, or None if it is
        intact."""
        try:
            for _ in self.chunks(record):
                pass
        except CorruptionError as error:
            return error
        return None

    def drop_older(self, kept: Sequence[SnapshotRecord]) -> None:
        """Remove the snapshot files that are older than every snapshot in `kept`. Nothing is
        removed if `kept` has fewer than `KEPT` snapshots."""
        if len(kept) < KEPT:
            return
        oldest = min(snapshot_name(record.meta) for record in kept)
        for name in self._fs.listdir(SNAPSHOT_DIRECTORY):
            if name.endswith(SUFFIX) and name < oldest:
                self._fs.unlink(f"{SNAPSHOT_DIRECTORY}/{name}")


def snapshot_path(meta: SnapshotMeta) -> str:
    return f"{SNAPSHOT_DIRECTORY}/{snapshot_name(meta)}"
