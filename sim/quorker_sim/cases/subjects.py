"""Defines what the simulator needs to know of a subject, and the subject of `Hosts`.

Each case has exactly one subject. Those that run quorker's cluster are in `cluster.cases.subjects`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Self

from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cases.faults import Fault
from quorker_sim.cases.fields import DRAW_MAX, within
from quorker_sim.world.violation import plain_name


@dataclass(frozen=True, slots=True)
class CustomStep:
    """A request of one of the simulation's workloads, or one occurrence of one of its faults."""

    at_ns: int
    name: str  # the class of the workload or fault
    client: int = within(1, 1, 16)  # the client that makes the request
    draw: int = within(0, 0, DRAW_MAX)  # its random choices are drawn from this number


class Subject(ABC):
    """Says what a case runs. Each kind is a frozen record with the settings that only it has."""

    @property
    @abstractmethod
    def node_count(self) -> int:
        """Return the number of nodes, which are the hosts or members that faults strike."""

    @property
    @abstractmethod
    def clients(self) -> int:
        """Return the number of clients."""

    @property
    def imported(self) -> str:
        """Return the `Simulation` or the App that a run imports, or ""."""
        return ""

    @property
    def packages(self) -> tuple[str, ...]:
        """Return the packages of quorker whose sources decide a run."""
        return "quorker_sim", "quorker_core"

    # ------------------------------------------------------------------ requests

    def request_times(self) -> list[int]:
        """Return when its requests begin. A base class adds those that it has."""
        return []

    def retimed(self, new_time: Callable[[int], int]) -> Self:
        """Return the subject with a new time for each request."""
        return self

    def until(self, end_ns: int) -> Self:
        """Return the subject without the requests that begin later."""
        return self

    # ------------------------------------------------------------------ faults

    def why_idle(self, fault: Fault, disk: DiskKnobs) -> Iterator[str]:
        """Yield the reasons of this subject why a fault would have no effect, each with its key and
        a remedy. `fault_rules` has the reasons that all subjects share."""
        yield from ()

    def survivable(self, plan: Sequence[Fault]) -> Sequence[Fault]:
        """Return a drawn plan without the faults that no correct subject could survive."""
        return plan

    def struck_client(self, fault: Fault) -> int:
        """Return the number of the client that a fault of clients strikes."""
        return fault.client or 1 + fault.node % self.clients

    # ------------------------------------------------------------------ violations

    @abstractmethod
    def breach_label(self, oracle: str) -> str:
        """Return what a run does if this oracle reports it, such as "breaks T3"."""

    @abstractmethod
    def consequences_of(self, oracle: str) -> Sequence[str]:
        """Return the sentences on what a violation would mean in production."""

    @abstractmethod
    def blames_quorker(self, oracle: str) -> bool:
        """Return whether a violation is certainly a bug in quorker itself."""


@dataclass(frozen=True, kw_only=True)
class UsersSimulation(Subject):
    """The workloads, oracles and faults of a `Simulation` test a user's code."""

    simulation: str = ""
    custom: tuple[CustomStep, ...] = ()
    cold_start: bool = False
    resets_clocks: bool = False
    monotonic_restarts: bool = False

    @property
    @abstractmethod
    def first_nodes(self) -> int:
        """Return the number of nodes that run in the setup."""

    @abstractmethod
    def without_changes(self) -> Self:
        """Return the subject with nodes that stay the same during the run."""

    @abstractmethod
    def with_usual_settings(self) -> Self:
        """Return the subject without the settings and requests that a seed has drawn."""

    @property
    def imported(self) -> str:
        return self.simulation

    def request_times(self) -> list[int]:
        return [*super().request_times(), *(step.at_ns for step in self.custom)]

    def retimed(self, new_time: Callable[[int], int]) -> Self:
        steps = tuple(replace(step, at_ns=new_time(step.at_ns)) for step in self.custom)
        return replace(super().retimed(new_time), custom=steps)

    def until(self, end_ns: int) -> Self:
        steps = tuple(step for step in self.custom if step.at_ns <= end_ns)
        return replace(super().until(end_ns), custom=steps)

    def breach_label(self, oracle: str) -> str:
        return f"breaks {plain_name(oracle)}"


@dataclass(frozen=True, kw_only=True)
class SimulationOfHosts(UsersSimulation):
    """The hosts of a user's sans-IO protocol get requests from clients that have no process."""

    hosts: int
    client_count: int = within(1, 1, 16)

    @property
    def node_count(self) -> int:
        return self.hosts

    @property
    def first_nodes(self) -> int:
        return self.hosts

    @property
    def clients(self) -> int:
        return self.client_count

    def without_changes(self) -> Self:
        return self

    def with_usual_settings(self) -> Self:
        return replace(self, custom=())

    def consequences_of(self, oracle: str) -> Sequence[str]:
        return ()

    def blames_quorker(self, oracle: str) -> bool:
        return False
