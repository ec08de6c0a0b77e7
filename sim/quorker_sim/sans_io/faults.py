"""Defines the base class of the groups of faults."""

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

import simpy
from simpy.events import ProcessGenerator

from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.subjects import Subject
from quorker_sim.sans_io.world import Node, World

End: TypeAlias = Callable[[], None]
Strike: TypeAlias = Callable[[Any, Fault], End | None]
"""Begins a fault, and returns the function that ends it."""


def missed() -> None:
    """Stand in for the end of a fault that had no effect. A fault returns this function so that it
    is not counted."""


class Faults[WorldT: World[Subject], NodeT: Node]:
    """Provides the base class for a group of faults."""

    def __init__(self, world: WorldT, nodes: Mapping[int, NodeT]) -> None:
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
