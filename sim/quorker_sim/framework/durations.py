"""Fits the faults that a seed draws to the duration of its simulation."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case, Fault, FaultKind, TimedT, by_time
from quorker_sim.cases.fault_rules import length_of, struck_client
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND

DURATION_MIN_NS: Final = 100 * MS
K = FaultKind
OUTAGES: Final = (K.CRASH, K.SILENT_CRASH, K.PAUSE, K.ISOLATE, K.MUTE, K.LINE_STALL, K.CLIENT_ISOLATE)
OUTAGE_SECONDS: Final = (12, 65, 6, 35)  # Each is a little more than a common timeout of libraries.
QUIET_EVERY: Final = 4  # seeds
OUTAGE_EVERY: Final = 8  # seeds
QUIET_NS: Final = 3 * SECOND


def stretched(case: Case, duration_ns: int) -> Case:
    """Return the case with this duration, over which its faults and operations are spread."""

    def spread(items: tuple[TimedT, ...]) -> tuple[TimedT, ...]:
        return tuple(replace(each, at_ns=each.at_ns * duration_ns // case.chaos_ns) for each in items)

    return replace(case, chaos_ns=duration_ns, plan=spread(case.plan), ops=spread(case.ops))


def with_long_faults(case: Case) -> Case:
    """Let a third of the faults last from a twentieth to half of the duration. The others stay
    short, because a quick restart finds other bugs than a long outage."""
    draw = Stream(case.seed, "long faults")
    ms = case.chaos_ns // MS
    plan = (
        fault if draw.below(3) else replace(fault, for_ns=draw.between(ms // 20, ms // 2) * MS)
        for fault in case.plan
    )
    return replace(case, plan=tuple(plan))


def with_outage(case: Case) -> Case:
    """In every fourth seed, move a third of the requests into a quiet period after the last fault,
    where they show whether the programs have recovered. In every eighth seed, one fault first lasts
    long enough for timeouts and heartbeats to act. Few seeds have that, so the lengths take
    turns."""
    if (case.seed + 1) % QUIET_EVERY:
        return case
    draw = Stream(case.seed, "outage")
    plan = [*as_it_happens(case).plan]
    outages = [number for number, fault in enumerate(plan) if fault.kind in OUTAGES]
    if outages and not (case.seed + 1) % OUTAGE_EVERY:
        number = draw.choice(outages)
        seconds = OUTAGE_SECONDS[case.seed // OUTAGE_EVERY % len(OUTAGE_SECONDS)]
        plan[number] = replace(plan[number], for_ns=seconds * SECOND)
    end_ns = max([case.chaos_ns, *(fault.at_ns + fault.for_ns for fault in plan)])
    steps = (
        step if draw.below(3) else replace(step, at_ns=end_ns + draw.below(QUIET_NS // MS) * MS)
        for step in case.custom
    )
    return replace(case, chaos_ns=end_ns + QUIET_NS, plan=tuple(plan), custom=by_time(steps))


def within_duration(case: Case) -> Case:
    """Shorten the faults that would outlast the duration even if their step came at once."""
    plan = (replace(fault, for_ns=min(fault.for_ns, case.chaos_ns - fault.at_ns)) for fault in case.plan)
    return replace(case, plan=tuple(plan))


def as_it_happens(case: Case) -> Case:
    """Return the case with the true length and the client of each fault, for people who read it."""

    def explicit(fault: Fault) -> Fault:
        client = struck_client(fault, case.jobs) if case.jobs and fault.kind in OF_CLIENTS else 0
        return replace(fault, for_ns=length_of(fault, case), client=client)

    return replace(case, plan=tuple(fault if fault.waits else explicit(fault) for fault in case.plan))
