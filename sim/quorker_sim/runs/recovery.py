"""Runs the last phase: after all faults, the cluster must serve every member and its replicas must
agree.

A leader that cannot commit looks healthy, too. Therefore each member first answers a read, so that
no new entry helps old ones to commit. Then each gets a proposal.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from simpy.events import ProcessGenerator

from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.messages import NodeId
from quorker_sim.clients.workload import RaftWorkload
from quorker_sim.members.host import leader_of
from quorker_sim.members.node import SimNode
from quorker_sim.members.world import SimWorld
from quorker_sim.oracles.bookkeeping import check_pipelining
from quorker_sim.oracles.checks import FIRST, Violation
from quorker_sim.world.kernel import MS


@dataclass(slots=True)
class MemberProbe:
    """Tracks whether a member has answered a read and had a proposal committed during the
    recovery."""

    payload: bytes | None = None
    committed: bool = False
    read_answered: bool = False
    age: int = 0


class RaftRecovery:
    """Watches the recovery phase, until each participating member of `core` has recovered."""

    def __init__(
        self, world: SimWorld, nodes: Mapping[NodeId, SimNode], core: list[NodeId], workload: RaftWorkload
    ) -> None:
        self._world = world
        self._nodes = {node_id: nodes[node_id] for node_id in core}
        self._workload = workload
        self._probes = {node_id: MemberProbe() for node_id in core}
        self._interval_ns = world.case.raft.election_ms * MS // 2
        self._scanned = world.oracles.commit_index
        for node in self._nodes.values():
            node.on_read = self._on_read

    def watch(self) -> ProcessGenerator:
        while True:
            yield self._world.kernel.timeout(self._interval_ns)
            if self._has_recovered():
                return

    def verdict(self) -> Violation:
        """Return the violation that says why the cluster has not recovered in time."""
        shown = ", ".join(
            f"n{node.id} {node.raft.role.value if node.raft else 'down'} term {node.raft.term if node.raft else 0} "
            f"applied {node.applied_index} probe {self._probes[node.id]}"
            for node in self._nodes.values()
        )
        return Violation("liveness", f"no recovery after all faults ended: {shown}")

    def _on_read(self, node_id: NodeId, _: int) -> None:
        self._probes[node_id].read_answered = True

    def _has_recovered(self) -> bool:
        self._see_commits()
        leader = leader_of(self._nodes)
        if leader is None or leader.raft is None:
            return False
        conf_state = leader.raft.conf_state
        if conf_state.voters_outgoing and not conf_state.auto_leave:
            leader.propose_config(ConfigChange(), 0)
        named = {*conf_state.voters, *conf_state.learners, *conf_state.voters_outgoing}
        members = [node for node in self._nodes.values() if node.id in named]
        if not (self._all_read(members) and self._all_committed(members) and self._converged(members)):
            return False
        for node in members:
            if node is not leader:
                check_pipelining(leader.raft, node.id)
        return True

    def _all_read(self, members: list[SimNode]) -> bool:
        owed = [node for node in members if not self._probes[node.id].read_answered]
        for node in owed:
            self._workload.read(node)
        return not owed

    def _all_committed(self, members: list[SimNode]) -> bool:
        owed = [node for node in members if not self._probes[node.id].committed]
        for node in owed:
            probe = self._probes[node.id]
            probe.age += 1
            if probe.age % 4 == 1:
                probe.payload = self._workload.propose(self._proposer(node))
        return not owed

    def _see_commits(self) -> None:
        committed = self._world.oracles.committed
        waiting = {probe.payload: probe for probe in self._probes.values() if not probe.committed}
        for entry in committed[self._scanned - FIRST :]:
            probe = waiting.get(entry.data[:8])
            if probe is not None:
                probe.committed = True
        self._scanned = self._world.oracles.commit_index

    def _proposer(self, node: SimNode) -> SimNode:
        """Return the member itself if it forwards proposals, otherwise the leader."""
        leader = leader_of(self._nodes)
        forwards = self._world.case.raft.forwarding
        return node if forwards or leader is None else leader

    def _converged(self, members: list[SimNode]) -> bool:
        commit_index = self._world.oracles.commit_index
        return all(
            node.applied_index == commit_index and node.raft is not None and node.raft.rejoining is None
            for node in members
        )
