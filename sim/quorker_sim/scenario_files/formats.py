"""Chooses the format of a case or of a file, and checks cases by it."""

# A simulation of `Hosts` does not load quorker's cluster.
__lazy_modules__ = ["quorker_sim.cluster.files.cluster_format"]

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.cluster.files.cluster_format import CLUSTER_FORMAT
from quorker_sim.scenario_files.file_format import FileFormat
from quorker_sim.scenario_files.hosts_format import HOSTS_FORMAT, KEY
from quorker_sim.scenario_files.limits import refuse


def format_of(case: Case) -> FileFormat:
    return HOSTS_FORMAT if isinstance(case.subject, SimulationOfHosts) else CLUSTER_FORMAT


def format_for(table: object) -> FileFormat:
    """Return the format of the table in a file or a token."""
    return HOSTS_FORMAT if isinstance(table, dict) and KEY in table else CLUSTER_FORMAT


def check_case(case: Case, where: str) -> None:
    """Raise `InvalidInput` if no file could have this case."""
    refuse(format_of(case).problems(case), where)


def is_meaningful(case: Case) -> bool:
    """Return whether the case is valid, so that `check_case` would accept it."""
    return next(format_of(case).problems(case), None) is None


def check_fault(fault: Fault, case: Case, where: str) -> None:
    """Raise `InvalidInput` if the fault cannot strike in this case."""
    for problem in format_of(case).problems_of_fault(fault, case):
        raise InvalidInput(f"{where}: {problem}")
