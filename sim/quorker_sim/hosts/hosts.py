"""Runs a user's workloads, oracles and faults against sans-IO hosts on the fast simulator."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from traceback import extract_tb
from typing import Any, Final, NoReturn
from zlib import crc32

from simpy.events import ProcessGenerator

from quorker.isolation.dates import Clock, following
from quorker.isolation.guard import Guard
from quorker_core.errors import InvalidInput, Unknown
from quorker_core.packing import UserValue
from quorker_sim.cases.case import (
    NODES_MAX,
    Case,
    DiskKnobs,
    Fault,
    FaultKind,
    JobsKnobs,
    MachineKnobs,
    OpKind,
    RaftKnobs,
    RunReport,
    Step,
    Target,
)
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import On, kinds_on
from quorker_sim.cases.fault_words import HOSTS
from quorker_sim.cluster.cases.subjects import SimulationOnCore
from quorker_sim.sans_io.network_faults import End, Strike, missed
from quorker_sim.core_engine.phases import HEALTHY_NETWORK, Recovery
from quorker_sim.core_engine.report import report_of
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.cluster.generators.cases import Profile, raft_case
from quorker_sim.harness.sans_io_stage import FastStage
from quorker_sim.harness.director import Part
from quorker_sim.harness.durations import with_long_run
from quorker_sim.harness.handles import ClientCall, Done, SimulatedCluster
from quorker_sim.harness.phases import Timeline
from quorker_sim.harness.refusals import refusal
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.harness.sparing import Sparing, numbers_of
from quorker_sim.harness.step_drawing import at_steps, in_bursts, with_crashes, with_holds
from quorker_sim.harness.tracebacks import FOLDERS
from quorker_sim.hosts.clocks import JUMPS, HostClocks, with_jumps
from quorker_sim.hosts.expiries import with_clocks_set_back
from quorker_sim.hosts.host import CLIENT, Host, ServiceMachine, calling_machine, send
from quorker_sim.hosts.logs import logging_to_story
from quorker_sim.hosts.silence import SilentHosts
from quorker_sim.hosts.storms import with_storm
from quorker_sim.stories.trace import Trace, What
from quorker_sim.cluster.stories.words import Reply, Request, text_of
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.host_randomness import HostRandomness, replacing
from quorker_sim.world.kernel import Callback
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

POLL_NS: Final = 10 * MS
ONE_CLIENT: Final = JobsKnobs(clients=1, colocated=0)
ADVICE: Final = "use `self.files` and `self.send` instead"
OUTLIVE_PPM: Final = 750_000
K = FaultKind
KINDS: Final = kinds_on(On.HOSTS)
"""Lists the kinds of faults that strike hosts of any protocol."""
FAULTS: Final = tuple(kind for kind in KINDS if kind not in (K.HOLD, *JUMPS))
"""Lists the kinds that `drawn` plans. Held messages and jumps of clocks have draws of their own."""
SWEPT_EVERY: Final = 50  # seeds; more sweeps would displace the few mixes of faults without a storm
SWEPT: Final = {20: K.HOLD, 45: K.CRASH}  # These seeds have neither a storm nor a long outage.


class Hosts(SimulatedCode):
    """Describes the hosts of a sans-IO protocol for a `Simulation`.

    Args:
        *classes: The subclasses of `Host` that hosts 1, 2 and so on run.
        connections: Whether messages arrive in order and once, as over TCP, where a broken
            connection loses some. Otherwise messages may also be duplicated and reordered.
        spared: The numbers of the hosts at which seeds aim no fault, such as a stand-in for a
            reliable store. Such a host never crashes, and has a true clock, so no `power-cut` is
            drawn.
            Faults of other hosts and of the whole network can still delay or lose its messages, and
            `inject` can strike it by its number.
    """

    faults: Sequence[FaultKind] | None = KINDS
    is_repeated = True
    can_restart_clocks = True
    roles = (Target.BUSIEST,)
    steps = (Step.BEFORE_SEND, Step.AFTER_SEND, Step.AFTER_WRITE, Step.BEFORE_SYNC, Step.AFTER_SYNC)

    def __init__(self, *classes: type[Host], connections: bool = True, spared: Sequence[int] = ()) -> None:
        if not 1 <= len(classes) <= NODES_MAX or not all(map(_is_host, classes)):
            raise InvalidInput(f"the hosts are {classes!r}: pass 1 to {NODES_MAX} subclasses of Host")
        self.classes = classes
        self.connections = connections
        self.sparing = Sparing(numbers_of(spared, range(1, len(classes) + 1)))

    def case(self, seed: int, members: int) -> Case:
        case = drawn(len(self.classes), FAULTS, seed)
        return case.turned_into(
            SimulationOnCore, jobs=ONE_CLIENT, ops=(), resets_clocks=True, monotonic_restarts=True
        )

    def swept_kind(self, seed: int) -> FaultKind | None:
        return SWEPT.get(seed % SWEPT_EVERY)

    def with_faults(self, case: Case, kinds: Sequence[FaultKind] | None) -> Case:
        if kinds is None:
            return case
        for kind in kinds:
            self.require(Fault(0, kind, 0))
        traps = case.subject.traps if K.CRASH in kinds else ()
        draw = Stream(case.seed, "hosts of faults")
        case = super().with_faults(case, kinds)
        plan = tuple(replace(fault, target=Target.ANY, node=draw.choice(case.nodes)) for fault in case.plan)
        return without_idle_faults(case.changed(plan=plan, traps=traps))

    def _intensified(self, case: Case, kinds: Sequence[FaultKind] | None, duration_ns: int) -> Case:
        if self.connections:
            case = replace(case, network=replace(case.network, outlive_ppm=OUTLIVE_PPM))
        if not duration_ns and (long := with_long_run(case, kinds)):
            case = long
            has_holds = False
        elif stormy := with_storm(case, kinds, duration_ns):
            case = stormy
            has_holds = False
        else:
            has_holds = kinds is None and case.seed % 3 == 1
            case = in_bursts(case) if case.seed % 2 else case
            case = with_crashes(case, self.steps) if K.CRASH in at_steps(kinds) and not has_holds else case
        if has_holds or K.HOLD in (kinds or ()):
            case = with_holds(case, case.chaos_ns)
        return with_clocks_set_back(with_jumps(case) if kinds is None else case, kinds)

    def require(self, fault: Fault) -> None:
        super().require(fault)
        if fault.kind not in KINDS:
            raise InvalidInput(f"{fault.kind} strikes only members of quorker; use {', '.join(KINDS)}")

    def run(self, case: Case, trace: Trace, parts: Mapping[str, Part]) -> tuple[RunReport, SimulatedCluster]:
        if len(case.nodes) != len(self.classes):
            raise InvalidInput(
                f"voters: this case has {len(case.nodes)}; set it to {len(self.classes)}, for the hosts"
            )
        if trace.story is not None:
            trace.story.is_of_hosts = True
        run = HostRun(self, case, trace, parts)
        report = report_of(run)
        report = replace(report, case=case, hosts_drew=run.randomness.has_drawn, contents=run.contents)
        return run.timeline.concluded(report)


def _is_host(candidate: object) -> bool:
    return isinstance(candidate, type) and issubclass(candidate, Host)


def drawn(hosts: int, kinds: Sequence[FaultKind], seed: int) -> Case:
    """Return the case of a seed, without the faults and operations that only quorker's members
    have."""
    case = raft_case(seed, Profile("protocol", (hosts,), (300, 900), 16, 40, 0, files_ppm=0, steady_ppm=0))
    return case.changed(
        raft=RaftKnobs(),
        disk=DiskKnobs(),
        machine=MachineKnobs(),
        network=replace(case.network, wire_bytes=False),
        thorough=False,
        prompt=False,
        dead_in_calm=0,
        plan=tuple(replace(fault, target=Target.ANY) for fault in case.plan if fault.kind in kinds),
        ops=tuple(replace(op, kind=OpKind.PROPOSE, node=0, count=1) for op in case.subject.ops),
    )


class HostRun(FastStage[Any]):
    """Runs one case of a protocol, with a `ServiceMachine` for each host."""

    empty_state = 0

    def __init__(self, hosts: Hosts, case: Case, trace: Trace, parts: Mapping[str, Part]) -> None:
        self._hosts = hosts
        self._last_busiest = 0
        self.contents = 0
        self._guard = Guard(
            hosts.allow_real.allows, _calling_host, partial(refusal, ADVICE), hosts.expected_errors
        )
        if hosts.connections:
            lossless = replace(case.network, in_order=True, loss_ppm=0, duplicate_ppm=0, late_ppm=0)
            case = replace(case, network=lossless)
            self.healthy_network = replace(HEALTHY_NETWORK, in_order=True)
        super().__init__(case.turned_into(SimulationOnCore), trace)
        self.nemesis.node_words = HOSTS
        self._clocks = HostClocks({node.id: node.clock for node in self.nodes.values()}, trace.story)
        self.randomness = HostRandomness(case.seed)
        self.handle = HostHandle(self)
        self.timeline = Timeline(self, self.handle, parts, hosts.resolved)
        self._director = self.timeline.director
        self.timeline.steps.spared = {f"n{number}" for number in hosts.sparing.spared}
        for node in self.nodes.values():
            node.steps = self.timeline.steps
            node.randomness = self.randomness
            node.guard = self._guard
            node.expected_errors = hosts.expected_errors
            node.errors = self.handle.evidence.errors

    def prepare(self) -> None:
        self.world.network.size_of = lambda item: len(repr(item[0].said))
        if self._hosts.connections:
            self.world.network.connect()

    def node(self, node_id: int, clock: NodeClock, disk: SimDisk) -> ServiceMachine:
        program = self._hosts.classes[node_id - 1]
        return ServiceMachine(self.world, node_id, clock, disk, program, connects=self._hosts.connections)

    def strikes(self) -> Mapping[FaultKind, Strike]:
        return {K.CRASH: _crash, K.FSYNC_ERROR: _fail_fsync}

    def begin_fault(self, fault: Fault, position: int | None) -> None:
        if fault.target is Target.BUSIEST:
            # A deposed leader goes on sending, so the last target is passed over.
            nodes = [node for node in self.voters if node.id not in self._hosts.sparing.spared] or self.voters
            busiest = max(nodes, key=lambda node: (node.id != self._last_busiest, node.sent_ns[0]))
            self._last_busiest = busiest.id
            fault = replace(fault, target=Target.ANY, node=busiest.id)
        if fault.kind in JUMPS and position is not None and self.subject.resets_clocks:
            self._clocks.undo_later(fault)
        super().begin_fault(fault, position)

    def heal(self) -> None:
        super().heal()
        self._clocks.undo_jumps()

    def run(self) -> None:
        """Run the case. Any error of a host is raised as a `Violation` that is named after the file
        and line that raised the error."""
        self._clocks.tell_errors()
        try:
            with replacing(), logging_to_story(), following(_calling_clock):
                self._guard.run(self.live)
        except Violation, InvalidInput:
            raise
        except Exception as error:
            raise violation_of(error) from error

    def live(self) -> None:
        super().live()
        if TimeoutError not in self._hosts.expected_errors:
            SilentHosts(self.handle, self._hosts.classes, self.handle.ask).judge(self.finish)

    def begin(self) -> None:
        """Do nothing, because the client has no process."""

    def unready(self) -> str:
        return next((f"n{node.id} does not start" for node in self.voters if node.process is None), "")

    def recovery(self, core: list[int]) -> Recovery:
        return self

    def watch(self) -> ProcessGenerator:
        yield self.world.kernel.timeout(0)
        while self._director.owed():
            yield self.world.kernel.timeout(POLL_NS)

    def verdict(self) -> Violation:
        return Violation("liveness", f"all faults end, but {self._director.owed()}")

    def scan(self) -> None:
        """Cut the power of all hosts, and start them from their disks."""
        story = self.world.trace.story
        starts = list[int]()
        for node in self.nodes.values():
            node.crash(None)
        for node in self.nodes.values():
            node.start()
            starts += [story.cause] if story is not None else []
            if node.process is None:
                raise Violation("start", f"n{node.id} does not start from its disk")
        if story is not None:
            story.also = tuple(starts)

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
        super().__init__(run.case, run.world.kernel, run.world.trace.story)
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


def _calling_host() -> str:
    machine = calling_machine()
    return "" if machine is None else f"n{machine.id}"


def _calling_clock() -> Clock | None:
    machine = calling_machine()
    if machine is None:
        return None
    return Clock(machine.read_clock, process=lambda: machine if machine.process is None else machine.process)


def _crash(node: Any, fault: Fault) -> End | None:
    if node.process is None:
        return missed
    node.crash(fault.for_ns, power=node.may_lose_power())
    return None


def _fail_fsync(node: Any, _: Fault) -> None:
    node.fail_fsync()


def violation_of(error: Exception) -> Violation:
    """Return a violation that is named after the last line of the user's code in the traceback, so
    that shrinking preserves the failure at that line."""
    frames = extract_tb(error.__traceback__)
    theirs = [frame for frame in frames if not frame.filename.startswith(FOLDERS)]
    frame = (theirs or frames)[-1]
    detail = str(error) or frame.line or ""
    if not isinstance(error, AssertionError):
        detail = f"{type(error).__name__}: {detail}"
    return Violation(f"{Path(frame.filename).name}:{frame.lineno}", detail)
