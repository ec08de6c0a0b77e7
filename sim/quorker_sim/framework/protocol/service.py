"""Defines the client of a protocol, which checks the protocol's guarantees, and makes a workload of
that client."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import ClassVar

from simpy.events import ProcessGenerator

from quorker_core.packing import UserValue
from quorker_sim.cases.case import FaultKind
from quorker_sim.cluster.members.world import SimWorld
from quorker_sim.cluster.network.recording import lane_of
from quorker_sim.framework.handles import SimulatedClient
from quorker_sim.framework.hosts import CLIENT, Host, send
from quorker_sim.framework.on_hosts import FAULTS, POLL_NS, SIMULATOR, HostHandle, violation_of
from quorker_sim.framework.parts import Workload
from quorker_sim.stories.events import EventKind
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation


class Service(ABC):
    """Subclass this to implement the client of your protocol, and check the protocol's guarantees
    with `assert`.

    `hosts` lists the classes of hosts 1, 2 and so on. `faults` lists what the protocol must
    survive, by default all of `FAULTS`. If `connections` is true, messages arrive in order and
    once, as over TCP, and a broken connection loses some. Otherwise messages may also be duplicated
    and reordered.
    """

    hosts: ClassVar[Sequence[type[Host]]]
    faults: ClassVar[Sequence[FaultKind]] = FAULTS
    connections: ClassVar[bool] = True

    def __init__(self, world: SimWorld) -> None:
        self.world = world

    def begin(self) -> None:  # noqa: B027  # optional for a client without state
        """Create the client's state at the start of a run."""

    @abstractmethod
    def request(self, draw: Stream) -> None:
        """Sends a request. Each run calls it 10 to 40 times during the faults.

        `draw` has random numbers, such as `draw.below(10)`.
        """

    @abstractmethod
    def on_answer(self, source: int, message: UserValue) -> None:
        """Handle a message from host `source` to the client."""

    def has_recovered(self) -> bool:
        """Return whether everything works again. Called every 10 ms after all faults have ended."""
        return True

    @abstractmethod
    def judge(self, hosts: Mapping[int, UserValue]) -> None:
        """Check the guarantees at the end, after all hosts have lost power and restarted without a
        network."""

    @property
    def now_ms(self) -> int:
        """Return the true time since the start of the run."""
        return self.world.kernel.now // MS

    def send(self, to: int, message: object) -> None:
        """Sends a copy of `message` to a host."""
        send(self.world, CLIENT, to, message)

    def after(self, ms: int, act: Callable[[], None]) -> None:
        """Call `act` after `ms` milliseconds, for example to retry a request."""
        self.world.kernel.after(ms * MS, lambda _: act())


class ServiceWorkload(Workload):
    """Lets a `Service` make the requests of a run, and judge the hosts after a last power cut."""

    cluster: HostHandle  # pyright: ignore[reportIncompatibleVariableOverride]

    def __init__(self, kind: type[Service]) -> None:
        self._kind = kind
        self.__name__ = "request"  # The name of a workload seeds the draws of its requests.

    def setup(self, client: SimulatedClient) -> None:
        with _located():
            self._service = self._kind(self.cluster.run.world)
            self.cluster.on_message = self._service.on_answer
            self._service.begin()

    def request(self, client: SimulatedClient, draw: Stream) -> None:
        if (story := self.cluster.run.world.trace.story) is not None:
            story.enter(lane_of(CLIENT), EventKind.OPERATION, "begins a request")
        with _located():
            self._service.request(draw)

    def check(self, client: SimulatedClient) -> ProcessGenerator:
        env = self.cluster.env
        calm_ns = self.cluster.case.calm_ns
        deadline_ns = env.now + calm_ns
        with _located():
            while not self._service.has_recovered():
                if env.now + POLL_NS >= deadline_ns:
                    problem = f"has_recovered() is still false {calm_ns // SECOND} s after the last fault"
                    raise Violation("recovery", problem)
                yield env.timeout(POLL_NS)
            self.cluster.run.scan()
            self._service.judge(self.cluster.hosts)


@contextmanager
def _located() -> Generator[None]:
    try:
        yield
    except Violation:
        raise
    except Exception as error:
        raise violation_of(error) from error


def beyond_simulator(error: BaseException) -> TracebackType | None:
    """Return the traceback without the simulator's frames at its start."""
    trace = error.__traceback__
    while trace and trace.tb_next and _is_of_simulator(trace.tb_frame.f_code.co_filename):
        trace = trace.tb_next
    return trace


def _is_of_simulator(file: str) -> bool:
    return Path(file).is_relative_to(SIMULATOR) or Path(file).name == "contextlib.py"
