"""Performs a case's plan of faults."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from simpy.events import ProcessGenerator

from quorker_sim.cases.fault_rules import length_of
from quorker_sim.cases.fault_table import OF_NO_MEMBER
from quorker_sim.cases.fault_targets import peer_of
from quorker_sim.cases.fault_words import NodeWords, describe_fault
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.overlapping_faults import Overlaps
from quorker_sim.cases.subjects import Subject
from quorker_sim.sans_io.faults import End, Strike, missed
from quorker_sim.sans_io.world import Node, World
from quorker_sim.stories.events import NEMESIS, NOTHING, EventKind
from quorker_sim.stories.trace import What

STRIKE_LATE: Final = frozenset({FaultKind.ROLL_BACK})
"""These faults take effect late or not at all, so they count for coverage only when the effect
happens."""


class Nemesis[NodeT: Node]:
    """Runs each fault of a case as a simpy process. A fault ends after its duration, or when the
    chaos phase of the run ends."""

    def __init__(
        self,
        world: World[Subject],
        nodes: Mapping[int, NodeT],
        strikes: Mapping[FaultKind, Strike],
        overlapping: frozenset[FaultKind],
        words: NodeWords,
    ) -> None:
        """Faults of the `overlapping` kinds end with the last of them on a process."""
        self._world = world
        self._nodes = nodes
        self._strikes = strikes
        self._overlaps = Overlaps(overlapping)
        self._words = words

    def start(self) -> None:
        for position, fault in enumerate(self._world.case.plan):
            self._world.kernel.process(self._perform(fault, length_of(fault, self._world.case), position))

    def schedule(self, fault: Fault, position: int | None = None) -> None:
        """Perform a fault at its time. `position` is its place in the plan, if it has one."""
        self._world.kernel.process(self._perform(fault, fault.for_ns, position))

    def _perform(self, fault: Fault, length_ns: int, position: int | None) -> ProcessGenerator:
        """Wait for the fault's time, inject it, wait for its duration, and heal it. The story
        tells `length_ns`, which is shorter if the chaos phase ends first."""
        world = self._world
        yield world.kernel.until(fault.at_ns)
        fault = self._aimed(fault)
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

    def _aimed(self, fault: Fault) -> Fault:
        """Return the fault with the client that it strikes at this moment."""
        return fault

    def _name_of(self, fault: Fault, node: NodeT) -> str:
        return f"n{node.id}"

    def _strike_of(self, fault: Fault) -> Strike | None:
        return self._strikes.get(fault.kind)

    def _leader(self) -> NodeT | None:
        """Return the node that the target "leader" means, if the simulator can know it."""
        return None

    def _record(self, fault: Fault, node: NodeT, length_ns: int) -> int:
        """Record that the fault begins, and return the number of its event in the story."""
        trace = self._world.trace
        trace.record(self._world.kernel.now, What.FAULT, node.id, len(fault.kind), fault.for_ns)
        if trace.story is None:
            return NOTHING
        target = 0 if fault.kind in OF_NO_MEMBER else node.id
        nodes = list(self._nodes)
        told = replace(fault, for_ns=length_ns)
        who = self._name_of(fault, node)
        start = describe_fault(told, who, peer_of(fault, len(nodes)), nodes, self._words)
        return trace.story.enter(NEMESIS, EventKind.FAULT, start, node=target, **start.details(length_ns))

    def _strike(self, fault: Fault, node: NodeT, position: int | None) -> End | None:
        """Begin the fault, and return the function that ends it, if it needs one."""
        strike = self._strike_of(fault)
        end = strike(node, fault) if strike is not None else missed
        if end is missed:
            if self._world.trace.story is not None:
                self._world.trace.story.events[-1].details["missed"] = 1
            return None
        if fault.kind is FaultKind.PAUSE and not node.paused:
            return end
        self._world.begun.add(position)
        if fault.kind not in STRIKE_LATE:
            self._world.note(f"fault {fault.kind}")
        return end

    def _target(self, fault: Fault) -> NodeT:
        leader = self._leader()
        named = self._nodes[fault.node]
        if fault.target is Target.LEADER and leader is not None:
            return leader
        if fault.target is Target.LEADER and fault.kind not in OF_NO_MEMBER:
            self._world.note("no leader to strike")
        if fault.target is Target.FOLLOWER and named is leader:
            return self._nodes[fault.node % len(self._nodes) + 1]
        return named
