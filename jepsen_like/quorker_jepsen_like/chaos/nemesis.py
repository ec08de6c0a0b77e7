"""Draws a list of faults from a seed, and injects them one after the other."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

import trio

from quorker_jepsen_like.chaos.cluster import VOTERS, ChaosCluster
from quorker_jepsen_like.report import Injected

JUMPS_SECONDS: Final = (-86_400, -3_600, -5, 5, 3_600, 86_400)


class ChaosKind(StrEnum):
    """Names the kinds of faults."""

    ISOLATE = "isolate"
    CUT_LINK = "cut-link"
    PAUSE = "pause"
    CLOCK = "clock"
    POWER_CUT = "power-cut"
    BLACKOUT = "blackout"
    REPLACE = "replace"


@dataclass(frozen=True, slots=True)
class ChaosFault:
    """Describes a planned fault. `target` is 0 for the leader, 1 for the first follower, and so
    on."""

    kind: ChaosKind
    target: int
    after_seconds: float
    seconds: float
    jump_seconds: int


def draw_faults(seed: int, count: int, kinds: Sequence[ChaosKind] = tuple(ChaosKind)) -> list[ChaosFault]:
    """Return the faults of a seed. Every kind occurs before any kind occurs again."""
    random = Random(seed)
    order = list[ChaosKind]()
    while len(order) < count:
        order += random.sample(kinds, len(kinds))
    return [
        ChaosFault(
            kind,
            target=random.choice((0, random.randrange(1, VOTERS))),
            after_seconds=round(random.uniform(0.2, 1.5), 2),
            seconds=round(random.uniform(0.5, 2.5), 2),
            jump_seconds=random.choice(JUMPS_SECONDS),
        )
        for kind in order[:count]
    ]


async def inject(cluster: ChaosCluster, fault: ChaosFault, log: list[Injected]) -> None:
    """Inject a fault, add it to `log`, and heal it. A wrong clock is not set back."""
    await trio.sleep(fault.after_seconds)
    leader = await cluster.wait_leader()
    members = sorted(cluster.addresses, key=lambda node: node != leader)
    nodes = members if fault.kind is ChaosKind.BLACKOUT else [members[fault.target]]
    if fault.kind is ChaosKind.CUT_LINK:
        nodes.append(members[fault.target - 1])
    log.append(entry := Injected(fault.kind, nodes, trio.current_time(), trio.current_time()))
    try:
        detail = await _begin(cluster, fault, nodes)
        await trio.sleep(0 if fault.kind is ChaosKind.REPLACE else fault.seconds)
        _require_alive(cluster, nodes if fault.kind in (ChaosKind.POWER_CUT, ChaosKind.BLACKOUT) else [])
        await cluster.recover()
        entry.detail = detail
    finally:
        entry.ended = trio.current_time()


def _require_alive(cluster: ChaosCluster, killed: list[int]) -> None:
    if dead := cluster.addresses.keys() - {*cluster.running, *killed}:
        raise RuntimeError(f"the members {sorted(dead)} exited without being killed: see their logs")


async def _begin(cluster: ChaosCluster, fault: ChaosFault, nodes: list[int]) -> str:
    node = nodes[0]
    other = nodes[-1]
    match fault.kind:
        case ChaosKind.ISOLATE | ChaosKind.CUT_LINK:
            pairs = cluster.links.around(node) if node == other else [(node, other), (other, node)]
            for link in cluster.links.of(pairs):
                link.cut()
            return ""
        case ChaosKind.PAUSE:
            cluster.pause(node)
            return ""
        case ChaosKind.CLOCK:
            controls = cluster.controls[node]
            controls.jump_wall(1000 * fault.jump_seconds - controls.orders.wall.ahead_ns / 1e6)
            return f"the wall clock stays off by {fault.jump_seconds:+} s"
        case ChaosKind.POWER_CUT | ChaosKind.BLACKOUT:
            return f"at least {await cluster.cut_power(nodes)} unsynced bytes were lost"
        case ChaosKind.REPLACE:
            nodes.append(await cluster.replace(node))
            return f"member {nodes[-1]} replaced member {node}"
