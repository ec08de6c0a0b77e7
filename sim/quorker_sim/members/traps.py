"""Decides at which steps of their work the members of a run crash."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from quorker_sim.cases.case import Point, Trap
from quorker_sim.stories.story import NEMESIS, Kind, Story


class Traps:
    """Holds the planned crashes that have not happened yet in `armed`. Each trap fires once."""

    def __init__(self, planned: Iterable[Trap], story: Story | None) -> None:
        self.armed: dict[Point, list[Trap]] = {}
        self.reached = Counter[Point]()
        self._story = story
        for trap in planned:
            self.armed.setdefault(trap.point, []).append(trap)

    def reach(self, point: Point, node: int) -> Trap | None:
        """Count a node's visit to this crash point, and return the trap that fires, or None."""
        self.reached[point] += 1
        waiting = self.armed.get(point, [])
        trap = next((each for each in waiting if each.nth == self.reached[point]), None)
        if trap is None:
            return None
        waiting.remove(trap)
        if self._story is not None:
            text = f"n{node} dies at {point}"
            self._story.begin(NEMESIS, Kind.FAULT, text, fault="trap", node=node, for_ns=trap.for_ns)
        return trap
