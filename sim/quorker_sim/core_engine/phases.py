"""Runs the phases of every run: faults, recovery, a power cut, and a check of the disks.

Each phase is a simpy process. Beside it run the processes of the nemesis and of the workload.
Subclasses in `cluster` and `jobs_cluster` define the replicated state and its clients.
"""

from abc import abstractmethod
from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import simpy
from simpy.events import ProcessGenerator

from quorker_core.raft.messages import ConfState, HardState, NodeId, SnapshotMeta
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs, DiskKnobs
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.long_work import event_budget, waiting_ns
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.cluster.cases.subjects import OnCore
from quorker_sim.cluster.cases.variants import obstacle
from quorker_sim.core_engine.faults.nemesis import MemberNemesis
from quorker_sim.core_engine.members.driver import SimMember
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.steady import Steadiness
from quorker_sim.disks.file_disk import FileDisk
from quorker_sim.disks.record_disk import DurableLog, SimDisk, SnapshotState
from quorker_sim.oracles.raft_checks import FIRST, Oracles
from quorker_sim.sans_io.faults import Strike
from quorker_sim.sans_io.nodes_run import NodesRun, Recovery
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.stories.trace import Trace, What
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import Callback
from quorker_sim.world.phrases import format_instant
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import fill, member
from quorker_sim.world.units import US
from quorker_sim.world.violation import budget_spent

DELIVERED: Final = int(What.DELIVERED)
OF_CONNECTIONS: Final = (FaultKind.CONNECTION_RESET, FaultKind.UPGRADE, FaultKind.DOWNGRADE)
HEALTHY_DISK: Final = DiskKnobs(latency="uniform", median_ns=100 * US)


