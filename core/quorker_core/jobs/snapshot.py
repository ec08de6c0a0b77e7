"""The whole store as canonical bytes: rows of msgpack in chunks, between a header and a checksum.

The same applied entries give the same bytes on every member, whatever snapshots and restores
happened in between. So tables are written in their own order, which is part of the state, without
what a restore can rebuild.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack  # type: ignore[import-untyped]  # no stubs are published

from quorker_core.errors import CorruptionError
from quorker_core.jobs import snapshot_rows
from quorker_core.jobs.levels import RULES
from quorker_core.jobs.snapshot_rows import Reader, Row
from quorker_core.jobs.tables.job_table import JobRow
from quorker_core.jobs.tables.tables import Tables

_codec: Any = msgpack

FORMAT: Final = "quorker jobs"
END_MARK: Final = b"QEND"
FOOTER_BYTES: Final = 4 + 8 + 32
CHUNK_BYTES: Final = 65536
ROWS_AT_ONCE: Final = 16  # few, as one may be large
ROW_ITEMS_MAX: Final = 2**20
TEXT_BYTES_MAX: Final = 2**23  # a character can have four

PackedJobs: TypeAlias = dict[object, tuple[JobRow, object, bytes]]
"""By their first field: jobs as they were at the last digest, their writer, and their bytes."""


class BadSnapshot(CorruptionError):
    """The bytes are not a snapshot that this version can read. Nothing was built from them."""

    def __init__(self, why: str, offset: int = 0) -> None:
        super().__init__("snapshot of the job store", offset, why)


class SnapshotView(NamedTuple):
    """An instant copy of the store, which later changes do not affect."""

    applied_index: int
    before: Callable[[], Iterator[Row]]  # the jobs
    jobs: Callable[[], Iterator[JobRow]]
    job_row: Callable[[JobRow], Row]
    behind: Callable[[], Iterator[Row]]

    def chunks(self, limit_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
        """The canonical bytes in pieces of `limit_bytes` (the last may be shorter), encoded
        lazily."""
        pack = _codec.Packer().pack
        seen, rows = sha256(), 0
        buffer = bytearray()
        jobs = map(self.job_row, self.jobs())
        packed_rows: Iterator[bytes] = map(pack, chain(self.before(), jobs, self.behind()))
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

    def digest(self, packed_jobs: PackedJobs | None = None) -> bytes:
        """sha256 of the canonical bytes without the footer, which holds the same digest.

        For a digest after every entry, pass the same `packed_jobs`: only changed jobs are packed
        again.
        """
        pack, seen = _codec.Packer().pack, sha256()
        for row in self.before():
            seen.update(pack(row))
        if packed_jobs is None:
            for row in map(self.job_row, self.jobs()):
                seen.update(pack(row))
        else:
            seen.update(b"".join([self._packed(row, pack, packed_jobs) for row in self.jobs()]))
        for row in self.behind():
            seen.update(pack(row))
        return seen.digest()

    def _packed(self, row: JobRow, pack: Callable[[Row], bytes], packed_jobs: PackedJobs) -> bytes:
        """A record never changes: the same one has the same bytes, if it is written the same
        way."""
        known = packed_jobs.get(row[0])
        if known is None or known[0] is not row or known[1] is not self.job_row:
            known = packed_jobs[row[0]] = row, self.job_row, pack(self.job_row(row))
        return known[2]


def take(tables: Tables) -> SnapshotView:
    """An instant copy: costs a few copies of tables, and next to nothing for jobs and queues."""
    has_short_rows = "PLAIN_JOB" in RULES[tables.level].rows
    job_row = snapshot_rows.shortest_job_row if has_short_rows else snapshot_rows.job_row
    return SnapshotView(
        tables.applied_index, _before_jobs(tables), tables.jobs.freeze(), job_row, _behind_jobs(tables)
    )


def _before_jobs(tables: Tables) -> Callable[[], Iterator[Row]]:
    queues, limiters = tables.queues.values(), tables.limiters.by_key.values()
    head = (FORMAT, *RULES[tables.level].mark, *snapshot_rows.head_of(tables))
    rows = [head, *map(snapshot_rows.queue_row, queues), *map(snapshot_rows.limiter_row, limiters)]
    entries = [
        (queue.name, priority, lane.front.copy(), lane.back.copy())
        for queue in queues
        for priority, lane in sorted(queue.levels.items())
    ]
    lines = [line.copy() for limiter in limiters for line in limiter.queues.values()]

    def encode() -> Iterator[Row]:
        yield from rows
        for name, priority, front, back in entries:
            yield from snapshot_rows.entry_rows(name, priority, chain(front.items(), back))
        for line in lines:
            yield from snapshot_rows.limit_queue_rows(line)

    return encode


def _behind_jobs(tables: Tables) -> Callable[[], Iterator[Row]]:
    pauses = [(snapshot_rows.SERVER_PAUSE, name, *pause) for name, pause in tables.paused_servers.items()]
    sessions = [row for session in tables.sessions.values() for row in snapshot_rows.session_rows(session)]
    leases, locks = list(tables.leases.values()), list(map(snapshot_rows.lock_row, tables.locks.values()))
    unique_keys, collections = list(tables.unique_keys.values()), tables.collections.freeze()
    batches, journals = list(tables.batches.values()), list(tables.journals.items())
    start_by, unresolved = list(tables.start_by.items()), list(tables.unresolved)
    recurring, queues_to_dispatch = list(tables.recurring.values()), list(tables.queues_to_dispatch)
    fired_slots = list(tables.fired_slots.items())
    ages = tuple(tables.ages)

    def encode() -> Iterator[Row]:
        yield from chain(pauses, sessions, map(snapshot_rows.lease_row, leases), locks)
        yield from ((snapshot_rows.UNIQUE_KEY, *unique) for unique in unique_keys)
        yield from ((snapshot_rows.COLLECTION, *row) for row in collections.rows())
        yield from ((snapshot_rows.BATCH, *batch) for batch in batches)
        yield from ((snapshot_rows.JOURNAL, job_id, *journal) for job_id, journal in journals)
        yield from snapshot_rows.segments(snapshot_rows.START_BY, start_by)
        yield from snapshot_rows.segments(snapshot_rows.UNRESOLVED, unresolved)
        yield from ((snapshot_rows.RECURRING, *entry.stored_fields()) for entry in recurring)
        yield from ((snapshot_rows.FIRED_SLOTS, name, *stretches) for name, stretches in fired_slots)
        yield (snapshot_rows.END, queues_to_dispatch, *ages)

    return encode


def load(tables: Tables, chunks: Iterable[bytes]) -> None:
    """Fill empty tables. Raises `BadSnapshot`; the tables are of no use then."""
    reader = Reader(tables)
    rows = 0
    stream = _verified(chunks)
    try:
        for row in stream:
            if rows == 0:
                tables.level, head = _read_head(row)
                tables.makes_room = RULES[tables.level].makes_room
                reader.head(head)
            else:
                reader.row(row)
            rows += 1
        reader.finish()
    except CorruptionError:  # also of the file that the chunks come from
        raise
    except Exception as error:  # damaged rows break reading in any way there is
        raise BadSnapshot(f"row {rows}: {type(error).__name__}: {error}"[:500]) from error


def level_of(begin: bytes) -> int:
    """The level of a snapshot, from its first bytes; 0 if they are not those of one."""
    unpacker = _codec.Unpacker(use_list=False)
    unpacker.feed(begin)
    try:
        return _read_head(unpacker.unpack())[0]
    except (ValueError, CorruptionError, _codec.UnpackException):
        return 0


def _read_head(found: Any) -> tuple[int, Row]:
    """The level, and what follows it."""
    row: Row = found if type(found) is tuple else ()  # pyright: ignore[reportUnknownVariableType]  # of anything
    if row[:1] != (FORMAT,):
        raise BadSnapshot("it does not begin as a snapshot of the job store")
    for level, rules in RULES.items():
        size = 1 + len(rules.mark)
        if row[1:size] == rules.mark:
            return level, row[size:]
    raise BadSnapshot(f"it begins with {row[1:3]!r:.40}, which this version of quorker does not know")


def _verified(chunks: Iterable[bytes]) -> Iterator[Any]:
    """The rows; raises at the end when the footer does not prove them."""
    unpacker = _codec.Unpacker(
        use_list=False,
        strict_map_key=False,
        max_buffer_size=2**30,
        max_array_len=ROW_ITEMS_MAX,
        max_map_len=0,
        max_str_len=TEXT_BYTES_MAX,
        max_bin_len=TEXT_BYTES_MAX,
        max_ext_len=0,
    )
    seen, rows, offset = sha256(), 0, 0
    held = b""
    for chunk in chunks:
        held += chunk
        ready, held = held[:-FOOTER_BYTES], held[-FOOTER_BYTES:]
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
