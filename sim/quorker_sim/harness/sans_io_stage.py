"""Runs the timeline of a `Simulation` on the fast simulator."""

from abc import abstractmethod

from simpy.events import ProcessGenerator

from quorker_sim.cases.case import Fault
from quorker_sim.cluster.cases.subjects import SimulationOnCore
from quorker_sim.core_engine.members.host import MemberHost
from quorker_sim.core_engine.phases import Phases
from quorker_sim.harness.phases import Timeline
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import budget_spent


class FastStage[HostT: MemberHost](Phases[HostT]):
    """Implements `Stage`, and replaces the phases of quorker's own runs by a `Timeline`."""

    timeline: Timeline

    @property
    def subject(self) -> SimulationOnCore:
        return self.case.of(SimulationOnCore).subject

    @abstractmethod
    def unready(self) -> str: ...

    @property
    def voters(self) -> list[HostT]:
        """Return the nodes that run in the setup. A spare node would refuse each client's calls."""
        return [*self.nodes.values()][: None if self.subject.cold_start else self.subject.voters]

    def live(self) -> None:
        traps = self.world.traps
        for node in self.voters:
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
        budget = self.case.events_max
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
        network.degrade(self.case.network)
        network.connect()  # so that an injected reset loses the messages in flight
        for node in self.nodes.values():
            node.disk.knobs = self.case.disk
            if node not in self.voters:
                node.start()

    def begin_fault(self, fault: Fault, position: int | None) -> None:
        self.nemesis.schedule(fault, position)

    def recover(self) -> ProcessGenerator:
        if fired := len(self.subject.traps) - sum(map(len, self.world.traps.armed.values())):
            self.timeline.cluster.evidence.struck["crash at a step"] = fired
        kernel = self.world.kernel
        goal = self.begin_recovery()
        watch = kernel.process(goal.watch())
        yield watch | kernel.timeout(self.case.calm_ns)
        if watch.is_alive:
            raise goal.verdict()
