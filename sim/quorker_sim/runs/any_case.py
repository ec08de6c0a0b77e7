"""Runs any case. This is the one place that chooses the code that runs a subject.

That code is imported late, so that a run loads only what it uses. The playground has no trio.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from quorker_core import self_checks
from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, RunReport
from quorker_sim.cases.simulation_files import import_variable
from quorker_sim.cases.subjects import (
    BareRaft,
    BuiltInApp,
    Deployment,
    JobsOnCore,
    JobsOnStack,
    StoreAlone,
    UsersSimulation,
)
from quorker_sim.cluster.report import report_of
from quorker_sim.real.report import report_of_real
from quorker_sim.runs.watchdog import Watchdog, guarded_report
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace

if TYPE_CHECKING:
    from quorker_sim.real.cluster import StackRun
    from quorker_sim.runs.phases import AnyPhases


def build(case: Case, trace: Trace) -> AnyPhases:
    """Return the cluster of a case on the core engine, without starting it."""
    match case.subject:
        case BareRaft():
            from quorker_sim.runs.cluster import Cluster

            return Cluster(case.of(BareRaft), trace)
        case JobsOnCore():
            from quorker_sim.runs.jobs_cluster import JobsCluster

            return JobsCluster(case.of(JobsOnCore), trace)
        case UsersSimulation(simulation=name):
            raise InvalidInput(f"{name} cannot be stopped and inspected: use its story or timeline")
        case _:
            raise InvalidInput(
                "a run with [store] has no cluster to stop and inspect: use `quorker sim explain`"
            )


def build_stack(case: Case, trace: Trace) -> StackRun | None:
    """Return the run of a case on the stack engine, or None if a `StackRun` cannot run it."""
    match case.subject:
        case Deployment():
            from quorker_sim.real.forecast.run import DeploymentRun

            return DeploymentRun(case.of(Deployment), trace)
        case BuiltInApp():
            from quorker_sim.real.application.run import AppRun

            return AppRun(case.of(BuiltInApp), trace)
        case JobsOnStack():
            from quorker_sim.real.jobs_run import JobsRun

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
            return report_of_simulation(case, trace)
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
        watchdog.clock = real.site.run_ns
        return report_of_real(real)
    if isinstance(case.subject, StoreAlone):
        from quorker_sim.cluster.store_fuzzer.report import report_of_store

        return report_of_store(case.of(StoreAlone), trace)
    cluster = build(case, trace)
    watchdog.clock = lambda: cluster.world.kernel.now
    return replace(report_of(cluster), case=case)


@runtime_checkable
class RunsCases(Protocol):
    """Describes a user's `Simulation`, which builds its own clusters."""

    def report(self, case: Case, trace: Trace) -> RunReport: ...


def report_of_simulation(case: Case, trace: Trace) -> RunReport:
    """Import the simulation that a case names, and let it run the case."""
    simulation = import_variable(case.subject.simulation)
    if not isinstance(simulation, RunsCases):
        raise InvalidInput(f"simulation {case.subject.simulation!r} must be a quorker_sim.Simulation")
    return simulation.report(case, trace)