class Phases[MemberT: SimMember](NodesRun[SimWorld, MemberT]):
    """Builds the nodes of one case and drives them through the phases of a run. Call `run` only
    once."""

    empty_state: SnapshotState  # the snapshot's content before any entry is applied

    def __init__(self, case: Case[OnCore], trace: Trace) -> None:
        self.case = case
        self._first = ConfState(voters=tuple(range(1, case.subject.voters + 1)))
        durables = {node_id: self._formatted(node_id) for node_id in case.nodes}
        self.world = SimWorld(case, trace, self._deliver, Oracles(durables))
        if any(fault.kind in OF_CONNECTIONS for fault in case.plan):
            self.world.network.connect()
        self.prepare()
        self.nodes = {node_id: self._build(node_id, durables[node_id]) for node_id in case.nodes}
        self.nemesis = MemberNemesis(self.world, self.nodes, self.strikes(), self.job_holder)

    # ------------------------------------------------------------------ for subclasses

    def prepare(self) -> None:
        """Create the objects that all nodes share, before the nodes are built."""

    @abstractmethod
    def node(self, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> MemberT: ...

    def strikes(self) -> Mapping[FaultKind, Strike]:
        """Return the functions that inject faults into targets other than members, by kind of
        fault."""
        return {}

    def job_holder(self) -> int:
        """Return the number of the client that holds a job, or 0."""
        return 0

    @abstractmethod
    def recovery(self, core: list[NodeId]) -> Recovery:
        """Prepare the recovery phase for the members in `core`, and return the object that watches
        it."""

    @abstractmethod
    def scan(self) -> None:
        """Checks what the disks return after a power cut."""

    # ------------------------------------------------------------------ the phases

    def run(self) -> None:
        """Runs all phases and checks the disks. Raises Violation."""
        with resized(self.case.subject.sizes):
            self.live()
            self._check_disks()

    def live(self) -> None:
        """Runs all phases and leaves the members running. Raises Violation."""
        self.suffer()
        self.phase("calm", self.case.calm_ns, self.begin_recovery(), waiting_ns(self.case))
        self._demand_steadiness()

    def _check_disks(self) -> None:
        """Cut the power of all members, and check what their disks hold."""
        for node in self.nodes.values():
            node.crash(None)
            node.disk.scan()
        self.nemesis.scan()
        self.world.oracles.scan()
        self.scan()

    def _demand_steadiness(self) -> None:
        """Run the steady phase, which checks leader stability and failover, if the case has that
        phase."""
        if self.case.subject.steady and not obstacle(self.case):
            steadiness = Steadiness(self.world, self.nodes)
            self.phase("steady", steadiness.longest_ns, steadiness)

    def suffer(self) -> None:
        """Start the cluster and run only the chaos phase. Raise `Violation` if a guarantee
        breaks."""
        self.start()
        self.phase("chaos", self.case.chaos_ns)

    def start(self) -> None:
        """Start the members, and the simpy processes that run the case's operations and faults."""
        for node in self.nodes.values():
            node.start()
        self.begin()
        self.nemesis.start()

    def _formatted(self, node_id: NodeId) -> DurableLog:
        """Return a node's disk as it is before the first start. The disks of the initial members
        list all initial members, and those of spare nodes list nobody."""
        if node_id > self.case.subject.voters:
            return DurableLog(HardState(), SnapshotMeta(), self.empty_state)
        first = SnapshotMeta(FIRST, 1, self._first)
        return DurableLog(HardState(1, 0, FIRST), first, self.empty_state)

    def _build(self, node_id: NodeId, durable: DurableLog) -> MemberT:
        case = self.case
        clock = case.clocks[node_id - 1] if case.clocks else ClockKnobs()
        kind = FileDisk if case.disk.files else SimDisk
        disk = kind(self.world.kernel, case.seed, node_id, case.disk, durable)
        return self.node(node_id, NodeClock(clock.rate_ppm, clock.wall_offset_ms), disk)

    def _deliver(self, call: Callback) -> None:
        source, target, item = call.payload
        node = self.nodes.get(target)
        if node is not None:
            world = self.world
            world.trace.record(world.kernel.now, DELIVERED, target, source)
            node.deliver(item)

    def phase(self, name: str, length_ns: int, goal: Recovery | None = None, extra_ns: int = 0) -> None:
        """Run a phase for `length_ns`, or until `goal` is reached. Raise a violation if the goal is
        not reached in time, or if too many events indicate a livelock. The goal may take `extra_ns`
        longer, which the digest of the run leaves out."""
        kernel = self.world.kernel
        budget = event_budget(self.case, length_ns + extra_ns)
        self.world.trace.record(kernel.now, What.PHASE, 0, length_ns)
        if goal is None:
            phase = kernel.process(self._last_for(length_ns))
        else:
            phase = kernel.process(goal.watch())
            kernel.process(self._limit(phase, length_ns + extra_ns, goal))
        if not kernel.finish(phase, budget):
            raise budget_spent(
                f"the {name} phase uses up its {budget} events by {format_instant(kernel.now)}"
            )

    def _last_for(self, length_ns: int) -> ProcessGenerator:
        yield self.world.kernel.timeout(length_ns)

    def _limit(self, phase: simpy.Process, length_ns: int, goal: Recovery) -> ProcessGenerator:
        yield self.world.kernel.timeout(length_ns)
        if phase.is_alive:
            raise goal.verdict()

    def heal(self) -> None:
        """Make the disks fast too."""
        super().heal()
        for node in self.nodes.values():
            node.disk.knobs = HEALTHY_DISK

    def restart(self, node: MemberT) -> None:
        node.disk.heal()
        node.apply_ns = 0
        node.clock.set_wall_rate(self.world.kernel.now, 0)
        node.resume()
        if node.raft is None:
            node.start()

    def begin_recovery(self) -> Recovery:
        """End all faults. Some members may stay down permanently."""
        case = self.case
        self.end_faults()
        draw = Stream(case.seed, "calm")
        lost = draw.sample(list(self.nodes), case.subject.dead_in_calm)
        for node_id in lost:
            self._lose(node_id, draw)
        return self.recovery([node_id for node_id in self.nodes if node_id not in lost])

    def _lose(self, node_id: NodeId, draw: Stream) -> None:
        """Keep a member crashed, or unable to receive or to send. A member stays running only if
        PreVote and CheckQuorum are on, because it could otherwise disrupt the cluster (§9.6)."""
        network = self.world.network
        knobs = self.case.subject.raft
        way = draw.below(3) if knobs.pre_vote and knobs.check_quorum else 0
        story = self.world.trace.story
        if story is not None:
            state = ("dead", "deaf", "mute")[way]
            story.begin(
                NEMESIS,
                EventKind.FAULT,
                fill("{} stays {}", member(node_id), state),
                fault=state,
                node=node_id,
            )
        if way == 0:
            self.nodes[node_id].crash(None)
        elif way == 1:
            network.cut([(other, node_id) for other in self.nodes])
        else:
            network.cut([(node_id, other) for other in self.nodes])


AnyPhases: TypeAlias = Phases[Any]
"""A simulated cluster with any kind of members."""
