"""Fits the faults that a seed draws to the duration of its simulation."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from quorker_sim.cases.case import UsersCase, by_time, with_custom
from quorker_sim.cases.fault_rules import length_of
from quorker_sim.cases.fault_table import OF_CLIENTS, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND

DURATION_MIN_NS: Final = 100 * MS
K = FaultKind
OUTAGES: Final = (K.CRASH, K.SILENT_CRASH, K.PAUSE, K.ISOLATE, K.MUTE, K.LINE_STALL, K.CLIENT_ISOLATE)
OUTAGE_SECONDS: Final = (12, 65, 6, 35)  # Each is a little more than a common timeout of libraries.
QUIET_EVERY: Final = 4  # seeds
OUTAGE_EVERY: Final = 8  # seeds
QUIET_NS: Final = 3 * SECOND
EDGE_NS: Final = 300 * MS  # at the start and at the end of an outage
LONG_EVERY: Final = 25  # seeds of `Hosts`; such a seed costs as much as four others of a busy protocol
FIRST_LONG: Final = 15  # Like each fifth seed, it has no storm.
LONG_SECONDS: Final = (6, 12, 12, 6)
OF_LONG_RUNS: Final = (K.ISOLATE, K.PAUSE, K.ISOLATE, K.CRASH)


def stretched(case: UsersCase, duration_ns: int) -> UsersCase:
    """Return the case with this duration, over which its faults and operations are spread."""

    def spread(at_ns: int) -> int:
        return at_ns * duration_ns // case.chaos_ns

    plan = tuple(replace(fault, at_ns=spread(fault.at_ns)) for fault in case.plan)
    return replace(case, subject=case.subject.retimed(spread), chaos_ns=duration_ns, plan=plan)


def with_long_faults(case: UsersCase) -> UsersCase:
    """Let a third of the faults last from a twentieth to half of the duration. The others stay
    short, because a quick restart finds other bugs than a long outage."""
    draw = Stream(case.seed, "long faults")
    ms = case.chaos_ns // MS
    plan = (
        fault if draw.below(3) else replace(fault, for_ns=draw.between(ms // 20, ms // 2) * MS)
        for fault in case.plan
    )
    return replace(case, plan=tuple(plan))


def with_outage(case: UsersCase) -> UsersCase:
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
        for step in case.subject.custom
    )
    return replace(with_custom(case, by_time(steps)), chaos_ns=end_ns + QUIET_NS, plan=tuple(plan))


def with_long_run(case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase | None:
    """Return the case with an outage that outlasts timeouts of several seconds, and with requests
    before, during and after it. Return None for most seeds.

    Few seeds are long, so the kinds and lengths take turns, and most outages strike the busiest
    host. Other faults stay only if the user has named them, because a restart resets timers.
    """
    turn, rest = divmod(case.seed, LONG_EVERY)
    if rest != FIRST_LONG:
        return None
    draw = Stream(case.seed, "long run")
    outage_ns = LONG_SECONDS[turn % len(LONG_SECONDS)] * SECOND
    case = stretched(case, outage_ns + QUIET_NS)
    steps: Iterator[CustomStep] = (
        replace(step, at_ns=draw.below(case.chaos_ns // MS) * MS) for step in case.subject.custom
    )
    plan = [] if kinds is None else [*case.plan]
    wanted = OF_LONG_RUNS if kinds is None else [kind for kind in kinds if kind in OUTAGES]
    if choices := [kind for kind in wanted if rule_of(kind).members <= len(case.nodes)]:
        at_ns = draw.between(QUIET_NS // 3, QUIET_NS // 2) // MS * MS
        outage = Fault(at_ns, choices[turn % len(choices)], outage_ns, node=draw.choice(case.nodes))
        plan.append(replace(outage, target=Target.BUSIEST, node=1) if (turn + 1) % 3 else outage)
        steps = _around(outage, case, draw) if outage.kind is K.ISOLATE else steps
    return replace(with_custom(case, by_time(steps)), plan=by_time(plan))


def _around(outage: Fault, case: UsersCase, draw: Stream) -> Iterator[CustomStep]:
    """Yield the requests, most of them before the outage and at both its ends. What the outage
    loses first is then as old as possible when the last ones come."""
    begin_ns, end_ns = outage.at_ns, outage.at_ns + outage.for_ns
    edges = (0, begin_ns, begin_ns + EDGE_NS, end_ns - EDGE_NS, end_ns, case.chaos_ns)
    before, start, middle, end, after = pairwise(edges)
    for step in case.subject.custom:
        since_ns, until_ns = draw.choice((before, before, start, start, middle, end, end, after))
        yield replace(step, at_ns=draw.between(since_ns // MS, until_ns // MS - 1) * MS)


def within_duration(case: UsersCase) -> UsersCase:
    """Shorten the faults that would outlast the duration even if their step came at once."""
    plan = (replace(fault, for_ns=min(fault.for_ns, case.chaos_ns - fault.at_ns)) for fault in case.plan)
    return replace(case, plan=tuple(plan))


def as_it_happens(case: UsersCase) -> UsersCase:
    """Return the case with the true length and the client of each fault, for people who read it."""

    def explicit(fault: Fault) -> Fault:
        client = case.subject.struck_client(fault) if fault.kind in OF_CLIENTS else 0
        return replace(fault, for_ns=length_of(fault, case), client=client)

    return replace(case, plan=tuple(fault if fault.waits else explicit(fault) for fault in case.plan))
