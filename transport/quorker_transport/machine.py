"""Defines the one object through which members and clients reach the machine that they run on.

By default that is the real machine. A test can give each of its processes a `Machine` of its
own with `running_on`. A context variable carries it, so all tasks of that process inherit it, and
many processes can share one event loop.
"""

import os
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from random import Random, SystemRandom
from typing import Final, Protocol
lazy from pathlib import Path

lazy import trio

from quorker_core.disk.filesystem import FileSystem, OpenFile
from quorker_core.wire.instance import INSTANCE_BYTES


class LockedDirectory(FileSystem, Protocol):
    """Gives access to the files of a data directory that this process has locked."""

    root: str
    notes: tuple[str, ...]  # warnings for the log
    removed: set[int]  # handles of removed files whose space is not free yet

    def is_lost(self, file: OpenFile) -> bool:
        """Return whether an open file is no longer at its path. Raises OSError."""
        ...

    def is_overwritten(self, file: OpenFile, written: bytes, end: int) -> bool:
        """Return whether another program has changed the bytes that were written just before `end`.
        Raises OSError."""
        ...

    def exists(self, path: str) -> bool:
        """Return whether there is a file at this path. Raises OSError."""
        ...

    def lacks_inodes(self) -> bool:
        """Return whether a file could not be created, and still no inode is free. Raises
        OSError."""
        ...

    def shutdown(self) -> None:
        """Close all files and release the lock."""
        ...

    def leave_as_found(self) -> None:
        """Release a directory that could not be opened."""
        ...


class TimeOfDay(Protocol):
    """Tells the time since the epoch, as the module `time` does."""

    def time_ns(self) -> int: ...


class JobClock(Protocol):
    """Measures the durations and deadlines of jobs in seconds, as the module `time` does."""

    def monotonic(self) -> float: ...


class Devices(Protocol):
    """Replaces the network, the disks and the threads of the operating system."""

    def listen(self, port: int) -> Sequence[trio.abc.Listener[trio.abc.Stream]]: ...

    async def dial(self, port: int) -> trio.abc.Stream: ...

    def lock_directory(self, root: str) -> LockedDirectory: ...

    def read_file(self, path: Path) -> bytes: ...

    def replace_file(self, path: Path, data: bytes) -> None: ...

    async def in_thread[T](self, call: Callable[[], T]) -> T: ...

    def begin_disk_call[T](self, call: Callable[[], T], deliver: Callable[[Callable[[], T]], None]) -> None:
        """Make the call now or later. `deliver` then gets a function that returns its result."""
        ...


@dataclass(frozen=True, slots=True)
class Machine:
    """Holds the clocks, the random numbers and the devices of one process."""

    monotonic_ns: Callable[[], int]
    wall: TimeOfDay
    perf_counter: Callable[[], float]
    random: Random  # also makes nonces, so a real machine uses a cryptographically secure generator
    instance: bytes  # distinguishes this process from one that runs on a copy of its data directory
    devices: Devices | None = None  # None means the real disk, network and threads
    job_clock: JobClock = time
    author: str = ""  # the name in the audit log; empty means the real user and host


_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))  # None on Windows
REAL: Final = Machine(
    time.monotonic_ns if _CLOCK is None else partial(time.clock_gettime_ns, _CLOCK),
    time,  # the module, not `time.time`, which tools such as freezegun replace later
    time.perf_counter,
    SystemRandom(),
    os.urandom(INSTANCE_BYTES),
)
_CURRENT: Final = ContextVar("quorker machine", default=REAL)
this_machine: Final = _CURRENT.get
"""Returns the `Machine` (clocks, random numbers and devices) of the calling task."""


@contextmanager
def running_on(machine: Machine) -> Generator[None]:
    """Make this block, and all tasks that it starts, use the clocks and devices of `machine`."""
    with _CURRENT.set(machine):
        yield
