"""Runs any case and reports on it; runs of bare Raft members are defined here."""

from __future__ import annotations

import gc
from collections.abc import Callable, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

from quorker_core.errors import InvalidInput
from quorker_core.jobs.kernel.snapshot import BadSnapshot
from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Case, FaultKind, RunReport
from quorker_sim.cases.simulation_files import import_variable
from quorker_sim.clients.workload import RaftWorkload
from quorker_sim.disks.disk import SimDisk
from quorker_sim.faults.network import Strike
from quorker_sim.members.node import SimNode
from quorker_sim.oracles.checks import FIRST, Violation
from quorker_sim.runs.jobs_cluster import JobsCluster
from quorker_sim.runs.phases import Phases, Recovery
from quorker_sim.runs.recovery import RaftRecovery
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace, What
from quorker_sim.stories.words import lanes_named
from quorker_sim.world.clock import NodeClock

if TYPE_CHECKING:
    from collections.abc import Generator

    from quorker_sim.real.cluster import RealCluster

# The core never raises, whatever it is fed: any of these is a bug, of the core or of the simulator.
BUGS: Final = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    BadSnapshot,
    LookupError,
    RuntimeError,
    TypeError,
    ValueError,
)


class Cluster(Phases[SimNode]):
    """Runs Raft members without a job store, under proposals, reads and membership changes."""

    empty_state = 0

    def prepare(self) -> None:
        pass

    def node(self, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> SimNode:
        return SimNode(self.world, node_id, clock, disk)

    def strikes(self) -> Mapping[FaultKind, Strike]:
        return {}

    def begin(self) -> None:
        self.workload = RaftWorkload(self.world, self.nodes)
        self.workload.start()

    def recovery(self, core: list[NodeId]) -> Recovery:
        return RaftRecovery(self.world, self.nodes, core, self.workload)

    def scan(self) -> None:
        self.world.oracles.scan_states()


@runtime_checkable
class RunsCases(Protocol):
    """Describes a user's `Simulation`, which builds its own clusters."""

    def report(self, case: Case, trace: Trace) -> RunReport: ...


def build(case: Case, trace: Trace) -> Cluster | JobsCluster:
    """Return the simulated cluster for a case, without starting it."""
    if case.simulation:
        raise InvalidInput(f"{case.simulation} cannot be stopped and inspected: use its story or timeline")
    if case.jobs is None:
        return Cluster(case, trace)
    return JobsCluster(case, trace)


def run_case(
    case: Case,
    sink: Callable[[str], None] | None = None,
    *,
    story: Story | None = None,
    trace: Trace | None = None,
    build: Callable[[Case, Trace], Phases[Any]] = build,
) -> RunReport:
    """Run a case until it ends or breaks a guarantee, and return the report.

    `sink` receives the events as lines, and `story` collects them as data. Pass `trace` to record
    into your own trace, or `build` to create another kind of cluster.
    """
    if sink is not None:
        story = Story() if story is None else story
        story.sink = sink
    trace = Trace() if trace is None else trace
    trace.story = story
    if case.simulation:
        simulation = import_variable(case.simulation)
        if not isinstance(simulation, RunsCases):
            raise InvalidInput(f"simulation {case.simulation!r} must be a quorker_sim.Simulation")
        return simulation.report(case, trace)
    if case.real:
        from quorker_sim.real.cluster import RealCluster  # the playground has no trio

        return report_of_real(RealCluster(case, trace))
    return replace(report_of(build(case, trace)), case=case)


def report_of(cluster: Phases[Any]) -> RunReport:
    """Run a cluster of the fast simulator through all its phases."""
    case, trace = cluster.case, cluster.world.trace
    story = trace.story
    with collection_paused():
        violation = None
        try:
            cluster.run()
        except Violation as found:
            violation = found
        except BUGS as error:
            violation = Violation("exception", f"{type(error).__name__}: {error}")
            violation.__cause__ = error
    world = cluster.world
    if violation is not None and story is not None:
        story.violation(violation.oracle, violation.detail, lanes_named(violation.detail))
    trace.record(world.kernel.now, What.PHASE, 0, world.oracles.commit_index, world.oracles.states[-1])
    return RunReport(
        case,
        trace.digest(),
        violation,
        trace.events,
        world.kernel.now,
        world.oracles.commit_index - FIRST,
        dict(sorted(world.sometimes.items())),
    )


def report_of_real(cluster: RealCluster) -> RunReport:
    """Run a cluster of the real stack through all its phases."""
    case, trace = cluster.site.case, cluster.site.trace
    with collection_paused():
        cluster.run()
    site, committed = cluster.site, cluster.deployment.committed
    violation, sometimes = site.violation, dict(sorted(site.sometimes.items()))
    if violation is not None and trace.story is not None:
        trace.story.violation(violation.oracle, violation.detail, lanes_named(violation.detail))
    return RunReport(case, trace.digest(), violation, trace.events, site.run_ns(), committed, sometimes)


@contextmanager
def collection_paused() -> Generator[None]:
    """Pauses garbage collection, which costs a sixth of a short run."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
