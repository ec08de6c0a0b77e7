"""Runs a cluster of the core engine to its end, and reports on it."""

from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.stories.ending import tell_violation
from quorker_sim.core_engine.phases import AnyPhases
from quorker_sim.oracles.raft_checks import FIRST
from quorker_sim.stories.ending import violation_in
from quorker_sim.stories.trace import What


def report_of(cluster: AnyPhases) -> RunReport:
    """Run a cluster of the core engine through all its phases."""
    case = cluster.case
    trace = cluster.world.trace
    violation = violation_in(cluster.run)
    tell_violation(trace.story, violation, case)
    world = cluster.world
    trace.record(world.kernel.now, What.PHASE, 0, world.oracles.commit_index, world.oracles.states[-1])
    return world.report(violation, world.oracles.commit_index - FIRST)
