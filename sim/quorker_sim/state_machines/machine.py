"""Runs a user's workloads, oracles and faults against a state machine on the core engine."""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Final, Self

import simpy
from simpy.events import ProcessGenerator

from quorker.isolation.effects import AllowedReal, Effect
from quorker.isolation.error_rule import ExpectedError, is_expected
from quorker.isolation.guard import Guard, guarded_frames
from quorker_core.errors import InvalidInput
from quorker_core.member.hosted_machine import HostedMachine
from quorker_core.member.machine_store import check_machine
from quorker_core.member.state_machine import MachineError, StateMachine, SwitchCode, versions_of
from quorker_core.raft.messages import NodeId
from quorker_core.session import SessionState
from quorker_sim.cases.case import Case, UsersCase
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP
from quorker_sim.cluster.cases.subjects import SimulationOnCore
from quorker_sim.cluster.cases.variants import OF_VERSIONS, turned_into
from quorker_sim.cluster.generators.cases import Profile, jobs_case
from quorker_sim.cluster.generators.faults import kinds_of_faults
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.report import report_of
from quorker_sim.harness.director import Part
from quorker_sim.harness.handles import ClientCall, Done, SimulatedCluster
from quorker_sim.harness.phases import Resolve, Timeline
from quorker_sim.harness.refusals import refusal
from quorker_sim.harness.sans_io_stage import SansIoStage
from quorker_sim.harness.simulated_code import SimulatedCode
from quorker_sim.harness.user_lines import class_and_line
from quorker_sim.scenario_files.limits import ONLY_OF_HOSTS
from quorker_sim.state_machines.cluster import MachineCluster
from quorker_sim.state_machines.node import MachineNode
from quorker_sim.stories.trace import Trace
from quorker_sim.world.units import MS, SECOND

CALM_NS: Final = 15 * SECOND
ADVICE: Final = "keep the state in the instance, and leave all effects to the callers"
RESTART_MS: Final = 100
PROFILE: Final = Profile(
    "state machine", (3,), (1_500, 3_000), 12, 30, 50_000, jobs=True, low_disks_ppm=0, steady_ppm=0, slower=4
)


def machine_case(seed: int, members: int) -> Case[SimulationOnCore]:
    """Return the settings and built-in faults that a seed draws for a state machine."""
    case = turned_into(jobs_case(seed, replace(PROFILE, sizes=(members,))), SimulationOnCore)
    drawn = case.subject
    changes = tuple(op for op in drawn.ops if op.kind in OF_MEMBERSHIP)
    subject = replace(
        drawn,
        raft=replace(drawn.raft, pre_vote=True, check_quorum=True),
        ops=changes,
        jobs=replace(drawn.jobs, colocated=0) if changes else drawn.jobs,  # A removed member stops.
        dead_in_calm=0,
        prompt=False,
    )
    return replace(case, subject=subject, calm_ns=CALM_NS, events_max=10 * case.events_max)


class SimulatedMachine(SimulatedCode):
    faults = tuple(
        kind for kind in kinds_of_faults(jobs=True, files=False, spares=0) if kind not in OF_VERSIONS
    )

    def __init__(self, machine: type[StateMachine]) -> None:
        self._machine = machine

    def declaring(self, expected_errors: tuple[ExpectedError, ...], allow_real: AllowedReal) -> Self:
        """Check the class too. That runs its code, so it must wait for `allow_real`."""

        def refuse(name: str, effect: Effect) -> Exception:
            return InvalidInput(refusal(ADVICE, name, effect).detail)

        Guard(allow_real.allows, _calling_machine, refuse).run(partial(check_machine, self._machine))
        return super().declaring(expected_errors, allow_real)

    def case(self, seed: int, members: int) -> UsersCase:
        return machine_case(seed, members)

    def check(self, case: UsersCase) -> None:
        super().check(case)
        if case.network.outlive_ppm:
            raise InvalidInput(ONLY_OF_HOSTS.format("network.outlive"))
        if not isinstance(case.subject, SimulationOnCore):
            raise InvalidInput("real: a state machine does not run on the stack engine; leave `real` out")

    def may_shrink(self, case: Case, smaller: Case) -> bool:
        """Faster heartbeats would clutter the story."""
        before, after = (each.of(SimulationOnCore).subject.raft for each in (case, smaller))
        return before.heartbeat_ms == after.heartbeat_ms

    def run(
        self, case: UsersCase, trace: Trace, parts: Mapping[str, Part]
    ) -> tuple[RunReport, SimulatedCluster]:
        guard = Guard(
            self.allow_real.allows, _calling_machine, partial(refusal, ADVICE), self.expected_errors
        )
        run = guard.run(partial(MachineRun, case, trace, self._machine, parts, self.resolved, guard))
        run.journal.on_error = partial(_judge, self.expected_errors, run.timeline.cluster.evidence.errors)
        return run.timeline.concluded(report_of(run))


def _calling_machine() -> str:
    """Each call of a state machine goes through a `HostedMachine`, except a workload's own."""
    is_hosted = any(frame.f_globals.get("__name__") == HostedMachine.__module__ for frame in guarded_frames())
    return "the state machine" if is_hosted else ""


def _judge(expected: tuple[ExpectedError, ...], counts: Counter[str], error: MachineError) -> None:
    """Let the caller get an expected error as a real member gives it, and raise any other."""
    cause = error.__cause__
    if cause is None or not is_expected(cause, expected):
        raise error
    counts[class_and_line(cause)] = 1  # The members and the oracles repeat each call many times.


