"""Says which links and peers a fault strikes, on both engines and on real processes."""

from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import TypeAlias

from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.world.randomness import Stream

K = FaultKind
Pairs: TypeAlias = list[tuple[int, int]]


def links_cut_by(fault: Fault, node: int, nodes: Sequence[int], seed: int) -> Pairs:
    """Return the directed links that a partition cuts if its target is `node`."""
    match fault.kind:
        case K.DEAF:
            return [pair for pair in links_around(node, nodes) if pair[1] == node]
        case K.MUTE:
            return [pair for pair in links_around(node, nodes) if pair[0] == node]
        case K.SPLIT:
            return links_across(fault.amount, nodes)
        case K.BRIDGE:
            return [pair for pair in links_across(fault.amount, nodes) if node not in pair]
        case K.LINK:
            peer = peer_of(fault, len(nodes))
            return [] if peer == node else [(node, peer)]
        case K.RING:
            return unseen(draws_of(fault, seed).sample(nodes, len(nodes)))
        case _:
            return links_around(node, nodes)


def links_around(node: int, nodes: Sequence[int]) -> Pairs:
    others = [other for other in nodes if other != node]
    return [(other, node) for other in others] + [(node, other) for other in others]


def links_across(sides: int, nodes: Sequence[int]) -> Pairs:
    """Return all links between two groups. Bit i of `sides` is the group of node i."""
    return [(one, other) for one, other in permutations(nodes, 2) if (sides >> one ^ sides >> other) & 1]


def peer_of(fault: Fault, count: int) -> int:
    """Return the other end of a fault between two of `count` members."""
    return fault.peer or fault.amount % count + 1


def draws_of(fault: Fault, seed: int) -> Stream:
    return Stream(seed, "fault", fault.kind, fault.at_ns, fault.amount)


def swizzled(fault: Fault, nodes: Sequence[int], seed: int) -> Iterator[tuple[int, int, int]]:
    """Yield each member whose messages a `swizzle` fault holds back, with the nanoseconds until the
    hold begins and until it ends."""
    draw = draws_of(fault, seed)
    half = max(1, fault.for_ns // 2)
    for node in draws_of(fault, seed).sample(nodes, (len(nodes) + 1) // 2):
        yield node, draw.below(min(half, 1 << 32)), half + draw.below(min(half, 1 << 32))


def unseen(ring: Sequence[int]) -> Pairs:
    """Return the links to cut so that each member reaches a majority, but no two members reach the
    same majority."""
    count = len(ring)
    majority = count // 2 + 1
    received = {
        (ring[(position + step) % count], ring[position])
        for position in range(count)
        for step in range(-((majority - 1) // 2), majority // 2 + 1)
    }
    return [(one, other) for one in ring for other in ring if one != other and (one, other) not in received]
