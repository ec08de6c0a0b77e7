"""Draws how long a packet of TCP takes, for members, clients and `Programs` alike.

The distribution is the `network` of the case. A fault that slows a link down adds its own delay,
which is in `StackWorld.delays`.
"""

from random import Random
from typing import Final

from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cluster.cases.deployments.faults import Link
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.world.randomness import LATENCIES, latency_ns
from quorker_sim.world.units import SECOND, US

REPEAT_SECONDS: Final = 0.2  # Linux repeats a lost packet after this time and a round trip.
REPEAT_SECONDS_MAX: Final = 20
FAST_NETWORK: Final = NetworkKnobs("exponential", 100 * US)  # in the `fast_periods` of a case


def packet_seconds(world: StackWorld, draw: Random) -> float:
    """Draw the seconds that a packet takes. A fast period ends the delay of all packets."""
    seconds = _drawn_seconds(world.case.network, draw)
    if not world.subject.fast_periods:
        return seconds
    until_fast_ns = SECOND // 2 - (world.now_ns() - world.origin_ns) % SECOND
    return min(seconds, max(until_fast_ns, 0) / SECOND + _drawn_seconds(FAST_NETWORK, draw))


def lost_seconds(world: StackWorld, draw: Random, link: Link) -> float:
    """Draw how long TCP needs to repeat a packet on a lossy link. It doubles its timeout."""
    seconds = 0.0
    if link in world.losses:
        timeout = REPEAT_SECONDS + 2 * world.delays.get(link, (0, 0))[0]
        while any(draw.random() < share for share in world.losses[link]) and seconds < REPEAT_SECONDS_MAX:
            seconds += timeout
            timeout *= 2
    return seconds


def _drawn_seconds(knobs: NetworkKnobs, draw: Random) -> float:
    return latency_ns(LATENCIES[knobs.latency], knobs.median_ns, draw.getrandbits(16)) / SECOND
