"""Defines the state that only a follower, candidate, leader or rejoining member needs.

`state` switches between the roles. Whatever a role has promised ends when its record is discarded.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import ClassVar, Final, TypeAlias

from quorker_core import prng
from quorker_core.raft.config import RaftConfig
from quorker_core.raft.effects import Role
from quorker_core.raft.messages import NOBODY, DataLoss, NodeId

TRANSITIONS: Final = {
    Role.FOLLOWER: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE),
    Role.PRE_CANDIDATE: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE),
    Role.CANDIDATE: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER),
    Role.LEADER: (Role.FOLLOWER,),
}

_REJOIN: Final = 1  # separates the random draws for rejoin ids from other draws
_NAMES: Final = 1 << 62


@dataclass(slots=True)
class ForwardedRead:
    """Tracks a read that waits for the leader's answer. `sent_at` is when it was last sent."""

    context: int
    sent_at: int


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """Describes a read that the leader must confirm for member `origin`, which calls it `context`.

    If `rejoins` is true, that member is rejoining and `context` is its rejoin id.
    """

    origin: NodeId
    context: int
    rejoins: bool = False


@dataclass(slots=True)
class WaitingRead:
    """Numbers a read. `index` must be applied before the read is served."""

    number: int
    index: int
    request: ReadRequest


@dataclass(slots=True)
class ReadRounds:
    """Tracks the reads that wait for a quorum to confirm the leader. Each term counts reads from 1.

    `begun` is the number of the last read. `is_due` is true if a read was added since the last
    heartbeat. `acked` has the highest number that each member has acknowledged.
    """

    waiting: deque[WaitingRead] = field(default_factory=deque[WaitingRead])
    begun: int = 0
    acked: dict[NodeId, int] = field(default_factory=dict[NodeId, int])
    is_due: bool = False

    @property
    def newest(self) -> int:
        """Return the round that confirms all waiting reads; 0 if none waits."""
        return self.begun if self.waiting else 0


@dataclass(slots=True)
class Follower:
    role: ClassVar[Role] = Role.FOLLOWER
    leader: NodeId = NOBODY
    forwarded_reads: dict[int, ForwardedRead] = field(default_factory=dict[int, ForwardedRead])


@dataclass(slots=True)
class PreCandidate:
    role: ClassVar[Role] = Role.PRE_CANDIDATE
    leader: ClassVar[NodeId] = NOBODY
    votes: dict[NodeId, bool] = field(default_factory=dict[NodeId, bool])


@dataclass(slots=True)
class Candidate:
    role: ClassVar[Role] = Role.CANDIDATE
    leader: ClassVar[NodeId] = NOBODY
    votes: dict[NodeId, bool] = field(default_factory=dict[NodeId, bool])


@dataclass(slots=True)
class Leader:
    """Holds the state of a leader. No configuration change may be proposed before
    `pending_config_index` is applied.

    `queued_reads` wait until an entry of this term is committed. `appends_due` has the peers that
    get an append at the next drain, and says for each whether an empty append is worth sending.
    """

    role: ClassVar[Role] = Role.LEADER
    leader: NodeId
    pending_config_index: int
    heartbeat_base: int
    transfer_to: NodeId = NOBODY
    uncommitted_bytes: int = 0
    queued_reads: list[ReadRequest] = field(default_factory=list[ReadRequest])
    reads: ReadRounds = field(default_factory=ReadRounds)
    appends_due: dict[NodeId, bool] = field(default_factory=dict[NodeId, bool])


RoleRecord: TypeAlias = Follower | PreCandidate | Candidate | Leader


@dataclass(slots=True)
class Rejoining:
    """Records why a rejoining member has no vote, and what it waits for.

    `name` is the rejoin id that its responses carry. `peer_terms` has the terms that peers have
    sent. `target_index` is the commit index that the confirmed leader of `target_term` has sent, or
    0 until then. Up to `verified`, the log equals that of the leader of `verified_term`. `is_over`
    is true once nothing is missing, while the disk has yet to record that.
    """

    forgotten: DataLoss
    name: int
    peer_terms: dict[NodeId, int] = field(default_factory=dict[NodeId, int])
    target_term: int = 0
    target_index: int = 0
    verified_term: int = 0
    verified: int = 0
    is_over: bool = False


def rejoin_id(config: RaftConfig) -> int:
    """Return a rejoin id that is never 0 and differs in each incarnation, so that responses to an
    earlier incarnation do not count."""
    own_seed = prng.derive(prng.derive(config.seed, config.node_id), config.incarnation)
    return prng.derive(own_seed, _REJOIN) % (_NAMES - 1) + 1
