"""Injects the faults that only quorker's members and their links have."""

from quorker_core.raft.roles import Leader
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.message_keys import FILTERED
from quorker_sim.core_engine.members.driver import SimMember, leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.sans_io.faults import End, Strike, missed
from quorker_sim.sans_io.network_faults import NetworkFaults
from quorker_sim.sans_io.node_faults import NodeFaults
from quorker_sim.world.clock import STOPPED_PPM
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind


class MemberFaults(NodeFaults[SimWorld, SimMember]):
    """Adds the faults of a member's process, disk and wall clock."""

    def strikes(self) -> dict[FaultKind, Strike]:
        return super().strikes() | {
            K.CRASH: self.crash, K.STOP: self.stop, K.SLOW_NODE: self.slow_node, K.SLOW_APPLIER: self.slow_applier,
            K.TRANSFER: self.transfer, K.CAMPAIGN: self.campaign, K.SNAPSHOT: self.snapshot,
            K.DISK_STALL: self.disk_stall, K.DISK_SLOW: self.disk_slow, K.FSYNC_ERROR: self.fsync_error,
            K.CLOCK_WRONG_FOR_GOOD: self.clock_wrong_for_good, K.WALL_SLEW: self.wall_slew,
            K.WALL_FREEZE: self.wall_freeze, K.WALL_STROBE: self.wall_strobe,
        }  # fmt: skip

    def crash(self, node: SimMember, fault: Fault) -> End | None:
        if node.raft is None:
            return missed
        leader = leader_of(self._nodes)
        role = leader.raft.acting_as if leader is not None and leader.raft is not None else None
        if isinstance(role, Leader) and role.transfer_to == node.id:
            self._world.note("successor died during the transfer")
        node.crash(fault.for_ns)
        return None

    def stop(self, node: SimMember, fault: Fault) -> End | None:
        if node.raft is None:
            return missed
        node.stop(fault.for_ns)
        return None

    def slow_node(self, node: SimMember, fault: Fault) -> End:
        """Slow a node down, so that each event takes it `amount` µs while other events wait."""
        event_ns = max(1, fault.amount) * 1_000
        slot_ns = max(event_ns, MS)

        def slot() -> int:
            node.crawl(slot_ns // event_ns)
            return slot_ns

        return self._repeat(slot, node.resume)

    def slow_applier(self, node: SimMember, fault: Fault) -> End:
        node.apply_ns = fault.amount
        return lambda: setattr(node, "apply_ns", self._world.subject.machine.apply_ns)

    def transfer(self, node: SimMember, fault: Fault) -> None:
        """Request a leadership transfer. Like an operator, this may address a member that does not
        lead."""
        addressed = self._nodes.get(fault.amount % (len(self._nodes) + 1)) or leader_of(self._nodes)
        if addressed is not None:
            addressed.ask(lambda raft: raft.transfer(node.id))

    def campaign(self, node: SimMember, _: Fault) -> None:
        node.ask(lambda raft: raft.campaign())

    def snapshot(self, node: SimMember, _: Fault) -> None:
        node.ask(lambda _: node.save_snapshot())

    # ------------------------------------------------------------------ disks

    def disk_stall(self, node: SimMember, _: Fault) -> End:
        node.disk.stall()
        return node.disk.resume

    def disk_slow(self, node: SimMember, fault: Fault) -> End:
        node.disk.slowness = fault.amount
        return lambda: setattr(node.disk, "slowness", 1)

    def fsync_error(self, node: SimMember, _: Fault) -> None:
        node.disk.failing = True

    # ------------------------------------------------------------------ clocks

    def clock_wrong_for_good(self, node: SimMember, fault: Fault) -> End:
        nodes = list(self._nodes.values()) if fault.target is Target.ALL else [node]

        def jump(by_ms: int) -> None:
            for each in nodes:
                each.clock.jump_wall(by_ms)

        jump(fault.amount)
        return lambda: jump(-fault.amount)

    def wall_slew(self, node: SimMember, fault: Fault) -> End:
        return self._slew(node, fault.amount)

    def wall_freeze(self, node: SimMember, _: Fault) -> End:
        return self._slew(node, STOPPED_PPM)

    def _slew(self, node: SimMember, ppm: int) -> End:
        node.clock.set_wall_rate(self._world.kernel.now, ppm)
        return lambda: node.clock.set_wall_rate(self._world.kernel.now, 0)

    def wall_strobe(self, node: SimMember, fault: Fault) -> End:
        """Make the node's wall clock jump forward and back by `amount` ms at random moments."""
        draw = Stream(self._world.case.seed, "strobe", fault.at_ns, fault.amount)
        ahead: list[int] = []

        def go_back() -> None:
            while ahead:
                node.clock.jump_wall(-ahead.pop())

        def flip() -> int:
            if ahead:
                go_back()
            else:
                ahead.append(fault.amount)
                node.clock.jump_wall(fault.amount)
            return draw.between(1, 40) * MS

        return self._repeat(flip, go_back)


class MemberLinkFaults(NetworkFaults[SimWorld, SimMember]):
    """Adds the faults of links that need Raft's messages or its leader."""

    def strikes(self) -> dict[FaultKind, Strike]:
        return super().strikes() | {K.FILTER: self.filter}

    def filter(self, node: SimMember, fault: Fault) -> End:
        """Loses one kind of message on all links of the target."""
        kind = tuple(FILTERED)[fault.amount % len(FILTERED)]
        hardships = self._world.network.hardships(self._around(node))

        def swallow(by: int) -> None:
            for hardship in hardships:
                hardship.swallowed[kind] = hardship.swallowed.get(kind, 0) + by

        swallow(1)
        return lambda: swallow(-1)

    def connection_reset(self, node: SimMember, _: Fault) -> None:
        """Also notify the senders."""
        super().connection_reset(node, _)
        others = [other for other in self._nodes.values() if other is not node]
        for sender, receiver in [pair for other in others for pair in ((node, other), (other, node))]:
            if sender.raft is not None:
                sender.on_connection_lost(receiver.id)

    def _target_now(self, node: SimMember, fault: Fault) -> SimMember:
        """If the target is "leader", each isolation hits the leader of that moment."""
        return (leader_of(self._nodes) if fault.target is Target.LEADER else None) or node
