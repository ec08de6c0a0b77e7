"""Injects the faults of links."""

from typing import Final

import simpy
from simpy.events import ProcessGenerator

from quorker_sim.cases.fault_targets import Pairs, links_around, links_cut_by, peer_of, swizzled
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.subjects import Subject
from quorker_sim.sans_io.faults import End, Faults, Strike, missed
from quorker_sim.sans_io.world import Node, World
from quorker_sim.world.units import MS

K = FaultKind
PARTITIONS: Final = (K.ISOLATE, K.DEAF, K.MUTE, K.SPLIT, K.BRIDGE, K.LINK, K.RING)


class NetworkFaults[WorldT: World[Subject], NodeT: Node](Faults[WorldT, NodeT]):
    """Starts the faults of links. The network heals by itself at the end of the chaos phase."""

    def strikes(self) -> dict[FaultKind, Strike]:
        return {
            **dict.fromkeys(PARTITIONS, self._partition), K.FLAPPING: self.flapping, K.CLOG: self.clog,
            K.SWIZZLE: self.swizzle, K.THROTTLE: self.throttle,
            K.SLOW_PAIR: self.slow_pair, K.CONNECTION_RESET: self.connection_reset,
        }  # fmt: skip

    # ------------------------------------------------------------------ cuts

    def _partition(self, node: NodeT, fault: Fault) -> End:
        return self._cut(links_cut_by(fault, node.id, list(self._nodes), self._world.case.seed))

    def _cut(self, pairs: Pairs) -> End:
        if not pairs:
            return missed
        network = self._world.network
        network.cut(pairs)
        return lambda: network.cut(pairs, by=-1)

    def flapping(self, node: NodeT, fault: Fault) -> End:
        """Alternately isolate and reconnect the target, every `amount` ms."""
        cuts: list[End] = []

        def heal() -> None:
            while cuts:
                cuts.pop()()

        def flip() -> int:
            if cuts:
                heal()
            else:
                cuts.append(self._cut(self._around(self._target_now(node, fault))))
            return max(fault.amount, 1) * MS

        return self._repeat(flip, heal)

    def _target_now(self, node: NodeT, fault: Fault) -> NodeT:
        """Return the node that a repeated fault strikes at this moment."""
        return node

    # ------------------------------------------------------------------ held messages

    def clog(self, node: NodeT, _: Fault) -> End:
        pairs = self._around(node)
        self._world.network.clog(pairs)
        return lambda: self._world.network.unclog(pairs)

    def swizzle(self, _: NodeT, fault: Fault) -> None:
        """Hold back the messages of half of the nodes from random moments on, and release the
        nodes in another order."""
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

    def throttle(self, node: NodeT, fault: Fault) -> End:
        """Limits the target's links to `amount` bytes per second."""
        hardships = self._world.network.hardships(self._around(node))
        width = max(1, fault.amount)
        for hardship in hardships:
            hardship.widths.append(width)

        def end() -> None:
            for hardship in hardships:
                hardship.widths.remove(width)

        return end

    def slow_pair(self, node: NodeT, fault: Fault) -> End:
        """Delays messages between two nodes by `amount` µs."""
        other = peer_of(fault, len(self._nodes))
        if other == node.id:
            return missed
        hardships = self._world.network.hardships([(node.id, other), (other, node.id)])

        def slow_down(by_ns: int) -> None:
            for hardship in hardships:
                hardship.slow_ns += by_ns

        slow_down(fault.amount * 1_000)
        return lambda: slow_down(-fault.amount * 1_000)

    def connection_reset(self, node: NodeT, _: Fault) -> None:
        """Break the node's connections in both directions, even within a message."""
        self._world.network.reset(self._around(node))

    def _around(self, node: NodeT) -> Pairs:
        return links_around(node.id, list(self._nodes))
