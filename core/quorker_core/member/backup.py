"""Defines the file format of a backup.

    magic 8 B | block: origin | block: chunk of the store ... | footer

Blocks are those of a snapshot file, so damage is found with its position. A file without its footer
is refused, so a backup that was cut off is never mistaken for a complete one.

A backup of a single member (`--stale`) has format 2. Before its footer it has an empty block, and
then the log tail: the entries that the member has in its log but has not applied. A member without
a majority cannot know which of these entries are committed, and some may have been acknowledged.
They are applied when the backup is read, so that neither the member nor the command that writes the
backup needs memory for a second store.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import astuple, dataclass
from itertools import takewhile
from typing import Any, Final
from zlib import crc32

import msgpack  # type: ignore[import-untyped]  # no stubs are published

from quorker_core.disk.snapshot_files import CHUNK, FOOTER, BlockEncoder, ReadAt, read_blocks
from quorker_core.errors import ConfigurationError, CorruptionError, InvalidInput, ProtocolError
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, level_in
from quorker_core.raft.messages import Entry
from quorker_core.wire.records import checked_bytes, checked_int, checked_text, list_of, pack, unpack

_codec: Any = msgpack

MAGIC: Final = b"QKBACK\x01\n"
MAGIC_WITH_LOG_TAIL: Final = b"QKBACK\x02\n"
PIECE_BYTES: Final = 256 << 10  # encoded in one turn of the event loop
CLUSTER_CHARS_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class Origin:
    """Holds the name of the cluster, and when the backup was made (ms since the epoch)."""

    cluster: str
    made_wt: int


class BackupEncoder:
    """Encodes a backup file. Write `header` first, then the result of each `chunk` call, and
    finally the result of `footer`.

    With `has_log_tail`, `end_of_store` and the chunks of the log tail come before the footer.
    """

    def __init__(self, origin: Origin, *, has_log_tail: bool = False) -> None:
        magic = MAGIC_WITH_LOG_TAIL if has_log_tail else MAGIC
        self._blocks = BlockEncoder(crc32(magic))
        self.header = magic + self._blocks.block(CHUNK, pack(astuple(origin)))

    def chunk(self, data: bytes) -> bytes:
        return self._blocks.block(CHUNK, data)

    def end_of_store(self) -> bytes:
        return self.chunk(b"")

    def footer(self) -> bytes:
        return self._blocks.block(FOOTER, b"")


def log_tail_chunks(entries: Iterable[Entry]) -> Iterator[bytes]:
    """Encode what these entries do to the job store, as rows of (index, level, batch)."""
    buffer = bytearray()
    for entry in entries:
        buffer += pack((entry.index, level_in(entry), batch_in(entry)))
        while len(buffer) >= PIECE_BYTES:
            yield bytes(buffer[:PIECE_BYTES])
            del buffer[:PIECE_BYTES]
    if buffer:
        yield bytes(buffer)


def read_backup(read: ReadAt, path: str) -> tuple[Origin, JobStore]:
    """Return the origin and the state of a backup. Raises `CorruptionError` if it is damaged.

    The bytes are read once and in order, so `read` may ignore the offset.
    """
    magic = read(len(MAGIC), 0)
    _check_magic(magic, path)
    blocks = read_blocks(read, path, len(magic), crc32(magic))
    chunks = (payload for kind, _, payload in blocks if kind == CHUNK)
    try:
        cluster, made_wt = list_of(unpack(next(chunks, b"")), 2)
        origin = Origin(checked_text(cluster, CLUSTER_CHARS_MAX), checked_int(made_wt))
    except ProtocolError as error:
        raise CorruptionError(path, len(magic), f"its origin cannot be read: {error}") from error
    store = JobStore.restore(takewhile(bool, chunks))
    apply_log_tail(store, chunks, path)
    return origin, store


def apply_log_tail(store: JobStore, chunks: Iterable[bytes], path: str) -> None:
    """Apply the entries that `log_tail_chunks` has encoded. `path` names their source in errors."""
    for index, level, batch in _log_tail_rows(chunks, path):
        if level > NEWEST:
            raise ConfigurationError(
                f"{path} needs level {level}, and this version of quorker supports level {NEWEST}: "
                "restore it with a newer version"
            )
        if level:
            store.raise_level(index, level)
        elif batch:
            store.apply(index, batch)


def _check_magic(magic: bytes, path: str) -> None:
    if not magic:
        raise InvalidInput(f"{path} is empty, so it is not a backup: the command that wrote it has failed")
    if magic.startswith(b"\x1f\x8b"):
        raise InvalidInput(f"{path} is not a backup but a gzip file: decompress it first")
    if len(magic) < len(MAGIC) or magic[:6] != MAGIC[:6]:
        raise InvalidInput(f"{path} is not a backup: give a file that `quorker backup` wrote")
    if magic not in (MAGIC, MAGIC_WITH_LOG_TAIL):
        raise ConfigurationError(f"{path} has another format: restore it with a newer version of quorker")


def _log_tail_rows(chunks: Iterable[bytes], path: str) -> Iterator[tuple[int, int, bytes]]:
    unpacker, size = _codec.Unpacker(), 0
    try:
        for chunk in chunks:
            unpacker.feed(chunk)
            size += len(chunk)
            for row in unpacker:
                index, level, batch = list_of(row, 3)
                yield checked_int(index), checked_int(level), checked_bytes(batch)
    except (ProtocolError, ValueError, _codec.UnpackException) as error:
        raise CorruptionError(f"the log tail of {path}", unpacker.tell(), str(error)) from error
    if unpacker.tell() != size:
        raise CorruptionError(f"the log tail of {path}", size, "its last entry is cut off")
