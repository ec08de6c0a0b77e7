"""Draws the world of a case from a seed: its network, its clocks and single faults."""

from collections.abc import Sequence
from dataclasses import replace

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import LATENCIES, ClockKnobs, NetworkKnobs
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Point, Target, Trap
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, US


def draw_network(draw: Stream, chaos_ns: int) -> NetworkKnobs:
    return NetworkKnobs(
        latency=draw.choice(LATENCIES),
        median_ns=draw.log_uniform(100 * US, 8 * MS),
        loss_ppm=draw.choice((0, 0, 1_000, 20_000, 150_000)),
        duplicate_ppm=draw.choice((0, 0, 5_000, 100_000, 300_000)),
        late_ppm=draw.choice((0, 0, 5_000, 50_000, 300_000)),
        late_max_ns=draw.log_uniform(10 * MS, max(20 * MS, chaos_ns)),
        in_order=draw.chance(300_000),
    )


def draw_clocks(draw: Stream, count: int) -> tuple[ClockKnobs, ...]:
    if draw.chance(400_000):
        return count * (ClockKnobs(),)
    spread = draw.choice((200, 20_000, 90_000))
    return tuple(
        ClockKnobs(draw.between(-spread, spread), draw.between(-100_000, 100_000)) for _ in range(count)
    )


def draw_fault(draw: Stream, case: Case, kinds: Sequence[FaultKind], *, small: bool = False) -> Fault:
    """Return a random fault of one of these kinds. With `small`, every order of magnitude of the
    amount is equally likely."""
    kind = draw.choice(kinds)
    low, high = rule_of(kind).bounds
    return Fault(
        at_ns=draw.between(0, case.chaos_ns // MS) * MS,
        kind=kind,
        for_ns=draw.log_uniform(MS, case.chaos_ns),
        target=draw.choice((Target.LEADER, Target.LEADER, Target.FOLLOWER, Target.ANY)),
        node=draw.between(1, len(case.nodes)),
        amount=draw.log_uniform(low, high) if small and low > 0 else draw.between(low, high),
    )


def draw_some(draw: Stream, case: Case, kinds: Sequence[FaultKind], count_max: int) -> list[Fault]:
    """Return a few faults of one or two of these kinds."""
    some = draw.sample(kinds, draw.between(1, 2))
    count = draw.log_uniform(1, max(1, count_max))
    return [draw_fault(draw, case, some, small=True) for _ in range(count)]


def narrowed(network: NetworkKnobs, draw: Stream) -> NetworkKnobs:
    """Return the network, for some seeds with links that have little bandwidth."""
    if not draw.chance(100_000):
        return network
    width = draw.log_uniform(20_000, 20_000_000)
    return replace(network, bytes_per_s=width, queue_bytes=draw.log_uniform(8 << 10, 1 << 20))


def draw_trap(draw: Stream, points: Sequence[Point], chaos_ns: int) -> Trap:
    return Trap(draw.choice(points), draw.log_uniform(1, 60), draw.log_uniform(MS, chaos_ns // 4))
