"""Writes the log's segments, and reserves space for a full disk.

A new segment is filled with zeros under a temporary name. It gets its real name once its header and
first batch are durable: a named segment without them is damaged.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.disk import wal
from quorker_core.disk.filesystem import TEMPORARY, DiskFull, GuardedFileSystem, OpenFile
from quorker_core.disk.identity import Identity
from quorker_core.disk.recovery import LOG_BEGIN, WAL_DIRECTORY
from quorker_core.disk.wal import Record, SegmentHeader, WalOffset
from quorker_core.raft.messages import HardState

_PAGE_BYTES: Final = 4096
_TAIL_BYTES: Final = 64  # They include the checksum that closes a batch.


@dataclass(frozen=True, slots=True)
class Prepared:
    """Describes a durable, zero-filled file that is not part of the log yet."""

    handle: int
    path: str
    size: int


class SegmentWriter:
    """Appends batches to the newest segment of the log. Writing starts at position `end`, where the
    batch with number `last_batch` ends."""

    def __init__(
        self,
        fs: GuardedFileSystem,
        owner: Identity,
        segment_bytes: int,
        release_reserve: Callable[[], bool],
        headers: Sequence[SegmentHeader] = (),
        end: WalOffset = LOG_BEGIN,
        last_batch: int = 0,
    ) -> None:
        self._fs = fs
        self._owner = owner
        self._segment_bytes = segment_bytes
        self._release_reserve = release_reserve  # frees reserved space; False if none is left
        self.headers = list(headers)  # oldest first
        self.segment = headers[-1].segment if headers else 0  # the number of the newest
        self.offset = end.offset
        self.tail = b""  # the bytes before `offset`: the end of the last batch written, and its seal
        self._chain = end.chain
        self.last_batch = last_batch
        self._size = headers[-1].size if headers else 0
        self._seed: int = wal.segment_seed(self.segment, owner.dir_uuid)
        self.file: OpenFile | None = None  # the newest segment
        if headers:
            path = _path(headers[-1])
            self.file = OpenFile(path, fs.open(path))
        self._prepared: Prepared | None = None
        self._temporary_files = 0

    @property
    def older_paths(self) -> list[str]:
        """Return the paths of all segments but the newest."""
        return [_path(header) for header in self.headers[:-1]]

    @property
    def first_index(self) -> int:
        """Return the index of the oldest entry."""
        return self.headers[0].next_index

    @property
    def log_bytes(self) -> int:
        """Return the size of the log in bytes, without the unused end of the newest segment."""
        return sum(header.size for header in self.headers[:-1]) + self.offset

    @property
    def wants_prepare(self) -> bool:
        """Return whether the next segment should be allocated now."""
        return self._prepared is None and self.offset * 2 > self._size

    def append(self, records: Sequence[Record], last_index: int, hard_state: HardState) -> bool:
        """Append a batch with one write and one fdatasync. Return False, without effect, if the
        batch does not fit."""
        offset = self.offset
        data, chain = wal.encode_batch(
            self._seed, self._chain, offset, self.last_batch + 1, records, last_index, hard_state
        )
        end = offset + len(data)
        if end + wal.SEAL_BYTES > self._size or self.file is None:
            return False
        assert not end % wal.ALIGNMENT, "recovery looks for records only at aligned offsets"
        self._write_through(self.file.handle, data, offset)
        self.offset = end
        self.tail = data[-_TAIL_BYTES:]
        self._chain = chain
        self.last_batch += 1
        return True

    def start_segment(
        self,
        records: Sequence[Record],
        next_index: int,
        last_index: int,
        hard_state: HardState,
        cut: bool = False,
    ) -> None:
        """Begin a new segment whose first batch holds `records`. `next_index` is the index that
        follows the last entry of the earlier segments.

        Raises DiskFull, without effect.
        """
        number = self.last_batch + 1
        needed = len(wal.encode_batch(0, 0, 0, number, records, last_index, hard_state)[0])
        needed += wal.SEGMENT_HEADER_BYTES + wal.SEAL_BYTES
        size = self._segment_bytes if needed <= self._segment_bytes else needed + -needed % _PAGE_BYTES
        fresh = self._take(size)
        header = SegmentHeader(
            segment=self.segment + 1,
            next_index=next_index,
            size=size,
            previous_batch=self.last_batch,
            previous_end=self.offset,
            previous_chain=self._chain,
            cut=cut,
        )
        head = wal.encode_segment_header(header, self._owner)
        seed = wal.segment_seed(header.segment, self._owner.dir_uuid)
        offset = wal.SEGMENT_HEADER_BYTES
        data, chain = wal.encode_batch(
            seed, wal.first_chain(head), offset, number, records, last_index, hard_state
        )
        assert offset + len(data) + wal.SEAL_BYTES <= fresh.size, (
            "the first batch and its seal fit into a segment"
        )
        self._write_through(fresh.handle, head + data, 0)
        self._fs.rename(fresh.path, _path(header))
        self._fs.fsync_dir(WAL_DIRECTORY)
        self._replace_file(OpenFile(_path(header), fresh.handle))
        self.headers.append(header)
        self.segment = header.segment
        self._size = size
        self._seed = seed
        self.offset = offset + len(data)
        self.tail = data[-_TAIL_BYTES:]
        self._chain = chain
        self.last_batch = number

    def seal(self, last_index: int) -> None:
        """Append a SEAL record, which says that the last batch is durable. Do nothing if the
        segment has no space for the record."""
        if self.file is None or self.offset + wal.SEAL_BYTES > self._size:
            return
        data, chain = wal.encode_seal(self._seed, self._chain, self.offset, self.last_batch, last_index)
        self._write_through(self.file.handle, data, self.offset)
        self.offset = self.offset + len(data)
        self.tail += data
        self._chain = chain

    def prepare(self) -> None:
        """Allocate the next segment. Uses no file that `append` uses. Raises DiskFull."""
        if self._prepared is None:
            self._prepared = self._allocate("ahead", self._segment_bytes)

    def drop_before(self, index: int) -> None:
        """Remove segments that end before `index`, oldest first, so a crash leaves no gap."""
        while len(self.headers) > 1 and self.headers[1].next_index <= index:
            self._fs.unlink(_path(self.headers[0]))
            self._fs.fsync_dir(WAL_DIRECTORY)
            del self.headers[0]

    def close(self) -> None:
        self._replace_file(None)
        if self._prepared is not None:
            self._discard(self._prepared)
        self._prepared = None

    def _replace_file(self, file: OpenFile | None) -> None:
        """Close the former file last, so that another thread never finds it closed in `file`."""
        former = self.file
        self.file = file
        if former is not None:
            self._fs.close(former.handle)

    def _write_through(self, handle: int, data: bytes, offset: int) -> None:
        try:
            self._fs.pwrite(handle, data, offset)
        except DiskFull as error:  # The space was already allocated, so the file's contents are now in doubt.
            self._fs.fail("a write into allocated space", error)
        self._fs.fdatasync(handle)

    def _take(self, size: int) -> Prepared:
        prepared, self._prepared = self._prepared, None
        if prepared is not None:
            if prepared.size == size:
                return prepared
            self._discard(prepared)
        try:
            return self._allocate("next", size)
        except DiskFull:
            if not self._release_reserve():
                raise
        return self._allocate("next", size)

    def _discard(self, prepared: Prepared) -> None:
        self._fs.close(prepared.handle)
        if not self._fs.broken:
            self._fs.unlink(prepared.path)

    def _allocate(self, name: str, size: int) -> Prepared:
        self._temporary_files += 1
        path = f"{WAL_DIRECTORY}/{name}-{self._temporary_files}{TEMPORARY}"
        handle = self._fs.create(path)
        try:
            self._fs.allocate(handle, size)
        except DiskFull:
            self._fs.close(handle)
            self._fs.unlink(path)
            raise
        self._fs.fdatasync(handle)
        return Prepared(handle, path, size)


def _path(header: SegmentHeader) -> str:
    return f"{WAL_DIRECTORY}/{wal.segment_name(header.segment, header.next_index)}"


RESERVE: Final = "RESERVE"


class Reserve:
    """Manages a file that reserves disk space. The file is deleted when the disk is full, to make
    space for a snapshot that allows the log to be trimmed."""

    def __init__(self, fs: GuardedFileSystem, size: int) -> None:
        self._fs = fs
        self._size = size
        self.is_held = False

    def adopt(self) -> None:
        """Keep an existing reserve file of the right size, or create the file if there is space."""
        if RESERVE in self._fs.listdir(""):
            handle = self._fs.open(RESERVE)
            self.is_held = self._size > 0 and self._fs.size(handle) == self._size
            self._fs.close(handle)
            if not self.is_held:
                self._fs.unlink(RESERVE)
        self.refill()

    def release(self) -> bool:
        """Delete the reserve file to free its space. Return False if no space was reserved."""
        if not self.is_held:
            return False
        self.is_held = False
        self._fs.unlink(RESERVE)
        self._fs.fsync_dir("")
        return True

    def refill(self) -> None:
        """Create the reserve file if it is missing and the disk has four times its size free."""
        if self.is_held or not self._size or self._fs.free_bytes() < 4 * self._size:
            return
        try:
            handle = self._fs.create(RESERVE)
        except DiskFull:  # The disk has free bytes, but no inodes or quota.
            return
        try:
            self._fs.reserve(handle, self._size)
            self._fs.fdatasync(handle)
            self._fs.fsync_dir("")  # After a crash, a start on a full disk needs this file.
            self.is_held = True
        except DiskFull:
            self._fs.unlink(RESERVE)
        finally:
            self._fs.close(handle)