class MachineRun(MachineCluster, SansIoStage[SimWorld, MachineNode]):
    """Runs one case of a state machine."""

    def __init__(
        self,
        case: UsersCase,
        trace: Trace,
        machine: type[StateMachine],
        parts: Mapping[str, Part],
        resolve: Resolve,
        guard: Guard,
    ) -> None:
        self._guard = guard
        super().__init__(case.of(SimulationOnCore), trace, machine)
        self._handle = _MachineHandle(self)
        self.timeline = Timeline(self, self._handle, parts, resolve)
        self.director = self.timeline.director

    def begin(self) -> None:
        self.hire_clients()

    def unready(self) -> str:
        if leader_of(self.nodes) is None:
            return "no member leads"
        clients = self.clients.values()
        waiting = (each for each in clients if not each.alive or each.session.state is not SessionState.OPEN)
        return next((f"c{each.id} has no session" for each in waiting), "")

    def begin_chaos(self) -> None:
        super().begin_chaos()
        for node in self.nodes.values():
            node.disk.knobs = self.case.disk
            if node not in self.first_nodes:
                node.start()
        for op in self.case.subject.ops:
            self.schedule(replace(op, at_ns=self.world.kernel.now + op.at_ns))

    def begin_fault(self, fault: Fault, position: int | None) -> None:
        self.nemesis.schedule(fault, position)

    def live(self) -> None:
        self._guard.run(self._live)

    def _live(self) -> None:
        self.follow_timeline()
        self.journal.saved = self._final_state()
        named = {call.request[1] for call in self.journal.changes if call.request[0] == SwitchCode.OP}
        switches = self._handle.evidence.switches
        switches.update({version: version in named for version in switches})

    def _final_state(self) -> bytes:
        stores = [node.store for node in self.nodes.values() if node.raft is not None]
        return max(stores, key=lambda store: store.applied_index).hosted.save() if stores else b""

    def on_applied(self, node_id: NodeId, index: int, machine: StateMachine) -> None:
        self._guard.raise_refusal()
        self.director.on_applied(machine)

    def settle_members(self, leader: MachineNode, core: Collection[MachineNode]) -> list[MachineNode]:
        """Return the running members. Nodes outside the membership are turned off, because their
        clients would wait forever."""
        members = super().settle_members(leader, core)
        if not leader.replica.is_changing_members:
            for node in core:
                if node not in members:
                    node.crash(None)
        return members

    def owed(self) -> str:
        return self.director.owed() or super().owed()


class _MachineHandle(SimulatedCluster):
    def __init__(self, run: MachineRun) -> None:
        super().__init__(run.case.of(SimulationOnCore), run.world.kernel, run.world.trace.story)
        self._run = run
        self.journal = run.journal

    @property
    def leader(self) -> int | None:
        leader = leader_of(self._run.nodes)
        return None if leader is None else leader.id

    @property
    def is_calm(self) -> bool:
        return self._run.world.calm

    @property
    def machine(self) -> StateMachine | None:
        running = [node for node in self._run.nodes.values() if node.raft is not None]
        return max(running, key=lambda node: node.store.applied_index).machine if running else None

    def upgrade(self, machine: type[StateMachine]) -> simpy.Process:
        check_machine(machine)
        return self.env.process(self._upgrade(machine))

    def _upgrade(self, machine: type[StateMachine]) -> ProcessGenerator:
        nodes = self._run.nodes
        version = machine.code_version
        self._run.journal.deployed.append(machine)
        self.evidence.proofs.expect(_unused_words(machine))
        self.evidence.switches[version] = False
        if any(versions_of(node.installed).keys() - versions_of(machine).keys() for node in nodes.values()):
            yield from self._wait_until_old_code_is_unused()
        for node in nodes.values():
            if node.installed is not machine and not self.is_calm:
                node.installed = machine
                self.on_inject(
                    Fault(0, FaultKind.CRASH, RESTART_MS * MS, node=node.id), "a restart of `upgrade`"
                )
                yield self.sleep(RESTART_MS)
        while not self.is_calm:
            yield self.sleep(RESTART_MS)
            running = [node.store.hosted for node in nodes.values() if node.raft is not None]
            if any(hosted.version >= version for hosted in running):
                return
            if all(version in hosted.classes for hosted in running) and (leader := leader_of(nodes)):
                leader.propose_switch(version)

    def _wait_until_old_code_is_unused(self) -> ProcessGenerator:
        """Wait as an operator must before a deploy drops a class: until all members show the same
        `code`. A real member shows it once it has saved a snapshot after the switch."""
        nodes = self._run.nodes.values()
        while not self.is_calm:
            versions = {node.saved_code_version for node in nodes}
            if len(versions) == 1 and None not in versions:
                return
            for node in nodes:
                if node.saved_code_version is None:
                    node.save_snapshot()
            yield self.sleep(RESTART_MS)

    def _send(self, call: ClientCall, timeout_ms: int, done: Done) -> None:
        client = self._run.clients[call.client]
        if call.verb in ("call", "ask"):
            needed = "an App" if call.verb == "call" else "Hosts"
            raise InvalidInput(f"`{call.verb}` needs {needed}: use `submit` and `read` with a state machine")
        if call.verb == "submit":
            for node in self._run.nodes.values():
                if node.raft is not None:
                    self.evidence.proofs.expect(_unused_words(type(node.machine)), met=True)
            client.submit(call.request, done, timeout_ms)
        else:
            client.read(call.request, done, timeout_ms, linearizable=call.verb == "read")


def _unused_words(machine: type[StateMachine]) -> str:
    """Name the class too, because a deploy that drops `previous_code` keeps the version."""
    name = machine.__name__ + ("" if machine.previous_code else " without previous_code")
    return (
        f"no command was sent to code_version {machine.code_version} ({name}): upgrade earlier, sleep before "
        "the next upgrade, or pass a longer `duration`"
    )
