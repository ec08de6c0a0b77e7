"""Gives a run the time and the events that long jobs and long leases need."""

from typing import Final

from quorker_sim.cases.case import CALM_NS, EVENTS_MAX, Case
from quorker_sim.cluster.cases.subjects import Members

CUT_SHORT: Final = "reliable job cut short"


def waiting_ns(case: Case[Members]) -> int:
    """Return how much longer than `calm` the recovery may take."""
    return case.subject.waiting_ns(case.calm_ns)


def event_budget(case: Case[Members], length_ns: int) -> int:
    """Return how many events a phase may have. Heartbeats alone would use up the default."""
    if not waiting_ns(case) or case.events_max < EVENTS_MAX:
        return case.events_max
    return max(case.events_max, EVENTS_MAX * length_ns // CALM_NS)
