"""Defines what the reader of files and tokens needs to know of a family of subjects."""

from abc import ABC, abstractmethod
from collections.abc import Container, Iterator, Sequence
from pathlib import Path

from quorker_sim.cases.case import Case, with_reference
from quorker_sim.cases.faults import Fault
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cases.units import Table
from quorker_sim.scenario_files.heading import Heading
from quorker_sim.scenario_files.simulation_files import moved


class FileFormat(ABC):
    """Reads, writes and checks the keys of some subjects. Each problem or doubt begins with its
    key. The methods that take `where` raise `InvalidInput`, whose message begins with it."""

    @abstractmethod
    def refuse_unknown_keys(self, table: Table, of_heading: Sequence[str], where: str) -> None: ...

    @abstractmethod
    def read(self, body: Table, heading: Heading, where: str) -> Case:
        """Return the valid case that the keys of a file describe."""

    @abstractmethod
    def write(self, case: Case) -> Table: ...

    @abstractmethod
    def read_token(self, table: object, where: str) -> Case: ...

    @abstractmethod
    def write_token(self, case: Case) -> Table: ...

    def moved(self, case: Case, source: Path, target: Path) -> Case:
        """Return the case with its paths relative to another folder."""
        if not isinstance(case.subject, UsersSimulation):
            return case
        return with_reference(case.of(UsersSimulation), moved(case.subject.simulation, source, target))

    @abstractmethod
    def simulated(self, case: Case, reference: str, where: str) -> Case[UsersSimulation]:
        """Return a valid case that has these keys, and is of the simulation `reference`."""

    @abstractmethod
    def problems(self, case: Case) -> Iterator[str]:
        """Yield the limits that the case breaks."""

    @abstractmethod
    def problems_of_fault(self, fault: Fault, case: Case) -> Iterator[str]:
        """Yield the reasons why a further fault cannot strike in the case."""

    @abstractmethod
    def problems_of_heading(self, heading: Heading, case: Case) -> Iterator[str]:
        """Yield the names in the heading that mean nothing in this case."""

    def doubts_of_figures(self, case: Case, written: Container[str]) -> Iterator[str]:
        """Yield the settings of a written file that spoil the times of its run."""
        yield from ()

    @abstractmethod
    def mistakes(self, case: Case, guarantees: Sequence[str]) -> Iterator[str]:
        """Yield the keys of a written file that do not do what they seem to say."""

    @abstractmethod
    def misses(self, reports: Sequence[RunReport], *, are_all: bool) -> list[str]:
        """Return what a written file plans, and has happened in none of these runs. `are_all` says
        whether the scenario has no further runs."""
