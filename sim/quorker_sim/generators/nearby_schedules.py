"""Varies the timing of a saved failure, so that it still finds its bug after the code has changed.

Shrinking makes the times of a failure as tight as it can: a crash comes just after a reply. If the
code then takes a millisecond more, the crash comes too early. A nearby case has the same requests
and faults in the same order, but other gaps between them, other random delays, or a fault that
waits for a neighboring step.
"""

from dataclasses import replace
from itertools import pairwise
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_table import rule_of
from quorker_sim.cases.faults import Fault, Trap
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.scenario_files.formats import is_meaningful
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

SCHEDULES: Final = 20
DELAYS_MS: Final = (0, 2, 8, 32, 128)  # In turn, each is the most by which a gap grows.


def nearby(case: Case, number: int) -> Case:
    """Return the nearby case with this number, which is the same at every call."""
    draw = Stream(case.seed, "nearby", number)
    turn, place = divmod(number, len(DELAYS_MS))
    reseeded = replace(case, seed=draw.below(DRAW_MAX))
    # A failure may need the luck of its seed, such as the winner of an election.
    varied = _with_other_gaps(case if number % 2 else reseeded, draw, DELAYS_MS[place] * MS)
    if turn % 2:
        plan = tuple(_at_another_step(fault, draw) if fault.waits else fault for fault in varied.plan)
        traps = tuple(_at_another_step(trap, draw) for trap in case.traps)
        varied = replace(varied, plan=plan, traps=traps)
    # Without a delay, a case with few faults has few variants.
    known = [case, nearby(case, len(DELAYS_MS))] if turn > 1 and not place else [case]
    return varied if varied not in known and is_meaningful(varied) else reseeded


def _at_another_step[CountedT: (Fault, Trap)](item: CountedT, draw: Stream) -> CountedT:
    return replace(item, nth=max(1, item.nth + draw.between(-1, 2)))


def _with_other_gaps(case: Case, draw: Stream, most_ns: int) -> Case:
    """Return the case with most gaps between its instants longer, and a few shorter."""
    starts = (*(fault.at_ns for fault in case.plan), *case.subject.request_times())
    instants = sorted({case.chaos_ns, *starts, *map(_end_of, case.plan)})
    moved = {instants[0]: instants[0]}
    for before, instant in pairwise(instants):
        gap_ns = instant - before
        change_ns = draw.between(0, most_ns)
        moved[instant] = (
            moved[before] + gap_ns + (change_ns if draw.below(5) else -min(change_ns, gap_ns // 2))
        )

    plan = (
        replace(each, at_ns=moved[each.at_ns], for_ns=moved[_end_of(each)] - moved[each.at_ns] or each.for_ns)
        for each in case.plan
    )
    subject = case.subject.retimed(moved.__getitem__)
    return replace(case, subject=subject, chaos_ns=moved[case.chaos_ns] + most_ns, plan=tuple(plan))


def _end_of(fault: Fault) -> int:
    """Return when a fault ends, or when it begins if the case does not fix its end."""
    return fault.at_ns + (fault.for_ns if rule_of(fault.kind).lasts and not fault.waits else 0)
