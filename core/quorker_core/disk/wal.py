"""Defines the format of the write-ahead log: segment headers, records and batches.

A segment has a fixed size and is zero after its last record. A record starts at a multiple of 8:

    length u32 | type u8 | version u8 | flags u16 | batch u64 | index u64
        | payload_crc u32 | header_crc u32 | payload | zeros

All numbers are little endian. `header_crc` is seeded with segment and offset, so a header can be
recognised on its own, but only where it was written. `payload_crc` is seeded with the `header_crc`
of the record before, so records form a chain. A batch ends with a COMMIT, which holds the hard
state. A SEAL after it says that its fsync returned. `recovery` decides how much of a log to trust.
"""

import re
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from struct import error as StructError  # noqa: N812  # an exception class with a lower-case name
from typing import Final, NamedTuple, TypeAlias
from zlib import crc32

from quorker_core import frozen
from quorker_core.disk.identity import Identity
from quorker_core.disk.snapshot_files import SnapshotRecord, decode_snapshot_record, encode_snapshot_record
from quorker_core.errors import ConfigurationError, CorruptionError, NotUnderstood
from quorker_core.raft.messages import Entry, EntryKind, HardState

FORMAT: Final = 1
SEGMENT_HEADER_BYTES: Final = 128
RECORD_HEADER_BYTES: Final = 32
SEAL_BYTES: Final = RECORD_HEADER_BYTES
ALIGNMENT: Final = 8

ENTRY: Final = 1  # flags: kind of the entry; payload: term, data
# index: where its batch begins in the file; payload: record count, last log index, hard state
COMMIT: Final = 2
SEAL: Final = 3  # the batch of this number is durable; no payload
TRUNCATE: Final = 4  # every entry from `index` on is gone
# `flags` is 1 if the snapshot replaced the log. The payload describes the snapshot.
SNAPSHOT: Final = 5
TYPES: Final = frozenset({ENTRY, COMMIT, SEAL, TRUNCATE, SNAPSHOT})

_VERSION: Final = 1
_ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}
_MAGIC: Final = b"QKWAL\x00\x01\n"
_SEGMENT: Final = struct.Struct("<8sHHI16sQ16sQQQQQI")
_SEGMENT_PADDING: Final = bytes(SEGMENT_HEADER_BYTES - _SEGMENT.size - 4)
_RECORD: Final = struct.Struct("<IBBHQQI")
_RECORD_WITH_CRC: Final = struct.Struct("<IBBHQQII")
_CRC: Final = struct.Struct("<I")
_TERM: Final = struct.Struct("<Q")
COMMIT_PAYLOAD: Final = struct.Struct("<QQQQQ")  # records, last_index, term, voted_for, commit_index
_PADDING: Final = bytes(ALIGNMENT)
_MASK: Final = 0xFFFFFFFF
_NAME: Final = re.compile(r"(\d{20})-([0-9a-f]{16})\.wal")


@dataclass(frozen=True, slots=True)
class Truncate:
    """All entries from `index` on are removed."""

    index: int


Record: TypeAlias = Entry | Truncate | SnapshotRecord


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """Describes a segment of the log, and where the previous segment ends.

    `next_index` follows the index of the last entry before this segment. The `previous_*` fields
    hold the number, end offset and chained checksum of the last batch before this segment, and are
    0 in the first segment. If `cut` is true, recovery ignores the bytes after `previous_end`, which
    an unclean stop left behind.
    """

    segment: int
    next_index: int
    size: int
    previous_batch: int = 0
    previous_end: int = 0
    previous_chain: int = 0
    cut: bool = False


class RecordHeader(NamedTuple):
    """Holds the verified header of a log record. `chain` is the header's checksum.

    `position` is the log index, or for a COMMIT the offset at which its batch begins.
    """

    length: int
    type: int
    version: int
    flags: int
    batch: int
    position: int
    payload_crc: int
    chain: int


