"""Runs members and the clients that connect to them, whatever the members replicate."""

from abc import abstractmethod
from collections.abc import Callable, Collection, Container, Mapping
from typing import Final, cast

from simpy.events import ProcessGenerator

from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import NodeId
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.operations import MemberOp, Op
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.core_engine.members.driver import SimMember, leader_of
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.members.membership import change_of, planned
from quorker_sim.core_engine.phases import Phases
from quorker_sim.core_engine.session_client import Dialer, SessionClient
from quorker_sim.sans_io.faults import End, Strike, missed
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.world.clock import NodeClock

FIRST_PROBE: Final = 100  # clients that only test the recovery have numbers above this


class ClientCluster[NodeT: MemberNode, ClientT: SessionClient](Phases[NodeT]):
    """Starts the clients, which are numbered from 1, injects their faults, and changes the
    members."""

    empty_state = b""

    def prepare(self) -> None:
        self.knobs = self.case.of(WithClients).subject.jobs
        self.clients: dict[int, ClientT] = {}

    @abstractmethod
    def client(self, number: int, clock: NodeClock, home: NodeT | None) -> ClientT: ...

    @abstractmethod
    def perform(self, op: Op) -> None:
        """Perform an operation of the case, other than a membership change."""

    def _hire(self, number: int, home: NodeT | None) -> ClientT:
        position = len(self.nodes) + number - 1
        knobs = self.case.clocks[position] if position < len(self.case.clocks) else ClockKnobs()
        clock = home.clock if home is not None else NodeClock(knobs.rate_ppm, knobs.wall_offset_ms)
        client = self.client(number, clock, home)
        if home is not None:
            home.colocated.append(client)
        client.start()
        return client

    def begin(self) -> None:
        self.hire_clients()
        for op in self.case.subject.ops:
            self.schedule(op)

    def hire_clients(self) -> None:
        self._dialer = Dialer(self.world, list(self.nodes.values()))
        for number in range(1, self.knobs.clients + 1):
            self.clients[number] = self._hire(
                number, self.nodes[number] if number <= self.knobs.colocated else None
            )

    def schedule(self, op: Op) -> None:
        self.world.kernel.process(self._perform(op))

    def _perform(self, op: Op) -> ProcessGenerator:
        yield self.world.kernel.until(op.at_ns)
        if isinstance(op, MemberOp):
            self._change(op)
        else:
            self.perform(op)

    def _change(self, op: MemberOp) -> None:
        """Send a membership change to the leader, because other members would drop it."""
        leader = leader_of(self.nodes)
        if leader is None:
            return
        if self.world.trace.story is not None:
            asked = Note(f"is asked for {change_of(op)}", Trait.PLANNED)
            self.world.trace.story.enter(f"n{leader.id}", EventKind.OPERATION, asked)

        def propose(_: Raft) -> None:
            made = planned(op, leader.view())
            if made is not None and not leader.refuses_changes:
                leader.replica.change_members(made.change, made.group)

        leader.ask(propose)

    # ------------------------------------------------------------------ faults of clients

    def strikes(self) -> Mapping[FaultKind, Strike]:
        return {
            FaultKind.CLIENT_CRASH: self._client_crash,
            FaultKind.CLIENT_PAUSE: self._client_pause,
            FaultKind.CLIENT_CLOCK_RATE: self._client_clock_rate,
            FaultKind.CLIENT_WALL_JUMP: self._client_wall_jump,
            FaultKind.LINE_RESET: self._line_reset,
            FaultKind.LINE_STALL: self._line_stall,
            FaultKind.WALL_JUMP: self._wall_jump,
            FaultKind.DISK_LOW: self._disk_low,
        }

    def _disk_low(self, node: SimMember, _: Fault) -> End:
        node.disk.full = True
        return lambda: setattr(node.disk, "full", False)

    def _wall_jump(self, node: SimMember, fault: Fault) -> None:
        self._jump(node.clock, fault.amount)

    def _process_of(self, fault: Fault) -> SessionClient | MemberNode | None:
        """Return the process that a fault of clients strikes. That of a member is struck only if
        the fault names a client that lives there."""
        client = self.clients[self.case.subject.struck_client(fault)]
        if client.home is None:
            return client
        return client.home if fault.client else None

    def _is_alive(self, fault: Fault) -> bool:
        return self.clients[self.case.subject.struck_client(fault)].alive

    def _client_crash(self, _: SimMember, fault: Fault) -> End | None:
        process = self._process_of(fault)
        if process is None or not self._is_alive(fault):
            return missed
        process.crash(fault.for_ns)
        return None

    def _client_pause(self, _: SimMember, fault: Fault) -> End:
        process = self._process_of(fault)
        if process is None or (fault.client and not self._is_alive(fault)):
            return missed
        process.pause()
        return process.resume

    def _client_clock_rate(self, _: SimMember, fault: Fault) -> End | None:
        if (process := self._process_of(fault)) is None:
            return missed
        process.clock.set_rate(self.world.kernel.now, fault.amount)
        return None

    def _client_wall_jump(self, _: SimMember, fault: Fault) -> End | None:
        if (process := self._process_of(fault)) is None:
            return missed
        self._jump(process.clock, fault.amount)
        return None

    def _line_reset(self, node: SimMember, _: Fault) -> None:
        cast("MemberNode", node).break_connections()

    def _line_stall(self, node: SimMember, _: Fault) -> Callable[[], None]:
        return cast("MemberNode", node).stall_connections()

    def _jump(self, clock: NodeClock, by_ms: int) -> None:
        clock.jump_wall(by_ms)

    # ------------------------------------------------------------------ the recovery phase

    def lift_limits(self) -> None:
        for node in self.nodes.values():
            if node.raft is not None:
                node.lift_limits()

    def revive(self, client: ClientT) -> None:
        client.calm = True
        client.resume()
        if not client.alive and client.home is None:
            client.start()

    def hire_probe(self, node: NodeT) -> ClientT:
        """Start a client in a member's process, to test that the member serves clients."""
        return self._hire(FIRST_PROBE + node.id, node)

    def settle_members(self, leader: NodeT, core: Collection[NodeT]) -> list[NodeT]:
        """Finish a pending membership change, and return the running members among `core`, the
        nodes that must recover."""
        conf_state = leader.replica.raft.conf_state
        if conf_state.voters_outgoing and not conf_state.auto_leave:
            leader.ask(lambda raft: raft.propose_config(ConfigChange(), 0))
        named = {*conf_state.voters, *conf_state.learners, *conf_state.voters_outgoing}
        self._stop_removed(leader, named, core)
        return [node for node in core if node.id in named and node.raft is not None]

    def _stop_removed(self, leader: MemberNode, named: Container[NodeId], core: Collection[NodeT]) -> None:
        """Stop removed members that still consider themselves voters, because they may unseat every
        leader (§4.2.3). Real members prevent that with PreVote and CheckQuorum, so this only acts
        if one of the two is off."""
        knobs = self.world.subject.raft
        replica = leader.replica
        is_final = not replica.is_changing_members and replica.store_index == self.world.oracles.commit_index
        if is_final and not (knobs.pre_vote and knobs.check_quorum):
            for node in core:
                if (
                    node.id not in named
                    and node.raft is not None
                    and node.id in node.raft.configuration.voters
                ):
                    node.crash(None)
