"""Runs Raft members without a job store.

After all faults, such a cluster must serve every member, and its replicas must agree. A leader that
cannot commit looks healthy, too. A new entry could hide that problem by committing the old ones. So
each member must first answer a read, and only then gets a proposal.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from simpy.events import ProcessGenerator

from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.messages import NodeId
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.phases import Phases
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.bookkeeping import check_pipelining
from quorker_sim.oracles.raft_checks import FIRST
from quorker_sim.sans_io.nodes_run import Recovery
from quorker_sim.workloads.bare_raft.node import SimNode
from quorker_sim.workloads.bare_raft.workload import RaftWorkload
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.units import MS
from quorker_sim.world.violation import About, Violation


class Cluster(Phases[SimNode]):
    """Runs Raft members without a job store, and sends them proposals, reads and membership
    changes."""

    empty_state = 0

    def node(self, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> SimNode:
        return SimNode(self.world, node_id, clock, disk)

    def begin(self) -> None:
        self.workload = RaftWorkload(self.world, self.nodes)
        self.workload.start()

    def recovery(self, core: list[NodeId]) -> Recovery:
        return RaftRecovery(self.world, self.nodes, core, self.workload)

    def scan(self) -> None:
        self.world.oracles.scan_states()


# ---------------------------------------------------------------- the recovery of bare Raft members


@dataclass(slots=True)
class MemberProbe:
    """Tracks whether a member has answered a read and had a proposal committed during the
    recovery."""

    payload: bytes | None = None
    committed: bool = False
    read_answered: bool = False
    age: int = 0

    @property
    def lack(self) -> str:
        if not self.read_answered:
            return ", and answers no read"
        return "" if self.committed else ", and gets no proposal committed"


class RaftRecovery:
    """Watches the recovery phase until each participating member in `core` has recovered. `core`
    leaves out the nodes that stay down."""

    def __init__(
        self, world: SimWorld, nodes: Mapping[NodeId, SimNode], core: list[NodeId], workload: RaftWorkload
    ) -> None:
        self._world = world
        self._nodes = {node_id: nodes[node_id] for node_id in core}
        self._workload = workload
        self._probes = {node_id: MemberProbe() for node_id in core}
        self._interval_ns = world.subject.raft.election_ms * MS // 2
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
        shown = "; ".join(
            f"n{node.id} is {f'{node.raft.role.value} in term {node.raft.term}' if node.raft else 'down'} "
            f"with {node.applied_index} entries applied{self._probes[node.id].lack}"
            for node in self._nodes.values()
        )
        return Violation(
            "liveness", f"the cluster does not recover after all faults ended: {shown}", **self._stuck()
        )

    def _stuck(self) -> About:
        """Return the next entry of a member that is behind, or else the latest election."""
        nodes = self._nodes.values()
        leader = leader_of(self._nodes)
        if leader is not None and leader.raft is not None:
            for node in (leader, *(each for each in nodes if each.id in leader.raft.progress)):
                if node.applied_index < leader.raft.last_index:
                    return About(entry=node.applied_index + 1, who=f"n{node.id}")
        term = max((node.raft.term for node in nodes if node.raft), default=0)
        return About(term=term, who=[f"n{node.id}" for node in nodes])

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
        waiting = {probe.payload: probe for probe in self._probes.values() if not probe.committed}
        for entry in self._world.oracles.committed[self._scanned - FIRST :]:
            probe = waiting.get(entry.data[:8])
            if probe is not None:
                probe.committed = True
        self._scanned = self._world.oracles.commit_index

    def _proposer(self, node: SimNode) -> SimNode:
        """Return the member itself if it forwards proposals, otherwise the leader."""
        leader = leader_of(self._nodes)
        return node if self._world.subject.raft.forwarding or leader is None else leader

    def _converged(self, members: list[SimNode]) -> bool:
        commit_index = self._world.oracles.commit_index
        return all(
            node.applied_index == commit_index and node.raft is not None and node.raft.rejoining is None
            for node in members
        )
