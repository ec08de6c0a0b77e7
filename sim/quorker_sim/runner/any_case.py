"""Runs any case. This is the one place that chooses the code that runs a subject.

That code is imported late, so that a run loads only what it uses. The playground has no trio.
"""

__lazy_modules__ = [
    "quorker_sim.core_engine.phases",
    "quorker_sim.core_engine.report",
    "quorker_sim.workloads.bare_raft.run",
    "quorker_sim.workloads.jobs_on_core.run",
]

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from quorker_core import self_checks
from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cluster.cases.subjects import (
    BareRaft,
    BuiltInApp,
    Deployment,
    JobsOnCore,
    JobsOnStack,
    OnCore,
    StoreAlone,
)
from quorker_sim.core_engine.phases import AnyPhases
from quorker_sim.core_engine.report import report_of
from quorker_sim.harness.by_reference import report_of_simulation
from quorker_sim.runner.watchdog import Watchdog, guarded_report
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.jobs_on_core.run import JobsCluster

# The playground runs without trio, and on a Python without lazy imports.
if TYPE_CHECKING:
    from quorker_sim.stack_engine.phases import PhasedRun


def on_core(case: Case) -> Case[OnCore]:
    """Return a case whose cluster can be stopped and inspected. Raises `InvalidInput`."""
    match case.subject:
        case BareRaft() | JobsOnCore():
            return case.of(OnCore)
        case UsersSimulation(simulation=name):
            raise InvalidInput(f"{name} cannot be stopped and inspected: use its story or timeline")
        case _:
            raise InvalidInput(
                "a run with [store] has no cluster to stop and inspect: use `quorker sim explain`"
            )


def build(case: Case, trace: Trace) -> AnyPhases:
    """Return the cluster of a case on the core engine, without starting it."""
    if isinstance(on_core(case).subject, BareRaft):
        return Cluster(case.of(BareRaft), trace)
    return JobsCluster(case.of(JobsOnCore), trace)


def build_stack(case: Case, trace: Trace) -> PhasedRun | None:
    """Return the run of a case on the stack engine, or None if a `PhasedRun` cannot run it."""
    match case.subject:
        case Deployment():
            from quorker_sim.deployment.run import DeploymentRun

            return DeploymentRun(case.of(Deployment), trace)
        case BuiltInApp():
            from quorker_sim.workloads.an_app.run import AppRun

            return AppRun(case.of(BuiltInApp), trace)
        case JobsOnStack():
            from quorker_sim.workloads.jobs_on_stack.run import JobsRun

            return JobsRun(case.of(JobsOnStack), trace)
        case _:
            return None


def run_case(
    case: Case,
    sink: Callable[[str], None] | None = None,
    *,
    story: Story | None = None,
    trace: Trace | None = None,
    build: Callable[[Case, Trace], AnyPhases] = build,
    on_progress: Callable[[int], None] | None = None,
) -> RunReport:
    """Run a case until it ends or breaks a guarantee, and return the report.

    `sink` receives the events as lines, and `story` collects them as data. Pass `trace` to record
    into your own trace, or `build` to create another kind of cluster. A run of quorker's own
    cluster calls `on_progress` now and then with its simulated time.
    """
    if sink is not None:
        story = Story() if story is None else story
        story.sink = sink
    trace = Trace() if trace is None else trace
    trace.story = story
    with self_checks.switched(on=True):
        if isinstance(case.subject, UsersSimulation):
            return report_of_simulation(case.of(UsersSimulation), trace)
        return guarded_report(partial(_report, case, trace, build, on_progress), case, trace)


def _report(
    case: Case,
    trace: Trace,
    build: Callable[[Case, Trace], AnyPhases],
    on_progress: Callable[[int], None] | None,
    watchdog: Watchdog,
) -> RunReport:
    if on_progress is not None:
        trace.on_checkpoint = lambda: on_progress(watchdog.clock())
    if real := build_stack(case, trace):
        watchdog.clock = real.world.run_ns
        return real.report()
    if isinstance(case.subject, StoreAlone):
        from quorker_sim.workloads.store_alone.report import report_of_store

        return report_of_store(case.of(StoreAlone), trace)
    cluster = build(case, trace)
    watchdog.clock = lambda: cluster.world.kernel.now
    return report_of(cluster)
