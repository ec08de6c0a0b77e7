"""Encodes the whole store as canonical bytes: rows of msgpack in chunks, between a header and a
checksum.

The same applied entries give the same bytes on every member, whatever snapshots and restores
happened in between. So tables are written in their own order, which is part of the state, without
what a restore can rebuild.
"""

from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import chain, islice
from typing import Final, NamedTuple

from quorker_core import packing
from quorker_core.errors import CorruptionError, NotUnderstood
from quorker_core.jobs.kernel.state import EPOCH_MAX, INDEX_MAX, Kernel
from quorker_core.jobs.records.level import Level
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.table import FrozenRows, Row, require
from quorker_core.packing import Decoded

FORMAT: Final = "quorker jobs"
END_ROW: Final = 10
END_MARK: Final = b"QEND"
FOOTER_BYTES: Final = 4 + 8 + 32
CHUNK_BYTES: Final = 65536
ROWS_AT_ONCE: Final = 16  # kept small, because a single row may be large
ROW_ITEMS_MAX: Final = 2**20
TEXT_BYTES_MAX: Final = 2**23  # limit for one string in a snapshot, at up to 4 bytes per character


class BadSnapshot(CorruptionError):
    """The bytes are not a snapshot that this version can read. Nothing was built from them."""

    def __init__(self, why: str, offset: int = 0) -> None:
        super().__init__("snapshot of the job store", offset, why)


class NewerSnapshot(BadSnapshot, NotUnderstood):
    """The snapshot has a format level that this version does not have yet."""


