"""Shows the members of a simulated cluster at one instant."""

from dataclasses import dataclass
from typing import Any, Final

from quorker_core.raft.core import Raft
from quorker_core.raft.messages import Entry
from quorker_sim.core_engine.members.driver import SimMember
from quorker_sim.disks.record_disk import DurableLog
from quorker_sim.workloads.jobs_on_core.node import ReplicaNode

DOWN: Final = "down"


@dataclass(frozen=True, slots=True)
class NodeView:
    """Shows a member at one instant. A crashed member has the `role` "down", and its other fields
    come from its disk."""

    id: int
    role: str
    term: int
    voted_for: int  # 0 if the member has not voted
    commit_index: int
    applied_index: int
    log: tuple[Entry, ...]
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    is_paused: bool
    store: Any  # its job store or, if it has none, the digest of the applied entries
    disk: DurableLog

    def __repr__(self) -> str:
        return (
            f"<n{self.id} {self.role} term {self.term} commit {self.commit_index} log to {self.last_index}>"
        )

    @property
    def last_index(self) -> int:
        return self.log[-1].index if self.log else self.disk.snapshot.index

    @property
    def uncommitted(self) -> tuple[Entry, ...]:
        """Return the entries after the member's commit index, which another leader may still
        replace."""
        return self.entries(self.commit_index + 1, self.last_index)

    def entries(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the member's entries from `first` to `last` inclusive, except compacted ones."""
        return tuple(row for row in self.log if first <= row.index <= last)


@dataclass(frozen=True, slots=True)
class ClusterAtInstant:
    """Shows all members at one instant. `commit_index` is the highest that any leader has
    committed."""

    at_ns: int
    nodes: list[NodeView]
    commit_index: int
    is_over: bool


def view_of(member: SimMember) -> NodeView:
    """Return the current state of a member, read from its disk if the member is down."""
    if member.raft is None:
        return view_of_disk(member.id, member.disk.durable)
    store = member.replica.store if isinstance(member, ReplicaNode) else getattr(member, "state", None)
    return view_of_core(
        member.raft, member.applied_index, store, member.disk.durable, is_paused=member.paused
    )


def view_of_disk(node_id: int, disk: DurableLog) -> NodeView:
    """Return the state of a member that is down."""
    state = disk.hard_state
    members = disk.snapshot.conf_state
    return NodeView(
        id=node_id,
        role=DOWN,
        term=state.term,
        voted_for=state.voted_for,
        commit_index=min(state.commit_index, disk.last),
        applied_index=disk.snapshot.index,
        log=tuple(disk.entries),
        voters=members.voters,
        learners=members.learners,
        is_paused=False,
        store=None,
        disk=disk,
    )


def view_of_core(
    raft: Raft, applied_index: int, store: object, disk: DurableLog, *, is_paused: bool
) -> NodeView:
    """Return the state of a running member."""
    entries = raft.log.entries(raft.log.first_index, raft.last_index + 1)
    return NodeView(
        id=raft.node_id,
        role=raft.role.value,
        term=raft.term,
        voted_for=raft.voted_for,
        commit_index=raft.commit_index,
        applied_index=applied_index,
        log=tuple(entries),
        voters=raft.conf_state.voters,
        learners=raft.conf_state.learners,
        is_paused=is_paused,
        store=store,
        disk=disk,
    )
