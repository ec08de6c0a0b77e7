"""Advances log time at the leader, and stores it in log entries.

Each entry with commands for the job store begins with the log time and wall time of its batch.
"""

from dataclasses import dataclass

from quorker_core import packing
from quorker_core.jobs.records.level import Level
from quorker_core.packing import Decoded
from quorker_core.raft import membership
from quorker_core.raft.messages import LEVEL, NORMAL, Entry


@dataclass(slots=True)
class LogClock:
    """Computes the leader's log time: the largest log time at its election, plus the milliseconds
    that have since passed on its monotonic clock."""

    base_lt: int = 0
    since_ms: int = 0
    wt: int = 0

    def take_over(self, lt: int, wt: int, now_ms: int) -> None:
        self.base_lt = lt
        self.since_ms = now_ms
        self.wt = wt

    def lt(self, now_ms: int) -> int:
        return self.base_lt + max(0, now_ms - self.since_ms)

    def stamp(self, now_ms: int, wall_ms: int, level: Level) -> tuple[int, int]:
        """Return the (log time, wall time) for a new log entry."""
        self.wt = level.wall_time(self.wt, wall_ms)
        return self.lt(now_ms), self.wt


def batch_in(entry: Entry) -> bytes:
    """Return the commands for the job store in this entry, if any."""
    if entry.kind is NORMAL:
        return entry.data
    change = membership.decode(entry)
    return b"" if change is None else change.context


def level_in(entry: Entry) -> int:
    """Return the format level that this entry switches to, or 0 if it does not change the level."""
    return entry.data[0] if entry.kind is LEVEL and entry.data else 0


def founding_in(entry: Entry) -> bytes:
    """Return what `draw_founding` has added to an entry that switches the level, if anything."""
    return entry.data[1:] if entry.kind is LEVEL else b""


def stamp_of(entry: Entry) -> tuple[int, int] | None:
    """Return the (log time, wall time) of an entry, or None if it has no batch of commands."""
    data = batch_in(entry)
    if not data:
        return None
    batch: Decoded = packing.unpackb(data)
    return int(batch[0]), int(batch[1])
