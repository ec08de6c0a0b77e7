"""Defines the classes from which users derive their workloads, oracles and faults."""

from abc import ABC, abstractmethod

from simpy.events import ProcessGenerator

from quorker_core.packing import UserValue
from quorker_sim.harness.handles import ClientCall, SimulatedClient, SimulatedCluster
from quorker_sim.world.randomness import Stream


class Oracle:
    """Watches a run, and uses `assert` to report a broken guarantee. Override the hooks that you
    need. Each run gets a new instance."""

    cluster: SimulatedCluster
    """The current run. It is set before the first hook is called."""

    def setup(self, client: SimulatedClient) -> ProcessGenerator | None:
        """Prepare the run, before any request or fault. This may be a simpy process."""

    def on_applied(self, machine: UserValue) -> None:
        """Check a member's state machine after it has applied a log entry."""

    def on_returned(self, call: ClientCall) -> None:
        """Check a call of any client that has just returned."""

    def check(self, client: SimulatedClient) -> ProcessGenerator | None:
        """Check the outcome, after all faults and requests have ended and the cluster has
        recovered. This may be a simpy process."""


class Workload(Oracle, ABC):
    """Makes requests while faults strike. A workload has the hooks of an oracle too, so it can
    prepare and check its own data."""

    requests = 20
    """The highest number of requests in a run."""

    @abstractmethod
    def request(self, client: SimulatedClient, draw: Stream) -> ProcessGenerator | None:
        """Make one request, as a simpy process. Requests begin at random times, and overlap. Take
        all random choices from `draw`, so that the run can be repeated."""


class CustomFault(Oracle, ABC):
    """Combines built-in faults, or breaks one of your own fakes. It has the hooks of an oracle
    too."""

    strikes = 2
    """How often this fault happens in a run, at most."""

    @abstractmethod
    def strike(self, draw: Stream) -> ProcessGenerator | None:
        """Inject the fault once, as a simpy process that begins at a random time."""
