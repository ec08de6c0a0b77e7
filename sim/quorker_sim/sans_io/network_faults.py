"""Defines the base class of all faults, and injects the network faults."""

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

import simpy
from simpy.events import ProcessGenerator

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Fault, FaultKind, Target
from quorker_sim.cases.fault_targets import Pairs, links_around, links_cut_by, peer_of, swizzled
from quorker_sim.core_engine.members.host import MemberHost, leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.network.message_keys import FILTERED
from quorker_sim.world.units import MS

End: TypeAlias = Callable[[], None]
Strike: TypeAlias = Callable[[MemberHost, Fault], End | None]
"""Begins a fault, and returns the function that ends it."""
K = FaultKind
PARTITIONS: Final = (K.ISOLATE, K.DEAF, K.MUTE, K.SPLIT, K.BRIDGE, K.LINK, K.RING)


def missed() -> None:
    """Stand in for the end of a fault that had no effect. A fault returns this function so that it
    is not counted."""


class Faults:
    """Provides the base class for a group of faults."""

    def __init__(self, world: SimWorld, nodes: Mapping[NodeId, MemberHost]) -> None:
        self._world = world
        self._nodes = nodes

    def strikes(self) -> dict[FaultKind, Strike]:
        """Return the method that starts each kind of fault of this group."""
        raise NotImplementedError

    def scan(self) -> None:
        """Check the effects of these faults at the end of the run."""

    def _repeat(self, act: Callable[[], int], heal: End) -> End:
        """Calls `act` now, and again after as many ns as it returns, until the fault ends."""
        world = self._world
        kernel = self._world.kernel
        ended = kernel.event()

        def repeat(pause: simpy.Timeout) -> ProcessGenerator:
            yield pause
            while not (ended.triggered or world.calm):
                yield kernel.timeout(act())

        def end() -> None:
            ended.succeed()
            heal()

        if not world.calm:
            kernel.process(repeat(kernel.timeout(act())))
        return end


class NetworkFaults(Faults):
    """Starts the faults of links. The network heals by itself at the end of the chaos phase."""

    def strikes(self) -> dict[FaultKind, Strike]:
        return {
            **dict.fromkeys(PARTITIONS, self._partition), K.FLAPPING: self.flapping, K.CLOG: self.clog,
            K.SWIZZLE: self.swizzle, K.FILTER: self.filter, K.THROTTLE: self.throttle,
            K.SLOW_PAIR: self.slow_pair, K.CONNECTION_RESET: self.connection_reset,
        }  # fmt: skip

    # ------------------------------------------------------------------ cuts

    def _partition(self, node: MemberHost, fault: Fault) -> End:
        return self._cut(links_cut_by(fault, node.id, list(self._nodes), self._world.case.seed))

    def _cut(self, pairs: Pairs) -> End:
        if not pairs:
            return missed
        network = self._world.network
        network.cut(pairs)
        return lambda: network.cut(pairs, by=-1)

    def flapping(self, node: MemberHost, fault: Fault) -> End:
        """Alternately isolate and reconnect the target, every `amount` ms. If the target is
        "leader", each isolation hits the leader of that moment."""
        cuts: list[End] = []

        def heal() -> None:
            while cuts:
                cuts.pop()()

        def flip() -> int:
            if cuts:
                heal()
            else:
                leader = leader_of(self._nodes) if fault.target is Target.LEADER else None
                cuts.append(self._cut(self._around(leader or node)))
            return max(fault.amount, 1) * MS

        return self._repeat(flip, heal)

    # ------------------------------------------------------------------ held messages

    def clog(self, node: MemberHost, _: Fault) -> End:
        pairs = self._around(node)
        self._world.network.clog(pairs)
        return lambda: self._world.network.unclog(pairs)

    def swizzle(self, _: MemberHost, fault: Fault) -> None:
        """Hold back the messages of half of the members from random moments on, and release the
        members in another order."""
        kernel = self._world.kernel
        for node_id, begin, end in swizzled(fault, list(self._nodes), self._world.case.seed):
            pairs = self._around(self._nodes[node_id])
            kernel.process(self._clog_between(pairs, kernel.timeout(begin), kernel.timeout(end)))

    def _clog_between(self, pairs: Pairs, begin: simpy.Timeout, end: simpy.Timeout) -> ProcessGenerator:
        yield begin
        if not self._world.calm:
            self._world.network.clog(pairs)
        yield end
        if not self._world.calm:
            self._world.network.unclog(pairs)

    # ------------------------------------------------------------------ degraded links

    def filter(self, node: MemberHost, fault: Fault) -> End:
        """Loses one kind of message on all links of the target."""
        kind = tuple(FILTERED)[fault.amount % len(FILTERED)]
        hardships = self._world.network.hardships(self._around(node))

        def swallow(by: int) -> None:
            for hardship in hardships:
                hardship.swallowed[kind] = hardship.swallowed.get(kind, 0) + by

        swallow(1)
        return lambda: swallow(-1)

    def throttle(self, node: MemberHost, fault: Fault) -> End:
        """Limits the target's links to `amount` bytes per second."""
        hardships = self._world.network.hardships(self._around(node))
        width = max(1, fault.amount)
        for hardship in hardships:
            hardship.widths.append(width)

        def end() -> None:
            for hardship in hardships:
                hardship.widths.remove(width)

        return end

    def slow_pair(self, node: MemberHost, fault: Fault) -> End:
        """Delays messages between two members by `amount` µs."""
        other = peer_of(fault, len(self._nodes))
        if other == node.id:
            return missed
        hardships = self._world.network.hardships([(node.id, other), (other, node.id)])

        def slow_down(by_ns: int) -> None:
            for hardship in hardships:
                hardship.slow_ns += by_ns

        slow_down(fault.amount * 1_000)
        return lambda: slow_down(-fault.amount * 1_000)

    def connection_reset(self, node: MemberHost, _: Fault) -> None:
        """Break the node's connections in both directions, even within a message, and notify the
        senders."""
        self._world.network.reset(self._around(node))
        others = [other for other in self._nodes.values() if other is not node]
        for sender, receiver in [pair for other in others for pair in ((node, other), (other, node))]:
            if sender.raft is not None:
                sender.on_connection_lost(receiver.id)

    def _around(self, node: MemberHost) -> Pairs:
        return links_around(node.id, list(self._nodes))


# ---------------------------------------------------------------------- which links a fault strikes
