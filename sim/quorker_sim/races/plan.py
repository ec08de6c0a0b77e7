"""Defines what a search for races is asked to try."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple, TypeAlias

from quorker_sim.cases.faults import FaultKind, Step
from quorker_sim.simulation.saved_races import Topic


def title_of(topic: Topic) -> str:
    """Users' `accept` lists contain these titles, so they must not change."""
    return " & ".join(sorted(topic)) + (" interrupted" if len(topic) == 1 else "")


@dataclass(frozen=True, slots=True)
class Plan:
    """Holds the checked arguments of `Races`."""

    calls: Mapping[str, Callable[..., object]]
    setup: Callable[[], object] | None
    accept: tuple[str, ...]
    retried: tuple[str, ...]
    settle_ns: int
    crashes: bool

    def topics(self) -> list[Topic]:
        """Return all topics. Double clicks come first, because they race most often."""
        interrupted = [(name,) for name in self.calls if self.crashes]
        return [*((name, name) for name in self.calls), *combinations(self.calls, 2), *interrupted]


class Spot(NamedTuple):
    """Identifies a step by its SQL. Its position would move with each poll and each cold cache."""

    host: str
    step: Step
    shape: str  # the SQL without its values; for a commit, that of the last write


Origin: TypeAlias = tuple[Spot, str]
"""Holds a step, and the line of the application that takes it."""


class Disturbance(NamedTuple):
    """Strikes the first of `calls` when it reaches `spot` for the `nth` time."""

    calls: Topic
    kind: FaultKind
    spot: Spot
    nth: int
