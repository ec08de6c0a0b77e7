"""Defines the client of a protocol, which checks the protocol's guarantees, and runs one case with
that client.

The run has the same phases as for quorker's own members: faults, recovery, a power cut, and a check
of the disks.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from traceback import extract_tb
from types import TracebackType
from typing import Any, ClassVar, Final

from simpy.events import ProcessGenerator

from quorker_core.errors import InvalidInput
from quorker_core.packing import UserValue
from quorker_sim.cases.case import Case, Fault, FaultKind, Op
from quorker_sim.disks.disk import SimDisk
from quorker_sim.faults.network import End, Strike, missed
from quorker_sim.members.world import SimWorld
from quorker_sim.oracles.checks import Violation
from quorker_sim.protocol.host import CLIENT, Host, ServiceMachine, send
from quorker_sim.runs.phases import HEALTHY_NETWORK, Phases, Recovery
from quorker_sim.stories.story import EventKind
from quorker_sim.stories.trace import Trace, What
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import MS, Callback
from quorker_sim.world.randomness import Stream

POLL_NS: Final = 10 * MS
SIMULATOR: Final = Path(__file__).parents[1]
K = FaultKind
FAULTS: Final = (
    K.CRASH, K.POWER_CUT, K.PAUSE, K.ISOLATE, K.DEAF, K.MUTE, K.SPLIT, K.BRIDGE, K.LINK, K.CLOG, K.RING,
    K.FLAPPING, K.SWIZZLE, K.THROTTLE, K.SLOW_PAIR, K.CONNECTION_RESET, K.FSYNC_ERROR, K.CLOCK_RATE,
)  # fmt: skip
"""Lists the kinds of faults that strike hosts of any protocol."""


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


class ServiceRun(Phases[Any]):
    """Runs one case of a protocol, with a `ServiceMachine` for each host."""

    empty_state = 0

    def __init__(self, kind: type[Service], case: Case, trace: Trace) -> None:
        _refuse_others(kind, case)
        self._kind = kind
        if kind.connections:
            lossless = replace(case.network, in_order=True, loss_ppm=0, duplicate_ppm=0, late_ppm=0)
            case = replace(case, network=lossless)
            self.healthy_network = replace(HEALTHY_NETWORK, in_order=True)
        super().__init__(case, trace)

    def prepare(self) -> None:
        self.world.network.size_of = lambda item: len(repr(item[0].said))
        self.service = self._kind(self.world)
        if self._kind.connections:
            self.world.network.connect()

    def node(self, node_id: int, clock: NodeClock, disk: SimDisk) -> ServiceMachine:
        program = self._kind.hosts[node_id - 1]
        return ServiceMachine(self.world, node_id, clock, disk, program, connects=self._kind.connections)

    def strikes(self) -> Mapping[FaultKind, Strike]:
        return {K.CRASH: _crash, K.FSYNC_ERROR: _fail_fsync}

    def run(self) -> None:
        """Run the case. Any error of the protocol is raised as a `Violation` that is named after
        the file and line that raised the error."""
        try:
            super().run()
        except Violation:
            raise
        except Exception as error:
            raise _violation_of(error) from error

    def begin(self) -> None:
        self.service.begin()
        for op in self.case.ops:
            self.world.kernel.process(self._request(op))

    def recovery(self, core: list[int]) -> Recovery:
        return ServiceRecovery(self.world, self.service)

    def scan(self) -> None:
        story, starts = self.world.trace.story, list[int]()
        for node in self.nodes.values():
            node.start()
            starts += [story.cause] if story is not None else []
            if node.process is None:
                raise Violation("start", f"n{node.id} does not start from its disk")
        if story is not None:
            story.also = tuple(starts)
        self.service.judge({node_id: node.process for node_id, node in self.nodes.items()})

    def _request(self, op: Op) -> ProcessGenerator:
        yield self.world.kernel.until(op.at_ns)
        if self.world.trace.story is not None:
            self.world.trace.story.enter(f"n{CLIENT}", EventKind.OPERATION, "asks")
        self.service.request(Stream(op.draw, "request"))

    def _deliver(self, call: Callback) -> None:
        source, target, (message, _) = call.payload
        self.world.trace.record(self.world.kernel.now, What.DELIVERED, target, source)
        if target == CLIENT:
            self.service.on_answer(source, message.said)
        elif target in self.nodes:
            self.nodes[target].deliver(source, message.said)


class ServiceRecovery:
    """Waits until the service says that it works again."""

    def __init__(self, world: SimWorld, service: Service) -> None:
        self._world = world
        self._service = service

    def watch(self) -> ProcessGenerator:
        yield self._world.kernel.timeout(0)
        while not self._service.has_recovered():
            yield self._world.kernel.timeout(POLL_NS)

    def verdict(self) -> Violation:
        calm_s = self._world.case.calm_ns // (1_000 * MS)
        return Violation("recovery", f"has_recovered() is still false {calm_s} s after the last fault")


def _crash(node: Any, fault: Fault) -> End | None:
    if node.process is None:
        return missed
    node.crash(fault.for_ns, power=node.may_lose_power())
    return None


def _fail_fsync(node: Any, _: Fault) -> None:
    node.fail_fsync()


def _refuse_others(kind: type[Service], case: Case) -> None:
    """Raise `InvalidInput` if the case is for another kind of host."""
    if len(case.nodes) != len(kind.hosts):
        raise InvalidInput(f"this case has {len(case.nodes)} hosts, and {kind.__name__} {len(kind.hosts)}")
    for fault in case.plan:
        if fault.kind not in FAULTS:
            raise InvalidInput(f"{fault.kind} strikes only members of quorker; use {', '.join(FAULTS)}")


def _violation_of(error: Exception) -> Violation:
    """Return a violation that is named after the last line of the user's code in the traceback, so
    that shrinking preserves the failure at that line."""
    frames = extract_tb(error.__traceback__)
    theirs = [frame for frame in frames if not Path(frame.filename).is_relative_to(SIMULATOR)]
    frame = (theirs or frames)[-1]
    detail = str(error) or frame.line or ""
    if not isinstance(error, AssertionError):
        detail = f"{type(error).__name__}: {detail}"
    return Violation(f"{Path(frame.filename).name}:{frame.lineno}", detail)


def beyond_simulator(error: BaseException) -> TracebackType | None:
    """Return the traceback without the simulator's frames at its start."""
    trace = error.__traceback__
    while trace and trace.tb_next and Path(trace.tb_frame.f_code.co_filename).is_relative_to(SIMULATOR):
        trace = trace.tb_next
    return trace
