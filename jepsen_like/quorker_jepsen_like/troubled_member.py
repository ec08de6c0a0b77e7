"""Runs a member whose wall clock is set from outside, and whose log may have no reader."""

import os
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

# The clock must be replaced before quorker is imported.
lazy from quorker.members.local_members import run_member

PROGRAM: Final = (
    *(sys.executable, "-c"),
    "from quorker_jepsen_like.troubled_member import run; raise SystemExit(run())",
)
_CLOCK: Final = "QUORKER_TROUBLED_CLOCK"
_CLOSED_LOG: Final = "QUORKER_TROUBLED_LOG"
_BYTES: Final = 8


class WallClock:
    """Sets how far one member's wall clock is ahead, through a file that the member reads."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.set(0.0)

    def set(self, ahead_seconds: float) -> None:
        with self.path.open("r+b" if self.path.exists() else "wb") as file:
            file.write(round(ahead_seconds * 10**9).to_bytes(_BYTES, sys.byteorder, signed=True))

    def environment(self, *, closed_log: bool = False) -> Mapping[str, str]:
        """Return the environment variables that make a member's process use this clock."""
        return {_CLOCK: str(self.path), _CLOSED_LOG: str(int(closed_log))}


def run() -> int:
    """Run a member with the settable clock. This is the entry point of its process."""
    read_clock_from(os.open(os.environ[_CLOCK], os.O_RDONLY | os.O_CLOEXEC))
    if os.environ[_CLOSED_LOG] == "1":
        _lose_log()
    return run_member()


def read_clock_from(descriptor: int) -> None:
    """Patch `time.time_ns` in this process to add the offset that the open file holds."""
    time.time_ns = ShiftedClock(descriptor).time_ns


class ShiftedClock:
    """Reads the wall time plus the offset in the open file of a `WallClock`."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._right = time.time_ns

    def time_ns(self) -> int:
        return self._right() + int.from_bytes(
            os.pread(self._descriptor, _BYTES, 0), sys.byteorder, signed=True
        )


def _lose_log() -> None:
    """Replace standard error by a pipe without a reader, as after a log collector has exited."""
    reader, writer = os.pipe()
    os.close(reader)
    os.dup2(writer, sys.stderr.fileno())
    os.close(writer)
