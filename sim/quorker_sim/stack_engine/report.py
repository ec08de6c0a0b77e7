"""Runs a cluster of the stack engine to its end, and reports on it."""

from typing import TYPE_CHECKING

from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.stories.ending import tell_violation
from quorker_sim.stories.ending import collection_paused, missed_in

if TYPE_CHECKING:
    from quorker_sim.stack_engine.run import StackRun


def report_of_real(cluster: StackRun) -> RunReport:
    """Run a cluster of the real stack through all its phases."""
    case = cluster.site.case
    trace = cluster.site.trace
    with collection_paused():
        cluster.run()
    site = cluster.site
    committed = cluster.stack.committed
    violation = site.violation
    sometimes = dict(sorted(site.sometimes.items()))
    tell_violation(trace.story, violation, case)
    return RunReport(
        case=case,
        digest=trace.digest(),
        violation=violation,
        events=trace.events,
        true_ns=site.run_ns(),
        committed=committed,
        sometimes=sometimes,
        missed=missed_in(case, site.begun, sometimes),
        lessons=tuple(site.lessons.found),
        unchecked=dict(sorted(site.unchecked.items())),
    )
