"""Runs a real member on a `Machine` whose wall clock, disk and network the nemesis controls.

`VolatileFiles` makes a killed process lose the writes that it has not synced, as a power cut does.

The kernel keeps what a killed process has written. So this file system holds writes in the memory
of the process until `fdatasync`. Changes of names and allocations are never lost.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar, cast

import trio

from quorker.members.local_members import run_member
from quorker_core.disk.filesystem import SECTOR_BYTES, TEMPORARY, FileSystem
from quorker_jepsen_like.troubled_member import ShiftedClock
from quorker_transport.directory.disk import lock_directory
from quorker_transport.machine import REAL, LockedDirectory, running_on
from quorker_transport.network.endpoint import parse_endpoint

T = TypeVar("T")
PROGRAM: Final = (sys.executable, "-c", f"from {__name__} import run; raise SystemExit(run())")
SETTINGS: Final = "QUORKER_CHAOS_MACHINE"


@dataclass(frozen=True, slots=True)
class FaultyDevices:
    """Implements `Devices` with real sockets, files and threads.

    `routes` maps the port of each other member to the proxy for that link. The proxies cannot be
    given as addresses of members, because all members share one table of addresses after a change
    of the membership. Once the file `power_cut` exists, the process freezes in its next sync.
    """

    seed: str
    address: str
    routes: dict[str, str]
    power_cut: str

    def listen(self, port: int) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        server = socket.create_server((parse_endpoint(self.address, what="address").host, port))
        return [trio.SocketListener(trio.socket.from_stdlib_socket(server))]

    async def dial(self, port: int) -> trio.abc.Stream:
        proxy = parse_endpoint(self.routes[str(port)], what="proxy")
        return await trio.open_tcp_stream(proxy.host, proxy.port)

    def lock_directory(self, root: str) -> LockedDirectory:
        with running_on(REAL):
            files = VolatileFiles(lock_directory(root), Random(self.seed), self._freeze_at_power_cut)
        return cast("LockedDirectory", files)

    def _freeze_at_power_cut(self, unsynced_bytes: int) -> None:
        if unsynced_bytes and os.path.exists(self.power_cut):
            Path(self.power_cut).write_text(str(unsynced_bytes))
            signal.raise_signal(signal.SIGSTOP)  # The nemesis then kills the process.

    def read_file(self, path: Path) -> bytes:
        return path.read_bytes()

    def replace_file(self, path: Path, data: bytes) -> None:
        new = path.with_name(path.name + TEMPORARY)
        new.write_bytes(data)
        new.replace(path)

    async def in_thread(self, call: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(call)

    def begin_disk_call(self, call: Callable[[], T], deliver: Callable[[Callable[[], T]], None]) -> None:
        trio.lowlevel.start_thread_soon(call, lambda outcome: deliver(outcome.unwrap))


def run() -> int:
    """Run a member. This is the entry point of its process."""
    settings = json.loads(os.environ[SETTINGS])
    wall = ShiftedClock(os.open(settings["clock"], os.O_RDONLY))
    with running_on(replace(REAL, wall=wall, devices=FaultyDevices(**settings["devices"]))):
        return run_member()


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
