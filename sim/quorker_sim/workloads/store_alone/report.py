"""Runs a job store alone, and reports on it."""

from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.cluster.stories.ending import tell_violation
from quorker_sim.stories.ending import violation_in
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.store_alone.run import StoreRun
from quorker_sim.world.units import MS


def report_of_store(case: Case[StoreAlone], trace: Trace) -> RunReport:
    """Run a job store alone through all its moves."""
    run = StoreRun(case, trace)
    violation = violation_in(run.run)
    tell_violation(run.trace.story, violation, run.case)
    return RunReport(
        case=run.case,
        digest=run.trace.digest(),
        violation=violation,
        events=run.trace.events,
        true_ns=run.traffic.lt * MS,
        committed=run.store.applied_index,
        sometimes=dict(sorted(run.sometimes.items())),
    )
