"""Defines what every run of sans-IO nodes does when its faults end."""

from abc import ABC, abstractmethod
from dataclasses import replace
from typing import Final, Protocol

from simpy.events import ProcessGenerator

from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.subjects import Subject
from quorker_sim.sans_io.world import Node, World
from quorker_sim.stories.events import RUN, EventKind
from quorker_sim.world.units import US
from quorker_sim.world.violation import Violation

HEALTHY_NETWORK: Final = NetworkKnobs(latency="uniform", median_ns=300 * US)


class Recovery(Protocol):
    """Watches a phase that must reach a goal in time."""

    def watch(self) -> ProcessGenerator:
        """Run as a simpy process that returns when everything works again."""
        ...

    def verdict(self) -> Violation:
        """Return the violation that says why the cluster has not recovered in time."""
        ...


class NodesRun[WorldT: World[Subject], NodeT: Node](ABC):
    """Holds the world, the nodes and the nemesis of one run. A subclass builds them."""

    world: WorldT
    nodes: dict[int, NodeT]
    healthy_network = HEALTHY_NETWORK

    @abstractmethod
    def begin(self) -> None:
        """Starts the operations."""

    @abstractmethod
    def restart(self, node: NodeT) -> None:
        """End the faults of a node, and start it if it is down."""

    @abstractmethod
    def begin_recovery(self) -> Recovery:
        """Call `end_faults`, and return the object that watches the recovery."""

    def heal(self) -> None:
        """Disarm the traps, and make the network fast and reliable."""
        world = self.world
        world.traps.armed.clear()
        world.network.heal(replace(self.healthy_network, wire_bytes=world.case.network.wire_bytes))

    def end_faults(self) -> None:
        """Heal everything, resume frozen processes and restart dead ones."""
        if self.world.trace.story is not None:
            self.world.trace.story.enter(RUN, EventKind.PHASE, "all faults end")
        self.heal()
        self.world.calm = True
        for node in self.nodes.values():
            self.restart(node)
