"""Runs one case of `Hosts`: their machines, their faults, and the client's requests."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from traceback import extract_tb
from typing import Final, NoReturn
from zlib import crc32

from simpy.events import ProcessGenerator

from quorker.isolation.dates import Clock, following
from quorker.isolation.guard import Guard
from quorker_core.errors import InvalidInput, Unknown
from quorker_core.packing import UserValue
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.fault_table import OF_SWITCHES
from quorker_sim.cases.fault_words import HOSTS
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import SimulationOfHosts
from quorker_sim.harness.director import Part
from quorker_sim.harness.handles import ClientCall, Done, SimulatedCluster
from quorker_sim.harness.phases import Timeline
from quorker_sim.harness.refusals import refusal
from quorker_sim.harness.sans_io_stage import SansIoStage
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.harness.tracebacks import FOLDERS
from quorker_sim.hosts.clocks import JUMPS, HostClocks
from quorker_sim.hosts.host import CLIENT, Host, ServiceMachine, calling_machine, send
from quorker_sim.hosts.logs import logging_to_story
from quorker_sim.hosts.silence import SilentHosts
from quorker_sim.sans_io.faults import End, missed
from quorker_sim.sans_io.nemesis import Nemesis
from quorker_sim.sans_io.network_faults import NetworkFaults
from quorker_sim.sans_io.node_faults import NodeFaults
from quorker_sim.sans_io.nodes_run import HEALTHY_NETWORK, Recovery
from quorker_sim.sans_io.recording import MessageWords
from quorker_sim.sans_io.world import World
from quorker_sim.stories.ending import consequences_in, end_story, violation_in
from quorker_sim.stories.trace import Trace, What
from quorker_sim.stories.words import Foreign, Reply, Request, format_foreign, text_of
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.host_randomness import HostRandomness, replacing
from quorker_sim.world.kernel import Callback
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

POLL_NS: Final = 10 * MS
ADVICE: Final = "use `self.files` and `self.send` instead"
K = FaultKind


class HostRun(SansIoStage[World[SimulationOfHosts], ServiceMachine]):
    """Runs one case of a protocol, with a `ServiceMachine` for each host."""

    def __init__(
        self,
        code: SimulatedCode,
        classes: Sequence[type[Host]],
        case: Case[SimulationOfHosts],
        trace: Trace,
        parts: Mapping[str, Part],
        *,
        connections: bool,
    ) -> None:
        self._code = code
        self._classes = classes
        self._last_busiest = 0
        self.contents = 0
        self._guard = Guard(
            code.allow_real.allows, _calling_host, partial(refusal, ADVICE), code.expected_errors
        )
        if connections:
            lossless = replace(case.network, in_order=True, loss_ppm=0, duplicate_ppm=0, late_ppm=0)
            case = replace(case, network=lossless)
            self.healthy_network = replace(HEALTHY_NETWORK, in_order=True)
        self.world = world = World(case, trace, self._deliver, MessageWords(format_foreign, _details_of))
        world.network.size_of = lambda item: len(repr(item[0].said))
        world.network.on_duplicated = lambda _: world.note("duplicate of a message between members")
        if connections or any(fault.kind is K.CONNECTION_RESET for fault in case.plan):
            world.network.connect()
        self.nodes = {
            number: ServiceMachine(world, number, _clock_of(number, case), program, connects=connections)
            for number, program in enumerate(classes, 1)
        }
        strikes = NetworkFaults(world, self.nodes).strikes() | NodeFaults(world, self.nodes).strikes()
        strikes |= {K.CRASH: _crash, K.FSYNC_ERROR: _fail_fsync}
        self._nemesis = Nemesis(world, self.nodes, strikes, OF_SWITCHES, HOSTS)
        self._clocks = HostClocks({node.id: node.clock for node in self.nodes.values()}, trace.story)
        self.randomness = HostRandomness(case.seed)
        self.handle = HostHandle(self)
        self.timeline = Timeline(self, self.handle, parts, code.resolved)
        self._director = self.timeline.director
        self.timeline.steps.spared = {f"n{number}" for number in code.sparing.spared}
        for node in self.nodes.values():
            node.steps = self.timeline.steps
            node.randomness = self.randomness
            node.guard = self._guard
            node.expected_errors = code.expected_errors
            node.errors = self.handle.evidence.errors

    def report(self) -> RunReport:
        """Run the case through all its phases."""
        world = self.world
        violation = violation_in(self._run)
        if violation is not None and world.trace.story is not None:
            end_story(world.trace.story, violation, consequences_in(world.case, violation))
        world.trace.record(world.kernel.now, What.PHASE, 0, 1)  # Saved digests end with this record.
        report = world.report(violation)
        return replace(report, hosts_drew=self.randomness.has_drawn, contents=self.contents)

    def begin_fault(self, fault: Fault, position: int | None) -> None:
        if fault.target is Target.BUSIEST:
            # A deposed leader goes on sending, so the last target is passed over.
            everyone = [*self.nodes.values()]
            nodes = [node for node in everyone if node.id not in self._code.sparing.spared] or everyone
            busiest = max(nodes, key=lambda node: (node.id != self._last_busiest, node.sent_ns[0]))
            self._last_busiest = busiest.id
            fault = replace(fault, target=Target.ANY, node=busiest.id)
        if fault.kind in JUMPS and position is not None and self.subject.resets_clocks:
            self._clocks.undo_later(fault)
        self._nemesis.schedule(fault, position)

    def heal(self) -> None:
        super().heal()
        self._clocks.undo_jumps()

    def _run(self) -> None:
        """Run the case. Any error of a host is raised as a `Violation` that is named after the file
        and line that raised the error."""
        self._clocks.tell_errors()
        try:
            with replacing(), logging_to_story(), following(_calling_clock):
                self._guard.run(self._live)
        except Violation, InvalidInput:
            raise
        except Exception as error:
            raise _violation_of(error) from error

    def _live(self) -> None:
        self.follow_timeline()
        if TimeoutError not in self._code.expected_errors:
            SilentHosts(self.handle, self._classes, self.handle.ask).judge(self.finish)

    def begin(self) -> None:
        """Do nothing, because the client has no process."""

    def unready(self) -> str:
        return next(
            (f"n{node.id} does not start" for node in self.nodes.values() if node.process is None), ""
        )

    def restart(self, node: ServiceMachine) -> None:
        node.clock.set_wall_rate(self.world.kernel.now, 0)
        node.resume()
        node.start()

    def begin_recovery(self) -> Recovery:
        self.end_faults()
        return self

    def watch(self) -> ProcessGenerator:
        yield self.world.kernel.timeout(0)
        while self._director.owed():
            yield self.world.kernel.timeout(POLL_NS)

    def verdict(self) -> Violation:
        return Violation("liveness", f"all faults end, but {self._director.owed()}")

    def _deliver(self, call: Callback) -> None:
        source, target, (message, _) = call.payload
        self.world.trace.record(self.world.kernel.now, What.DELIVERED, target, source)
        self.contents = crc32(text_of(message.said).encode(errors="replace"), self.contents)
        if target == CLIENT:
            self.handle.deliver(source, message.said)
        elif target in self.nodes:
            self.nodes[target].deliver(source, message.said)


class HostHandle(SimulatedCluster):
    """Gives access to a run of hosts. `on_message` gets what hosts send to the client unasked."""

    def __init__(self, run: HostRun) -> None:
        super().__init__(run.world.case, run.world.kernel, run.world.trace.story)
        self.run = run
        self.on_message: Callable[[int, UserValue], None] = lambda _source, _message: None
        self._open: dict[int, Done] = {}
        self._numbers = count(1)

    @property
    def leader(self) -> None:
        return None

    @property
    def is_calm(self) -> bool:
        return self.run.world.calm

    @property
    def machine(self) -> NoReturn:
        raise InvalidInput("these hosts have no state machine: use `hosts`")

    @property
    def hosts(self) -> dict[int, UserValue]:
        return {number: node.process for number, node in self.run.nodes.items() if node.process is not None}

    def _send(self, call: ClientCall, timeout_ms: int, done: Done) -> None:
        if call.verb != "ask":
            raise InvalidInput("hosts take requests only with `client.ask(host, request)`")
        if call.host not in self.run.nodes:
            raise InvalidInput(
                f"there is no host {call.host!r}: give a number from 1 to {len(self.run.nodes)}"
            )
        self.ask(call.host, call.request, timeout_ms, done)

    def ask(self, host: int, request: object, timeout_ms: int, done: Done) -> None:
        number = next(self._numbers)
        self._open[number] = done
        send(self.run.world, CLIENT, host, Request(number, request))
        self.env.after(timeout_ms * MS, lambda _: self._end(number, None, Unknown("the time ran out")))

    def deliver(self, source: int, message: object) -> None:
        if isinstance(message, Reply):
            self._end(message.number, message.value, None)
        else:
            self.on_message(source, message)

    def _end(self, number: int, value: object, error: Exception | None) -> None:
        if done := self._open.pop(number, None):
            done(value, error)


def _details_of(message: Foreign) -> dict[str, str]:
    return {"message": type(message.said).__name__}


def _clock_of(number: int, case: Case) -> NodeClock:
    knobs = case.clocks[number - 1] if case.clocks else ClockKnobs()
    return NodeClock(knobs.rate_ppm, knobs.wall_offset_ms)


def _calling_host() -> str:
    machine = calling_machine()
    return "" if machine is None else f"n{machine.id}"


def _calling_clock() -> Clock | None:
    machine = calling_machine()
    if machine is None:
        return None
    return Clock(machine.read_clock, process=lambda: machine if machine.process is None else machine.process)


def _crash(node: ServiceMachine, fault: Fault) -> End | None:
    if node.process is None:
        return missed
    node.crash(fault.for_ns, power=node.may_lose_power())
    return None


def _fail_fsync(node: ServiceMachine, _: Fault) -> None:
    node.fail_fsync()


def _violation_of(error: Exception) -> Violation:
    """Return a violation that is named after the last line of the user's code in the traceback, so
    that shrinking preserves the failure at that line."""
    frames = extract_tb(error.__traceback__)
    theirs = [frame for frame in frames if not frame.filename.startswith(FOLDERS)]
    frame = (theirs or frames)[-1]
    detail = str(error) or frame.line or ""
    if not isinstance(error, AssertionError):
        detail = f"{type(error).__name__}: {detail}"
    return Violation(f"{Path(frame.filename).name}:{frame.lineno}", detail)
