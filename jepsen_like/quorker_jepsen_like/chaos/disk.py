"""Makes a killed process lose the writes that it has not synced, as a power cut does.

The kernel keeps what a killed process has written. So this file system holds writes in the memory
of the process until `fdatasync`. Changes of names and allocations are never lost.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from random import Random
from typing import Any

from quorker_core.disk.filesystem import SECTOR_BYTES, FileSystem


class VolatileFiles:
    """Wraps a real file system. Each sync first writes a random half of the changed sectors, and
    then calls `during_sync` with the number of bytes that a power cut would lose at that moment."""

    def __init__(self, inner: FileSystem, random: Random, during_sync: Callable[[int], None]) -> None:
        self._inner = inner
        self._random = random
        self._during_sync = during_sync
        self._unsynced: dict[int, list[tuple[int, bytes]]] = {}  # parts of sectors, by inode
        self._lock = threading.RLock()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        with self._lock:
            writes = self._writes(handle)
            for start in range(-(offset % SECTOR_BYTES), len(data), SECTOR_BYTES):
                writes.append((offset + max(start, 0), bytes(data[max(start, 0) : start + SECTOR_BYTES])))

    def size(self, handle: int) -> int:
        with self._lock:
            return max([self._inner.size(handle), *(at + len(data) for at, data in self._writes(handle))])

    def pread(self, handle: int, size: int, offset: int) -> bytes:
        with self._lock:
            end = min(offset + size, self.size(handle))
            found = bytearray(self._inner.pread(handle, size, offset).ljust(end - offset, b"\0"))
            for at, data in self._writes(handle):
                low, high = max(at, offset), min(at + len(data), end)
                if low < high:
                    found[low - offset : high - offset] = data[low - at : high - at]
            return bytes(found)

    def fdatasync(self, handle: int) -> None:
        with self._lock:
            sectors = sorted({at // SECTOR_BYTES for at, _ in self._writes(handle)})
            late = self._random.sample(sectors, (len(sectors) + 1) // 2)
            self._write_back(handle, frozenset(late))
            self._during_sync(sum(len(data) for writes in self._unsynced.values() for _, data in writes))
            self._write_back(handle)
        self._inner.fdatasync(handle)

    def close(self, handle: int) -> None:
        """Write back and close a file, because its inode may be reused afterwards."""
        with self._lock:
            self._write_back(handle)
        self._inner.close(handle)

    def _write_back(self, handle: int, except_sectors: frozenset[int] = frozenset()) -> None:
        writes = self._writes(handle)
        for at, data in writes:
            if at // SECTOR_BYTES not in except_sectors:
                self._inner.pwrite(handle, data, at)
        writes[:] = [(at, data) for at, data in writes if at // SECTOR_BYTES in except_sectors]

    def _writes(self, handle: int) -> list[tuple[int, bytes]]:
        return self._unsynced.setdefault(os.fstat(handle).st_ino, [])