def segment_name(segment: int, next_index: int) -> str:
    return f"{next_index:020d}-{segment:016x}.wal"


def parse_segment_name(name: str) -> tuple[int, int] | None:
    """Return (segment, next_index) from a segment's file name, or None for any other file name."""
    match = _NAME.fullmatch(name)
    return (int(match[2], 16), int(match[1])) if match else None


def segment_seed(segment: int, dir_uuid: bytes) -> int:
    """Return the initial value for the checksums of the record headers in a segment. It depends on
    the segment's number and on the data directory."""
    return crc32(segment.to_bytes(8, "little"), crc32(dir_uuid))


def encode_segment_header(header: SegmentHeader, owner: Identity) -> bytes:
    body = _SEGMENT.pack(
        _MAGIC,
        FORMAT,
        header.cut,
        0,
        owner.cluster_id,
        owner.node_id,
        owner.dir_uuid,
        header.segment,
        header.next_index,
        header.size,
        header.previous_batch,
        header.previous_end,
        header.previous_chain,
    )
    return (body := body + _SEGMENT_PADDING) + _CRC.pack(crc32(body))


def first_chain(header: bytes) -> int:
    """Return the value with which a segment's chained checksum starts, before the first record.

    It covers the segment header without the header's own checksum: the CRC of data that ends with
    its own CRC is constant.
    """
    return crc32(header[:-4])


def decode_segment_header(data: bytes, owner: Identity, path: str) -> SegmentHeader:
    """Decode a segment header. An invalid one raises CorruptionError, because a segment gets its
    name only when its header is durable."""
    header = data[:SEGMENT_HEADER_BYTES]
    if len(header) < SEGMENT_HEADER_BYTES:
        raise CorruptionError(path, len(header), "the file ends inside its header")
    if _CRC.pack(crc32(header[:-4])) != header[-4:]:
        raise CorruptionError(path, 0, "the checksum of the segment header does not match")
    magic, written_format, cut, _, cluster_id, node_id, dir_uuid, *numbers = _SEGMENT.unpack_from(header)
    if magic != _MAGIC:
        raise CorruptionError(path, 0, "is not a log segment")
    if written_format != FORMAT:
        raise ConfigurationError(f"{path} has format {written_format}; this version reads format {FORMAT}")
    if (cluster_id, node_id, dir_uuid) != (owner.cluster_id, owner.node_id, owner.dir_uuid):
        raise CorruptionError(path, 0, "belongs to another data directory")
    segment, next_index, size, batch, end, chain = numbers
    return SegmentHeader(segment, next_index, size, batch, end, chain, bool(cut))


def encode_batch(
    seed: int,
    chain: int,
    offset: int,
    batch: int,
    records: Sequence[Record],
    last_index: int,
    hard_state: HardState,
) -> tuple[bytes, int]:
    """Return the bytes of a batch at `offset`, and the chained checksum after the batch."""
    pieces: list[bytes] = []
    place = offset
    for record in records:
        if isinstance(record, Entry):
            head = _TERM.pack(record.term)
            index = record.index
            data = record.data
            kind = ENTRY
            flags = int(record.kind)
        else:
            kind, flags, index, data = _rare_record(record)
            head = b""
        length = len(head) + len(data)
        body = _RECORD.pack(length, kind, _VERSION, flags, batch, index, crc32(data, crc32(head, chain)))
        chain = crc32(body, seed + place & _MASK)
        padding = -length % ALIGNMENT
        pieces += (body, _CRC.pack(chain), head, data, _PADDING[:padding])
        place += RECORD_HEADER_BYTES + length + padding
    closing = COMMIT_PAYLOAD.pack(
        len(records), last_index, hard_state.term, hard_state.voted_for, hard_state.commit_index
    )
    body = _RECORD.pack(COMMIT_PAYLOAD.size, COMMIT, _VERSION, 0, batch, offset, crc32(closing, chain))
    chain = crc32(body, seed + place & _MASK)
    pieces += (body, _CRC.pack(chain), closing)
    return b"".join(pieces), chain


