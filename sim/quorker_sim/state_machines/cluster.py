"""Runs a user's state machine on simulated members, with clients.

A subclass supplies the workload and its own checks. At the end, each member must serve a client,
and all members must have the same state.
"""

from typing import Final

from simpy.events import ProcessGenerator

from quorker_core.member.machine_store import check_machine
from quorker_core.member.state_machine import StateMachine
from quorker_core.raft.messages import NodeId
from quorker_core.session import SessionState
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.operations import Op
from quorker_sim.cluster.cases.subjects import OnCore
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.core_engine.members.membership import check_addresses
from quorker_sim.core_engine.with_clients import ClientCluster
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.machine_journal import Journal
from quorker_sim.oracles.state_machine_rules import check_equal
from quorker_sim.sans_io.nodes_run import Recovery
from quorker_sim.state_machines.client import MachineClient
from quorker_sim.state_machines.node import MachineNode
from quorker_sim.stories.trace import Trace
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

POLL_NS: Final = 50 * MS


class MachineCluster(ClientCluster[MachineNode, MachineClient]):
    """Runs the state machine `machine` under the settings and faults of a case. The case must have
    `jobs` settings."""

    def __init__(self, case: Case[OnCore], trace: Trace, machine: type[StateMachine]) -> None:
        check_machine(machine)
        self.journal = Journal(machine)
        super().__init__(case, trace)

    # ------------------------------------------------------------------ for subclasses

    def perform(self, op: Op) -> None:
        """Turn an operation of the case into calls of `clients`. By default it is ignored."""

    def on_applied(self, node_id: NodeId, index: int, machine: StateMachine) -> None:
        """Check a member's state machine after it has applied the entry at `index`. If the member
        applies several entries together, this is called only once."""

    def owed(self) -> str:
        """Return what the recovery phase must still wait for, or ""."""
        waiting = [client.id for client in self.clients.values() if client.open_calls]
        return f"calls of the clients {waiting}" if waiting else ""

    def judge(self, machine: StateMachine) -> None:
        """Check the final state, on which all members agree."""

    # ------------------------------------------------------------------ the phases

    def node(self, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> MachineNode:
        return MachineNode(self.world, node_id, clock, disk, self.journal, self.on_applied)

    def client(self, number: int, clock: NodeClock, home: MachineNode | None) -> MachineClient:
        return MachineClient(number, clock, self._dialer, home)

    def recovery(self, core: list[NodeId]) -> Recovery:
        self.lift_limits()
        for client in self.clients.values():
            self.revive(client)
        return MachineRecovery(self, core)

    def scan(self) -> None:
        """Do nothing: the oracles of Raft check that the disks hold every committed entry."""


class MachineRecovery:
    """Watches the recovery phase, and then compares the members."""

    def __init__(self, cluster: MachineCluster, core: list[NodeId]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._nodes = {node_id: cluster.nodes[node_id] for node_id in core}
        self._probes: dict[NodeId, MachineClient] = {}
        self._why = "there is no leader"

    def watch(self) -> ProcessGenerator:
        while True:
            yield self._world.kernel.timeout(POLL_NS)
            if self._has_recovered():
                return

    def verdict(self) -> Violation:
        return Violation("liveness", f"no recovery after all faults ended: {self._why}")

    def _has_recovered(self) -> bool:
        leader = leader_of(self._nodes)
        if leader is None:
            return False
        members = self._cluster.settle_members(leader, self._nodes.values())
        self._why = self._owed(members)
        if self._why:
            return False
        check_addresses(leader.replica)
        check_equal({node.id: node.store.hosted for node in members})
        self._cluster.judge(leader.machine)
        return True

    def _owed(self, members: list[MachineNode]) -> str:
        """Return the first thing that the cluster still has to do, or ""."""
        if unserved := [node.id for node in members if not self._is_served(node)]:
            return f"clients at {unserved}"
        if owed := self._cluster.owed():
            return owed
        commit_index = self._world.oracles.commit_index
        behind = [node.id for node in members if node.applied_index != commit_index or node.replica.loading]
        return f"members {behind} are behind" if behind else ""

    def _is_served(self, node: MachineNode) -> bool:
        if node.id not in self._probes:
            self._probes[node.id] = self._cluster.hire_probe(node)
        return self._probes[node.id].session.state is SessionState.OPEN