class SnapshotView(NamedTuple):
    """Holds a point-in-time copy of the store, which later changes do not affect."""

    applied_index: int
    head: Row
    tables: list[FrozenRows]
    end: Row

    def rows(self) -> Iterator[Row]:
        return chain([self.head], chain.from_iterable(rows() for rows in self.tables), [self.end])

    def chunks(self, limit_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
        """Yield the canonical bytes in chunks of `limit_bytes`. The last chunk may be shorter."""
        pack = packing.new_packer().pack
        seen = sha256()
        rows = 0
        buffer = bytearray()
        packed_rows: Iterator[bytes] = map(pack, self.rows())
        while some := [*islice(packed_rows, ROWS_AT_ONCE)]:
            packed = b"".join(some)
            seen.update(packed)
            buffer += packed
            rows += len(some)
            while len(buffer) >= limit_bytes:
                yield bytes(buffer[:limit_bytes])
                del buffer[:limit_bytes]
        buffer += END_MARK + rows.to_bytes(8, "big") + seen.digest()
        for start in range(0, len(buffer), limit_bytes):
            yield bytes(buffer[start : start + limit_bytes])

    def digest(self) -> bytes:
        """Return the SHA-256 of the snapshot's bytes without the footer. The footer stores this
        hash."""
        pack = packing.new_packer().pack
        seen = sha256()
        for row in self.rows():
            seen.update(pack(row))
        return seen.digest()


def take(kernel: Kernel) -> SnapshotView:
    """Copy the store. This is quick, because the copy shares the chunks of jobs and queues."""
    numbers = kernel.applied_index, kernel.lt, kernel.wt, kernel.order, kernel.epoch
    founding = (kernel.identity, kernel.token_offset) if kernel.identity else ()
    head = (FORMAT, *kernel.at_level.mark, *numbers, kernel.chain, kernel.limits.values(), *founding)
    end = (END_ROW, list(kernel.queues.to_dispatch), *kernel.ages)
    return SnapshotView(kernel.applied_index, head, [table.freeze() for table in kernel.all_tables], end)


def load(kernel: Kernel, chunks: Iterable[bytes], levels: Mapping[int, Level]) -> None:
    """Fill empty tables from the chunks of a snapshot. After `BadSnapshot`, discard the tables."""
    readers = {kind: read for table in kernel.all_tables for kind, read in table.readers().items()}
    rows = 0
    has_ended = False
    kind = END_ROW
    try:
        for row in _verified(chunks):
            if has_ended:
                raise ValueError("a row after the last")
            if rows and row[0] != kind:
                kernel.jobs.end_rows()  # Rows of other kinds may refer to the jobs.
                kind = row[0]
            if rows == 0:
                _restore_head(kernel, *read_head(row, levels))
            elif has_ended := kind == END_ROW:
                _, to_dispatch, *kernel.ages = row
                kernel.queues.to_dispatch = dict.fromkeys(to_dispatch)
            else:
                readers[kind](*row[1:])
            rows += 1
        require(has_ended, "the last row is missing")
        for table in kernel.all_tables:
            table.finish_restore()
    except CorruptionError:  # the file that the chunks come from may be corrupt, too
        raise
    except Exception as error:  # a damaged row can cause any kind of exception
        raise BadSnapshot(f"row {rows}: {type(error).__name__}: {error}"[:500]) from error


def _restore_head(kernel: Kernel, level: int, fields: Row) -> None:
    kernel.level = level
    numbers = fields[:5]
    (digest, limits, *founding) = fields[5:]
    kernel.applied_index, kernel.lt, kernel.wt, kernel.order, kernel.epoch = numbers
    require(all(type(number) is int and number >= 0 for number in numbers), "head")
    require(kernel.applied_index <= INDEX_MAX and kernel.epoch <= EPOCH_MAX, "head")
    require(type(digest) is bytes, "chain")
    kernel.chain = digest
    kernel.identity, kernel.token_offset = founding or ("", 0)
    require(type(kernel.identity) is str and type(kernel.token_offset) is int, "identity")
    require(kernel.token_offset >= 0 and kernel.position >> 39 <= EPOCH_MAX, "identity")
    kernel.limits = StoreLimits.from_values(limits)
    kernel.jobs.numbers_end = kernel.first_future_token


def read_head(found: Decoded, levels: Mapping[int, Level]) -> tuple[int, Row]:
    """Return the format level of a snapshot and the remaining fields of its first row."""
    row: Row = found if type(found) is tuple else ()  # pyright: ignore[reportUnknownVariableType]  # the element type is unknown
    if row[:1] != (FORMAT,):
        raise BadSnapshot("it does not begin as a snapshot of the job store")
    for number, level in levels.items():
        size = 1 + len(level.mark)
        if row[1:size] == level.mark:
            return number, row[size:]
    newest = max(levels)
    if len(row) > 2 and row[1] == levels[newest].mark[0] and type(row[2]) is int and row[2] > newest:
        raise NewerSnapshot(f"it has level {row[2]}, but this version reads only up to level {newest}")
    raise BadSnapshot(f"it begins with {row[1:3]!r:.40}, which this version of quorker does not know")


def _verified(chunks: Iterable[bytes]) -> Iterator[Decoded]:
    """Yield the rows, and raise `BadSnapshot` at the end if the footer does not match them."""
    unpacker = packing.new_unpacker(
        use_list=False,
        strict_map_key=False,
        max_buffer_size=2**30,
        max_array_len=ROW_ITEMS_MAX,
        max_map_len=0,
        max_str_len=TEXT_BYTES_MAX,
        max_bin_len=TEXT_BYTES_MAX,
        max_ext_len=0,
    )
    seen = sha256()
    rows = 0
    offset = 0
    held = b""
    for chunk in chunks:
        held += chunk
        ready = held[:-FOOTER_BYTES]
        held = held[-FOOTER_BYTES:]
        seen.update(ready)
        offset += len(ready)
        unpacker.feed(ready)
        for row in unpacker:
            rows += 1
            yield row
    if held[:4] != END_MARK or len(held) != FOOTER_BYTES:
        raise BadSnapshot("it is cut off", offset)
    if held[12:] != seen.digest() or unpacker.tell() != offset:
        raise BadSnapshot("its checksum does not match", offset)
    if int.from_bytes(held[4:12], "big") != rows or not rows:
        raise BadSnapshot(f"it has {rows} rows, its footer names another number", offset)
