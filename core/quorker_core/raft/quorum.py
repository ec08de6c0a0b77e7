"""Computes majorities, also joint ones, over sets of node ids. Sets are sorted tuples.

This module follows the package `quorum` of etcd's Raft library.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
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


def vote_result(voters: Sequence[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return whether the election among `voters` is won, lost or pending. With no voters, it is
    won."""
    needed = len(voters) // 2 + 1 if voters else 0
    granted = sum(votes.get(voter, False) for voter in voters)
    if granted >= needed:
        return VoteResult.WON
    missing = sum(voter not in votes for voter in voters)
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def joint_vote_result(voters: JointVoters, votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return the result of a joint election, which is won if both halves are won and lost if either
    is lost."""
    results = (vote_result(voters.incoming, votes), vote_result(voters.outgoing, votes))
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON
