"""Fits the faults that a seed draws to the duration of its simulation."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, Fault, TimedT
from quorker_sim.cases.fault_rules import length_of, struck_client
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.world.kernel import MS
from quorker_sim.world.randomness import Stream

DURATION_MIN_NS: Final = 100 * MS


def stretched(case: Case, duration_ns: int) -> Case:
    """Return the case with this duration, over which its faults and operations are spread."""

    def spread(items: tuple[TimedT, ...]) -> tuple[TimedT, ...]:
        return tuple(replace(each, at_ns=each.at_ns * duration_ns // case.chaos_ns) for each in items)

    return replace(case, chaos_ns=duration_ns, plan=spread(case.plan), ops=spread(case.ops))


def with_long_faults(case: Case) -> Case:
    """Let a third of the faults last from a twentieth to half of the duration. The others stay
    short, because a quick restart finds other bugs than a long outage."""
    draw, ms = Stream(case.seed, "long faults"), case.chaos_ns // MS
    plan = (
        fault if draw.below(3) else replace(fault, for_ns=draw.between(ms // 20, ms // 2) * MS)
        for fault in case.plan
    )
    return replace(case, plan=tuple(plan))


def as_it_happens(case: Case) -> Case:
    """Return the case with the true length and the client of each fault, for people who read it."""

    def explicit(fault: Fault) -> Fault:
        client = struck_client(fault, case.jobs) if case.jobs and fault.kind in OF_CLIENTS else 0
        return replace(fault, for_ns=length_of(fault, case), client=client)

    return replace(case, plan=tuple(map(explicit, case.plan)))
