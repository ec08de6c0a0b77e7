"""Defines the result of running a case."""

from __future__ import annotations

from dataclasses import dataclass, field

from quorker_sim.cases.case import Case
from quorker_sim.world.violation import Violation


@dataclass(frozen=True, slots=True)
class Report:
    """Holds the result of a run. Equal cases have equal digests in every process."""

    case: Case
    digest: str
    violation: Violation | None
    events: int
    true_ns: int
    committed: int
    sometimes: dict[str, int] = field(default_factory=dict[str, int])