def _rare_record(record: Truncate | SnapshotRecord) -> tuple[int, int, int, bytes]:
    if isinstance(record, Truncate):
        return TRUNCATE, 0, record.index, b""
    return SNAPSHOT, int(record.installed), record.meta.index, encode_snapshot_record(record)


def encode_seal(seed: int, chain: int, offset: int, batch: int, last_index: int) -> tuple[bytes, int]:
    """Return the bytes of the SEAL of `batch`, and the chained checksum after the SEAL."""
    body = _RECORD.pack(0, SEAL, _VERSION, 0, batch, last_index, crc32(b"", chain))
    chain = crc32(body, seed + offset & _MASK)
    return body + _CRC.pack(chain), chain


def header_at(data: bytes, offset: int, seed: int) -> RecordHeader | None:
    """Return the record header written at this offset, if any. Its payload may be damaged."""
    if offset + RECORD_HEADER_BYTES > len(data):
        return None
    header: RecordHeader = frozen.new_tuple(RecordHeader, _RECORD_WITH_CRC.unpack_from(data, offset))
    if crc32(data[offset : offset + _RECORD.size], seed + offset & _MASK) != header.chain:
        return None
    return header


def record_end(header: RecordHeader, offset: int) -> int:
    return offset + RECORD_HEADER_BYTES + header.length + -header.length % ALIGNMENT


def payload_of(data: bytes, offset: int, header: RecordHeader, chain: int) -> bytes | None:
    """Return the payload of this header, if it matches its checksum and is padded with zeros."""
    start = offset + RECORD_HEADER_BYTES
    end = start + header.length
    payload = data[start:end]
    if len(payload) != header.length or crc32(payload, chain) != header.payload_crc:
        return None
    return payload if not any(data[end : record_end(header, offset)]) else None


def split_entry(payload: bytes) -> tuple[int, bytes]:
    """Return the term and data of an ENTRY. Raises struct.error if it is too short."""
    return _TERM.unpack_from(payload)[0], payload[_TERM.size :]


_ZEROS: Final = bytes(1 << 16)


@frozen.record
class WalOffset:
    """Holds an offset between two records, and the chained checksum of the record before it."""

    offset: int
    chain: int


@frozen.record
class WalBatch:
    """Holds a complete batch of log records. `records` does not include the COMMIT record, and
    `end` does not include a SEAL that follows the batch."""

    number: int
    records: tuple[Record, ...]
    last_index: int
    hard_state: HardState
    start: WalOffset
    end: WalOffset


@dataclass(slots=True)
class Scan:
    """Holds the batches that were read from a segment. `end` is the position after the last
    complete batch and its SEAL.

    `bad_offset` is where the first invalid record begins, or the size of the file. It is after
    `end` if a batch is incomplete.
    """

    end: WalOffset
    batches: list[WalBatch] = field(default_factory=list[WalBatch])
    sealed: bool = False
    bad_offset: int = 0
    why: str = ""

    @property
    def last_batch(self) -> WalBatch | None:
        return self.batches[-1] if self.batches else None


