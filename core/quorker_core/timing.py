"""Defines the timing profiles and default timeouts, which production and the simulator share."""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final, Literal, TypeAlias

Profile: TypeAlias = Literal["default", "fast"]
NEVER: Final = 1 << 62  # a deadline that is never reached
UNKNOWN: Final = -1  # the age of an answer that is not known


@dataclass(frozen=True, slots=True)
class Timing:
    """Timeouts in milliseconds. An election starts after one to two `election_ms` without a
    leader."""

    election_ms: int
    heartbeat_ms: int
    session_ttl_ms: int
    retransmit_ms: int


TIMINGS: Final[Mapping[Profile, Timing]] = MappingProxyType(
    {
        "default": Timing(election_ms=1_000, heartbeat_ms=200, session_ttl_ms=10_000, retransmit_ms=2_000),
        "fast": Timing(election_ms=400, heartbeat_ms=80, session_ttl_ms=5_000, retransmit_ms=1_000),
    }
)


CALL_SECONDS: Final = 30.0  # how long a call waits for the cluster by default
SHUTDOWN_SECONDS: Final = 15.0  # how long running jobs may continue at a shutdown by default
LEASE_SECONDS: Final = (5, 24 * 3600)  # A shorter lease would not outlast the election of a leader.
ELECTION_MS_MIN: Final = 400
"""The election timeout cannot be lower, because a member often pauses for nearly this long when it
saves a snapshot or runs on a busy machine."""
ELECTIONS_PER_SESSION: Final = 5
"""A session must outlast this many election timeouts, so that a new leader renews the sessions of
workers before they have to stop their jobs."""
HEARTBEATS_PER_ELECTION: Final = 5
"""Heartbeats are most of what an idle cluster costs. TCP loses none, so a few are enough."""
STUCK_MS: Final = 3_000
STUCK_SHARE: Final = 0.3  # With a short lease, the client waits only for this share of it.


def stuck_ms(ttl_ms: int) -> int:
    """Return how long a member may owe an answer before its client tries another member."""
    return min(STUCK_MS, int(ttl_ms * STUCK_SHARE))


def election_range_ms(profile: Profile) -> tuple[int, int]:
    """Return the shortest and the longest election timeout that a member accepts."""
    return ELECTION_MS_MIN, TIMINGS[profile].session_ttl_ms // ELECTIONS_PER_SESSION
