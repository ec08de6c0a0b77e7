"""Runs a case that names its `Simulation`."""

from typing import Protocol, runtime_checkable

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, UsersCase
from quorker_sim.cases.report import RunReport
from quorker_sim.scenario_files.simulation_files import import_variable
from quorker_sim.stories.trace import Trace


@runtime_checkable
class RunsCases(Protocol):
    """Describes a user's `Simulation`, which builds its own clusters."""

    def report(self, case: Case, trace: Trace) -> RunReport: ...


def report_of_simulation(case: UsersCase, trace: Trace) -> RunReport:
    """Import the simulation that a case names, and let it run the case."""
    simulation = import_variable(case.subject.simulation)
    if not isinstance(simulation, RunsCases):
        raise InvalidInput(f"simulation {case.subject.simulation!r} must be a quorker_sim.Simulation")
    return simulation.report(case, trace)
