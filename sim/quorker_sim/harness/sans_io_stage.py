"""Runs the timeline of a `Simulation` on nodes that do no I/O themselves."""

from abc import abstractmethod

from simpy.events import ProcessGenerator

from quorker_sim.cases.subjects import Subject, UsersSimulation
from quorker_sim.harness.phases import Timeline
from quorker_sim.sans_io.nodes_run import NodesRun
from quorker_sim.sans_io.world import Node, World
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import budget_spent


class SansIoStage[WorldT: World[Subject], NodeT: Node](NodesRun[WorldT, NodeT]):
    """Implements `Stage`, and leads a run by a `Timeline`."""

    timeline: Timeline
    starts_cold = True
    write_failure = "fsync failed"

    @property
    def subject(self) -> UsersSimulation:
        return self.world.case.of(UsersSimulation).subject

    @abstractmethod
    def unready(self) -> str: ...

    def is_undisturbed(self) -> bool:
        """These nodes lose messages as soon as the setup has ended."""
        return False

    @property
    def first_nodes(self) -> list[NodeT]:
        """Return the nodes that run in the setup. A spare node would refuse each client's calls."""
        return [*self.nodes.values()][: None if self.subject.cold_start else self.subject.first_nodes]

    def follow_timeline(self) -> None:
        traps = self.world.traps
        for node in self.first_nodes:
            node.start()  # A trap may strike here, because no other start finds an empty disk.
        self._traps = traps.armed.copy(), traps.reached.copy()
        traps.armed.clear()
        if not self.subject.cold_start:
            self.heal()
            self.world.network.connect()
        self.begin()
        self.finish(self.timeline.run())

    def finish(self, script: ProcessGenerator) -> None:
        """Run the world until this script has ended."""
        kernel = self.world.kernel
        budget = self.world.case.events_max
        course = kernel.process(script)
        renewed_ns = kernel.now
        while not kernel.finish(course, budget):
            if kernel.now - renewed_ns < SECOND:
                raise budget_spent(f"{budget} events within a second at {kernel.now} ns")
            renewed_ns = kernel.now

    def begin_chaos(self) -> None:
        network = self.world.network
        traps = self.world.traps
        armed, traps.reached = self._traps
        traps.armed.update(armed)
        if self.subject.cold_start:
            return
        network.degrade(self.world.case.network)
        network.connect()  # so that an injected reset loses the messages in flight

    def recover(self) -> ProcessGenerator:
        if fired := len(self.world.case.traps) - sum(map(len, self.world.traps.armed.values())):
            self.timeline.cluster.evidence.struck["crash at a step"] = fired
        kernel = self.world.kernel
        goal = self.begin_recovery()
        watch = kernel.process(goal.watch())
        yield watch | kernel.timeout(self.world.case.calm_ns)
        if watch.is_alive:
            raise goal.verdict()
