"""Runs a cluster of the stack engine to its end, and reports on it."""

from typing import TYPE_CHECKING

from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.stories.ending import tell_violation
from quorker_sim.stories.ending import collection_paused, missed_in

if TYPE_CHECKING:
    from quorker_sim.stack_engine.run import StackRun


def report_of_real(cluster: StackRun) -> RunReport:
    """Run a cluster of the real stack through all its phases."""
    case = cluster.world.case
    trace = cluster.world.trace
    with collection_paused():
        cluster.run()
    world = cluster.world
    committed = cluster.stack.committed
    violation = world.violation
    sometimes = dict(sorted(world.sometimes.items()))
    tell_violation(trace.story, violation, case)
    return RunReport(
        case=case,
        digest=trace.digest(),
        violation=violation,
        events=trace.events,
        true_ns=world.run_ns(),
        committed=committed,
        sometimes=sometimes,
        missed=missed_in(case, world.begun, sometimes),
        lessons=tuple(world.lessons.found),
        unchecked=dict(sorted(world.unchecked.items())),
    )
