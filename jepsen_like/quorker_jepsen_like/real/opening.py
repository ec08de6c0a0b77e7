"""Finds out how a simulated run begins, so that real processes can begin in the same way.

What a fault costs depends on who leads, who has the job, and when its lease was last renewed. The
simulator decides these by the seed.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final, NamedTuple

from quorker_sim.cases.case import Case, Op, OpKind, with_jobs
from quorker_sim.cases.real_stack import timing_of
from quorker_sim.cases.scenario import Scenario
from quorker_sim.experiments.experiment import run as simulate
from quorker_sim.world.units import MS, SECOND

ELECTIONS: Final = 3  # After this many timeouts, most clusters have a leader.
SEEDS: Final = 1 << 63


class Opening(NamedTuple):
    """Says that `leader` is elected and the sessions open at `at_ns`, and in which order the
    `workers` get their first jobs."""

    leader: int = 0
    at_ns: int = 0
    workers: tuple[int, ...] = ()


ANY_OPENING: Final = Opening()


def opening_of(case: Case, seed: int) -> Opening:
    """Simulate the start of a case with `timing`, without its faults and operations."""
    if not case.timing:
        return ANY_OPENING
    ready_ns = ELECTIONS * timing_of(case).election_ms * MS
    start = replace(case, seed=seed % SEEDS, plan=(), ops=(), chaos_ns=ready_ns + SECOND, restores=False)
    if case.jobs:
        ops = (Op(ready_ns, OpKind.ENQUEUE, 1),) * case.jobs.clients
        start = with_jobs(replace(start, ops=ops), work_ms=1)
    found: Any = simulate(Scenario("start", start))
    if not found.table("role") or not found.leaders():
        return ANY_OPENING
    first = found.leaders()[0]
    at_ns = min(
        [int(first["at_ms"] * MS), *(each.at_ns for each in case.plan), *(op.at_ns for op in case.ops)]
    )
    leases = sorted(found.leases(), key=lambda each: each["token"])
    return Opening(first["member"], at_ns, tuple(dict.fromkeys(each["client"] for each in leases)))
