"""Performs a case's plan of faults, and ends them all before the recovery."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from simpy.events import ProcessGenerator

from quorker_core.raft.messages import NodeId
from quorker_core.raft.roles import Leader
from quorker_sim.cases.case import Fault, FaultKind, Target
from quorker_sim.cases.fault_rules import length_of
from quorker_sim.cases.fault_table import OF_NO_MEMBER
from quorker_sim.cases.fault_targets import peer_of
from quorker_sim.cases.fault_words import MEMBERS, NO_HOLDER, describe_fault
from quorker_sim.cases.overlapping_faults import Overlaps
from quorker_sim.core_engine.faults.disk_damage import FileFaults, LogDamage
from quorker_sim.sans_io.network_faults import End, Faults, NetworkFaults, Strike, missed
from quorker_sim.core_engine.members.host import MemberHost, leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.stories.events import NEMESIS, NOTHING, EventKind
from quorker_sim.stories.trace import What
from quorker_sim.world.clock import STOPPED_PPM
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

K = FaultKind
STRIKE_LATE: Final = frozenset({K.ROLL_BACK})
"""These faults take effect late or not at all, so they count for coverage only when the effect
happens."""


class Nemesis:
    """Runs each fault of a case as a simpy process. A fault ends after its duration, or when the
    chaos phase of the run ends."""

    def __init__(
        self,
        world: SimWorld,
        nodes: Mapping[NodeId, MemberHost],
        others: Mapping[FaultKind, Strike],
        client_of: Callable[[Fault], str],
        job_holder: Callable[[], int],
    ) -> None:
        """Prepare the faults. `others` has the functions for faults whose target is not a
        member, and `client_of` names the client that such a fault strikes. `job_holder` returns
        the number of the client that holds a job, or 0."""
        self.node_words = MEMBERS
        self._client_of = client_of
        self._job_holder = job_holder
        self._world = world
        self._nodes = nodes
        self._overlaps = Overlaps(world.subject.overlapping)
        damage = FileFaults if world.case.disk.files else LogDamage
        self._faults = [kind(world, nodes) for kind in (NetworkFaults, HostFaults, damage)]
        self._strikes: dict[FaultKind, Strike] = {}
        for strikes in (*(faults.strikes() for faults in self._faults), others):
            self._strikes.update(strikes)

    def start(self) -> None:
        for position, fault in enumerate(self._world.case.plan):
            self._world.kernel.process(self._perform(fault, length_of(fault, self._world.case), position))

    def schedule(self, fault: Fault, position: int | None = None) -> None:
        """Perform a fault at its time. `position` is its place in the plan, if it has one."""
        self._world.kernel.process(self._perform(fault, fault.for_ns, position))

    def end_all(self) -> None:
        """Heals disks, resumes frozen processes and restarts dead ones."""
        self._world.calm = True
        for node in self._nodes.values():
            node.disk.heal()
            node.apply_ns = 0
            node.clock.set_wall_rate(self._world.kernel.now, 0)
            node.resume()
            if node.raft is None:
                node.start()

    def scan(self) -> None:
        """Checks the damage at the end of the run."""
        for faults in self._faults:
            faults.scan()

    def _perform(self, fault: Fault, length_ns: int, position: int | None) -> ProcessGenerator:
        """Wait for the fault's time, inject it, wait for its duration, and heal it. The story
        tells `length_ns`, which is shorter if the chaos phase ends first."""
        world = self._world
        yield world.kernel.until(fault.at_ns)
        if fault.target is Target.HOLDER:
            fault = replace(fault, client=self._job_holder())
        node = self._target(fault)
        event = self._record(fault, node, length_ns)
        end = self._strike(fault, node, position)
        if end is None:
            return
        end = self._overlaps.begin(fault.kind, self._name_of(fault, node), end)
        yield world.kernel.timeout(fault.for_ns)
        if world.calm:
            return
        if world.trace.story is not None:
            world.trace.story.fault_ends(event)
        end()

    def _name_of(self, fault: Fault, node: MemberHost) -> str:
        if _finds_no_holder(fault):
            return NO_HOLDER
        return self._client_of(fault) if fault.kind in OF_NO_MEMBER else f"n{node.id}"

    def _record(self, fault: Fault, node: MemberHost, length_ns: int) -> int:
        """Record that the fault begins, and return the number of its event in the story."""
        trace = self._world.trace
        trace.record(self._world.kernel.now, What.FAULT, node.id, len(fault.kind), fault.for_ns)
        if trace.story is None:
            return NOTHING
        target = 0 if fault.kind in OF_NO_MEMBER else node.id
        nodes = list(self._nodes)
        told = replace(fault, for_ns=length_ns)
        who = self._name_of(fault, node)
        start = describe_fault(told, who, peer_of(fault, len(nodes)), nodes, self.node_words)
        return trace.story.enter(NEMESIS, EventKind.FAULT, start, node=target, **start.details(length_ns))

    def _strike(self, fault: Fault, node: MemberHost, position: int | None) -> End | None:
        """Begin the fault, and return the function that ends it, if it needs one."""
        strike = self._strikes.get(fault.kind)
        end = strike(node, fault) if strike is not None and not _finds_no_holder(fault) else missed
        if end is missed:
            if self._world.trace.story is not None:
                self._world.trace.story.events[-1].details["missed"] = 1
            return None
        if fault.kind is K.PAUSE and not node.paused:
            return end
        self._world.begun.add(position)
        if fault.kind not in STRIKE_LATE:
            self._world.note(f"fault {fault.kind}")
        return end

    def _target(self, fault: Fault) -> MemberHost:
        leader = leader_of(self._nodes)
        named = self._nodes[fault.node]
        if fault.target is Target.LEADER and leader is not None:
            return leader
        if fault.target is Target.LEADER and fault.kind not in OF_NO_MEMBER:
            self._world.note("no leader to strike")
        if fault.target is Target.FOLLOWER and named is leader:
            return self._nodes[fault.node % len(self._nodes) + 1]
        return named


def _finds_no_holder(fault: Fault) -> bool:
    return fault.target is Target.HOLDER and not fault.client


class HostFaults(Faults):
    """Injects the faults of processes, disks and clocks. Wall clocks can jump, but monotonic clocks
    cannot."""

    def strikes(self) -> dict[FaultKind, Strike]:
        return {
            FaultKind.CRASH: self.crash, FaultKind.STOP: self.stop, FaultKind.POWER_CUT: self.power_cut,
            FaultKind.PAUSE: self.pause, FaultKind.SLOW_NODE: self.slow_node,
            FaultKind.SLOW_APPLIER: self.slow_applier, FaultKind.TRANSFER: self.transfer,
            FaultKind.CAMPAIGN: self.campaign, FaultKind.SNAPSHOT: self.snapshot,
            FaultKind.DISK_STALL: self.disk_stall, FaultKind.DISK_SLOW: self.disk_slow,
            FaultKind.FSYNC_ERROR: self.fsync_error, FaultKind.CLOCK_RATE: self.clock_rate,
            FaultKind.WALL_JUMP: self.wall_jump, FaultKind.WALL_STEP: self.wall_jump,
            FaultKind.CLOCK_WRONG_FOR_GOOD: self.clock_wrong_for_good, FaultKind.WALL_SLEW: self.wall_slew,
            FaultKind.WALL_FREEZE: self.wall_freeze, FaultKind.WALL_STROBE: self.wall_strobe,
        }  # fmt: skip

    def crash(self, node: MemberHost, fault: Fault) -> End | None:
        if node.raft is None:
            return missed
        leader = leader_of(self._nodes)
        role = leader.raft.acting_as if leader is not None and leader.raft is not None else None
        if isinstance(role, Leader) and role.transfer_to == node.id:
            self._world.note("successor died during the transfer")
        node.crash(fault.for_ns)
        return None

    def stop(self, node: MemberHost, fault: Fault) -> End | None:
        if node.raft is None:
            return missed
        node.stop(fault.for_ns)
        return None

    def power_cut(self, _: MemberHost, fault: Fault) -> None:
        for node in self._nodes.values():
            node.crash(fault.for_ns)

    def pause(self, node: MemberHost, _: Fault) -> End:
        node.pause()
        return node.resume

    def slow_node(self, node: MemberHost, fault: Fault) -> End:
        """Slow a node down, so that each event takes it `amount` µs while other events wait."""
        event_ns = max(1, fault.amount) * 1_000
        slot_ns = max(event_ns, MS)

        def slot() -> int:
            node.crawl(slot_ns // event_ns)
            return slot_ns

        return self._repeat(slot, node.resume)

    def slow_applier(self, node: MemberHost, fault: Fault) -> End:
        node.apply_ns = fault.amount
        return lambda: setattr(node, "apply_ns", self._world.subject.machine.apply_ns)

    def transfer(self, node: MemberHost, fault: Fault) -> None:
        """Request a leadership transfer. Like an operator, this may address a member that does not
        lead."""
        addressed = self._nodes.get(fault.amount % (len(self._nodes) + 1)) or leader_of(self._nodes)
        if addressed is not None:
            addressed.ask(lambda raft: raft.transfer(node.id))

    def campaign(self, node: MemberHost, _: Fault) -> None:
        node.ask(lambda raft: raft.campaign())

    def snapshot(self, node: MemberHost, _: Fault) -> None:
        node.ask(lambda _: node.save_snapshot())

    # ------------------------------------------------------------------ disks

    def disk_stall(self, node: MemberHost, _: Fault) -> End:
        node.disk.stall()
        return node.disk.resume

    def disk_slow(self, node: MemberHost, fault: Fault) -> End:
        node.disk.slowness = fault.amount
        return lambda: setattr(node.disk, "slowness", 1)

    def fsync_error(self, node: MemberHost, _: Fault) -> None:
        node.disk.failing = True

    # ------------------------------------------------------------------ clocks

    def clock_rate(self, node: MemberHost, fault: Fault) -> None:
        node.clock.set_rate(self._world.kernel.now, fault.amount)

    def wall_jump(self, node: MemberHost, fault: Fault) -> None:
        node.clock.jump_wall(fault.amount)

    def clock_wrong_for_good(self, node: MemberHost, fault: Fault) -> End:
        nodes = list(self._nodes.values()) if fault.target is Target.ALL else [node]

        def jump(by_ms: int) -> None:
            for each in nodes:
                each.clock.jump_wall(by_ms)

        jump(fault.amount)
        return lambda: jump(-fault.amount)

    def wall_slew(self, node: MemberHost, fault: Fault) -> End:
        return self._slew(node, fault.amount)

    def wall_freeze(self, node: MemberHost, _: Fault) -> End:
        return self._slew(node, STOPPED_PPM)

    def _slew(self, node: MemberHost, ppm: int) -> End:
        node.clock.set_wall_rate(self._world.kernel.now, ppm)
        return lambda: node.clock.set_wall_rate(self._world.kernel.now, 0)

    def wall_strobe(self, node: MemberHost, fault: Fault) -> End:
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