def scan_segment(data: bytes, seed: int, previous_batch: int, path: str, stop: int | None = None) -> Scan:
    """Read batches up to `stop`, or to the first invalid record.

    Raises CorruptionError for an intact record that this version does not understand.
    """
    scan = Scan(WalOffset(SEGMENT_HEADER_BYTES, first_chain(data[:SEGMENT_HEADER_BYTES])))
    offset = scan.end.offset
    chain = scan.end.chain
    number = previous_batch + 1
    pending: list[Record] = []
    stop = len(data) if stop is None else stop
    while offset < stop:
        header = header_at(data, offset, seed)
        payload = None if header is None else payload_of(data, offset, header, chain)
        if header is None or payload is None:
            scan.why = (
                "no valid record header" if header is None else "the payload of a record does not match"
            )
            break
        _require_known(header, path, offset)
        end = WalOffset(record_end(header, offset), header.chain)
        if header.type == SEAL and not pending and header.batch == number - 1:
            scan.sealed = True
            scan.end = end
        elif header.batch != number:
            scan.why = f"a record of batch {header.batch} stands where batch {number} is expected"
            break
        elif header.type == COMMIT:
            scan.batches.append(_batch(header, payload, scan.end, end, pending, path, offset))
            scan.sealed = False
            scan.end = end
            pending = []
            number = number + 1
        else:
            pending.append(_record(header, payload, path, offset))
        offset = end.offset
        chain = end.chain
    scan.bad_offset = offset
    return scan


def _require_known(header: RecordHeader, path: str, offset: int) -> None:
    if header.type not in TYPES or header.version != 1:
        what = f"record type {header.type}, version {header.version}"
        raise NotUnderstood(path, offset, f"{what} is unknown")


def _batch(
    header: RecordHeader,
    payload: bytes,
    start: WalOffset,
    end: WalOffset,
    records: list[Record],
    path: str,
    offset: int,
) -> WalBatch:
    """Assemble a batch. Raises CorruptionError if its COMMIT record does not match."""
    try:
        count, last_index, term, voted_for, commit_index = COMMIT_PAYLOAD.unpack(payload)
    except StructError:
        raise CorruptionError(path, offset, "a COMMIT record of the wrong size") from None
    if count != len(records) or header.position != start.offset:
        raise CorruptionError(path, offset, "a COMMIT record does not fit the batch before it")
    hard_state = HardState(term, voted_for, commit_index)
    return WalBatch(header.batch, tuple(records), last_index, hard_state, start, end)


def _record(header: RecordHeader, payload: bytes, path: str, offset: int) -> Record:
    try:
        if header.type == ENTRY:
            term, data = split_entry(payload)
            return Entry(term, header.position, data, _ENTRY_KINDS[header.flags])
        if header.type == TRUNCATE:
            return Truncate(header.position)
    except KeyError, StructError:
        raise NotUnderstood(path, offset, "an entry that this version does not understand") from None
    record = decode_snapshot_record(payload, bool(header.flags)) if header.type == SNAPSHOT else None
    if record is None:
        raise NotUnderstood(path, offset, "a record that this version does not understand")
    return record


def first_nonzero(data: bytes, offset: int) -> int | None:
    """Return the offset of the first non-zero byte from `offset` on.

    Each start searches a whole segment. Comparing it with zeros takes 1 ms, whereas `lstrip` would
    take 100 ms.
    """
    for start in range(offset, len(data), len(_ZEROS)):
        piece = data[start : start + len(_ZEROS)]
        if not _ZEROS.startswith(piece):
            return start + len(piece) - len(piece.lstrip(b"\0"))
    return None


def later_record(data: bytes, seed: int, torn_batch: int, torn_start: int, offset: int) -> int | None:
    """Return the offset of a record that proves that `torn_batch` was durable, from `offset` on.

    Three kinds of record prove that: a record of a later batch, a SEAL of `torn_batch`, and a
    COMMIT of `torn_batch` whose start offset is not `torn_start`. In the last case, the damage is
    in a durable SEAL before the batch.
    """
    end = len(data.rstrip(b"\0"))
    for place in range(offset, end, ALIGNMENT):
        if data[place + 4 : place + 6] not in _TYPE_AND_VERSION:
            continue
        header = header_at(data, place, seed)
        if header is None or header.batch < torn_batch:
            continue
        misplaced = header.type == COMMIT and header.position != torn_start
        if header.batch > torn_batch or header.type == SEAL or misplaced:
            return place
    return None


_TYPE_AND_VERSION = frozenset(bytes((kind, 1)) for kind in TYPES)
