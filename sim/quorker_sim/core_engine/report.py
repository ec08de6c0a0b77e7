"""Runs a cluster of the core engine to its end, and reports on it."""

from typing import TYPE_CHECKING

from quorker_sim.cases.case import RunReport
from quorker_sim.oracles.raft_checks import FIRST
from quorker_sim.stories.ending import missed_in, violation_in
from quorker_sim.stories.trace import What

if TYPE_CHECKING:
    from quorker_sim.core_engine.phases import AnyPhases


def report_of(cluster: AnyPhases) -> RunReport:
    """Run a cluster of the fast simulator through all its phases."""
    case = cluster.case
    trace = cluster.world.trace
    violation = violation_in(cluster.run, case, trace.story)
    world = cluster.world
    trace.record(world.kernel.now, What.PHASE, 0, world.oracles.commit_index, world.oracles.states[-1])
    return RunReport(
        case=case,
        digest=trace.digest(),
        violation=violation,
        events=trace.events,
        true_ns=world.kernel.now,
        committed=world.oracles.commit_index - FIRST,
        sometimes=dict(sorted(world.sometimes.items())),
        missed=missed_in(case, world.begun, world.sometimes),
    )
