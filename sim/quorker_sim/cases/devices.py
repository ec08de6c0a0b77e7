"""Defines the settings of a run's clocks, network and disks."""

from dataclasses import dataclass
from typing import Final

from quorker_sim.cases.fields import HOUR_MS, HOUR_NS, chance, one_of, within
from quorker_sim.world.units import MS, SECOND, US

FASTEST_PPM: Final = 90_000  # the largest rate error of any clock, at the start of a run or later
LATENCIES: Final = ("constant", "exponential", "heavy", "normal", "uniform")
GROUPED_MAX: Final = 1 << 30


@dataclass(frozen=True, slots=True)
class ClockKnobs:
    """The initial error of one clock. The list has the clocks of the nodes first, then those of the
    clients. Give a clock for every node, or no clocks at all."""

    rate_ppm: int = within(0, -FASTEST_PPM, FASTEST_PPM)  # how much too fast the monotonic clock runs
    wall_offset_ms: int = within(0, -365 * 24 * HOUR_MS, 365 * 24 * HOUR_MS)


@dataclass(frozen=True, slots=True)
class NetworkKnobs:
    """The network between members during the chaos phase, in which faults happen."""

    latency: str = one_of(*LATENCIES, default="uniform")
    median_ns: int = within(MS, 0, 10 * SECOND)  # one way, so half a round trip; it also delays clients
    loss_ppm: int = chance()
    duplicate_ppm: int = chance()
    late_ppm: int = chance()  # the share of messages that arrive up to `late_max` later
    late_max_ns: int = within(0, 0, HOUR_NS)
    in_order: bool = False  # as over one TCP connection: no message overtakes another of its link
    bytes_per_s: int = within(0, 0, 1 << 40)  # of each link; 0: unlimited
    queue_bytes: int = within(1 << 20, 0, 1 << 40)  # the send queue of a slow link; excess is dropped
    wire_bytes: bool = False  # messages pass through the codecs of the real protocol
    outlive_ppm: int = chance()  # of `Hosts`: the chance that a link's messages outlive their sender's crash


@dataclass(frozen=True, slots=True)
class DiskKnobs:
    """The members' disks during the chaos phase, in which faults happen."""

    latency: str = one_of(*LATENCIES, default="uniform")
    median_ns: int = within(200 * US, 0, 10 * SECOND)
    grouped_max: int = within(GROUPED_MAX, 1, GROUPED_MAX)  # records that one fsync may cover
    files: bool = False  # the real storage runs on simulated files
    segment_bytes: int = within(4_096, 1_024, 1 << 20)
    reserve_bytes: int = within(0, 0, 16 << 20)
