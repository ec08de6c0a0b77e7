"""Injects the faults of processes and clocks that strike any node."""

from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.subjects import Subject
from quorker_sim.sans_io.faults import End, Faults, Strike
from quorker_sim.sans_io.world import Node, World


class NodeFaults[WorldT: World[Subject], NodeT: Node](Faults[WorldT, NodeT]):
    """Wall clocks can jump, but monotonic clocks cannot."""

    def strikes(self) -> dict[FaultKind, Strike]:
        return {
            FaultKind.POWER_CUT: self.power_cut, FaultKind.PAUSE: self.pause, FaultKind.CLOCK_RATE: self.clock_rate,
            FaultKind.WALL_JUMP: self.wall_jump, FaultKind.WALL_STEP: self.wall_jump,
        }  # fmt: skip

    def power_cut(self, _: NodeT, fault: Fault) -> None:
        for node in self._nodes.values():
            node.crash(fault.for_ns)

    def pause(self, node: NodeT, _: Fault) -> End:
        node.pause()
        return node.resume

    def clock_rate(self, node: NodeT, fault: Fault) -> None:
        node.clock.set_rate(self._world.kernel.now, fault.amount)

    def wall_jump(self, node: NodeT, fault: Fault) -> None:
        node.clock.jump_wall(fault.amount)
