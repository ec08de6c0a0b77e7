"""Builds small cases of the simulated application."""

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import UseOp
from quorker_sim.cluster.cases.subjects import BuiltInApp
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed


def using(*actions, seed=0, voters=1, every_ms=60, **more):
    """Return a case in which one client performs these actions in turn."""
    ops = [
        UseOp((1_100 + every_ms * at) * MS, 1, action=action, draw=at) for at, action in enumerate(actions)
    ]
    case = Case(BuiltInApp(voters=voters, jobs=JobsKnobs(clients=1, colocated=0, slots=4)), seed, chaos_ns=ops[-1].at_ns + 200 * MS, calm_ns=30_000 * MS)  # fmt: skip
    case = changed(case, **{**more, "ops": by_time([*ops, *more.get("ops", ())])})
    check_case(case, "case")
    return case
