"""Computes majorities, also joint ones, over sets of node ids. Sets are sorted tuples.

A quorum is a set of members that may decide for the cluster: a majority of the voters, and in a
joint configuration also a majority of the outgoing voters (§6).
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from quorker_core.raft.messages import NodeId

UNBOUNDED: Final = (1 << 63) - 1  # the commit index of an empty set of voters, so that the other set decides


class VoteResult(Enum):
    """Says whether an election is won, lost or still undecided."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


@dataclass(frozen=True, slots=True)
class JointVoters:
    """Lists the voters of a configuration. While `outgoing` is not empty, a decision needs a
    majority of both halves, `incoming` and `outgoing`."""

    incoming: tuple[NodeId, ...] = ()
    outgoing: tuple[NodeId, ...] = ()

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def is_single(self) -> bool:
        """Return whether one node decides alone."""
        return len(self.incoming) == 1 and not self.outgoing

    def ids(self) -> tuple[NodeId, ...]:
        """Return every voter of either half, sorted."""
        return id_set(self.incoming + self.outgoing) if self.outgoing else self.incoming

    def __contains__(self, node_id: object) -> bool:
        return node_id in self.incoming or node_id in self.outgoing


def id_set(ids: Iterable[NodeId]) -> tuple[NodeId, ...]:
    """Return the ids as a sorted tuple without duplicates."""
    return tuple(sorted(dict.fromkeys(ids)))


def committed_index(voters: Sequence[NodeId], acked: Mapping[NodeId, int]) -> int:
    """Return the highest index that a majority of `voters` has acknowledged; absent voters count as
    0."""
    if not voters:
        return UNBOUNDED
    ranked = sorted([acked.get(voter, 0) for voter in voters])
    return ranked[(len(ranked) - 1) // 2]


def joint_committed_index(voters: JointVoters, acked: Mapping[NodeId, int]) -> int:
    """Return the highest index that majorities of both the new and the old voters have
    acknowledged."""
    incoming = committed_index(voters.incoming, acked)
    if not voters.outgoing:
        return incoming
    return min(incoming, committed_index(voters.outgoing, acked))


def is_majority(voters: Sequence[NodeId], supporters: Container[NodeId]) -> bool:
    """Return whether more than half of `voters` are among `supporters`."""
    return 2 * sum(voter in supporters for voter in voters) > len(voters)


def is_quorum(voters: JointVoters, supporters: Container[NodeId]) -> bool:
    """Return whether `supporters` may decide. A half without voters has no say."""
    return all(is_majority(half, supporters) for half in (voters.incoming, voters.outgoing) if half)


def election_result(voters: JointVoters, votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return the state of an election. It is won once a quorum has granted its votes, and lost once
    the voters that have not refused are no quorum."""
    if is_quorum(voters, [voter for voter, granted in votes.items() if granted]):
        return VoteResult.WON
    not_refused = [voter for voter in voters.ids() if votes.get(voter, True)]
    return VoteResult.PENDING if is_quorum(voters, not_refused) else VoteResult.LOST
