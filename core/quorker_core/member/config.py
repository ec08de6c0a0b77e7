"""Defines the settings of a replica."""

from dataclasses import dataclass
from typing import Final

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.raft.config import RaftConfig

# Real members use the following three limits, and the simulator uses them as base values.
KEEP_BYTES: Final = 4 << 20  # bytes of applied log that stay in memory for followers that lag
APPLY_BYTES: Final = 128 << 10  # bytes of a long log that are applied before other tasks get a turn
INFLIGHT_BYTES: Final = 2 << 20  # bytes that are encoded in one go for a follower that catches up


@dataclass(frozen=True, slots=True)
class ReplicaConfig:
    """Holds the settings of a replica. Sizes are in bytes, times in milliseconds."""

    raft: RaftConfig
    rounds_in_flight_max: int = 2
    batch_bytes_max: int = 1 << 20
    pending_bytes_max: int = 16 << 20
    pending_groups_max: int = 4096
    reserved_bytes: int = 1 << 20  # extra room for commands that are more urgent than new work
    reserved_groups: int = 1024
    snapshot_after_bytes: int = 16 << 20
    snapshot_after_entries: int = 20_000
    keep_entries: int = 2_000
    maintenance_interval_ms: int = 10
    busy_retry_ms: int = 50
    claim_every_entries: int = 64
    full_disk_retry_ms: int = 500
    # Bytes of applied entries kept in memory (recordings made by 0.1.0 lack this field).
    keep_bytes: int = 1 << 62
    # See `entry_work.py` (recordings made by 0.4.0 and earlier lack this field).
    entry_work_max: int = 1 << 62
    # A leader raises a lower format level to this one before it appends any command (recordings
    # made by 0.11.0 and earlier lack this field).
    serves_from: int = FIRST_LEVEL

    @property
    def leader_silent_ms(self) -> int:
        """Return after how many ms of silence a leader counts as unreachable. By then, any voter
        would have started an election."""
        return 2 * self.raft.election_timeout
