"""Draws the settings and faults of a run that has quorker's real members."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, UsersCase, by_time
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.cluster.cases.variants import turned_into
from quorker_sim.cluster.generators.cases import Profile, stack_case
from quorker_sim.cluster.generators.on_stack import (
    APP_FAULTS,
    AROUND_CLIENTS,
    FAULTS,
    disturbs_clients,
    draw_fault,
)
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.world.randomness import Stream

FAULTS_MAX: Final = 7
DRAWN_ON_STACK: Final = (*FAULTS, *AROUND_CLIENTS)
"""Lists the kinds of faults that Hypothesis draws beside an App."""


class CodeOnStack(SimulatedCode):
    """Holds what an App and `Programs` share, because both run on the stack engine."""

    faults: Sequence[FaultKind] = DRAWN_ON_STACK
    regression_seeds = 20

    def check(self, case: UsersCase) -> None:
        super().check(case)
        if not isinstance(case.subject, SimulationOnStack):
            raise InvalidInput("real: an App needs real members, and so do Programs; add real = true")


def app_case(seed: int, members: int) -> Case[SimulationOnStack]:
    """Return the settings and built-in faults that a seed draws for an App."""
    draw = Stream(seed, "own app")
    profile = Profile("real", (members,), (1_800, 3_000), FAULTS_MAX, 20, 0, jobs=True)
    case = turned_into(stack_case(seed, profile), SimulationOnStack)
    jobs = JobsKnobs(clients=2, colocated=draw.below(2), slots=draw.choice((2, 4)))
    plan = by_time(draw_fault(draw, case, APP_FAULTS) for _ in range(draw.between(2, FAULTS_MAX)))
    return without_idle_faults(replace(case, subject=replace(case.subject, jobs=jobs, ops=()), plan=plan))


def with_faults_around_clients(case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
    """Add up to two faults of clients, unless the user has chosen the kinds."""
    draw = Stream(case.seed, "around clients")
    count = draw.below(3) if kinds is None and disturbs_clients(case) else 0
    more = [draw_fault(draw, case, AROUND_CLIENTS) for _ in range(count)]
    return replace(case, plan=by_time((*case.plan, *more)))
