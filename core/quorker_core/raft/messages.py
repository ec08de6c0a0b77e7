"""Defines the messages of Raft, and the records that they are made of.

Node ids are positive integers; 0 means "nobody".
"""

from enum import IntEnum
from typing import Final, TypeAlias

from quorker_core.frozen import record

NodeId: TypeAlias = int
NOBODY: Final[NodeId] = 0


class EntryKind(IntEnum):
    """Says what the bytes of an entry mean to Raft."""

    NORMAL = 0
    CONFIG = 1  # one change, applied without joint consensus (etcd's ConfChange v1)
    CONFIG_V2 = 2  # a list of changes, joint where needed (etcd's ConfChangeV2)
    LEVEL = 3  # a new format level of the state machine; 0.1.0 cannot read it


CONFIG_KINDS: Final = frozenset({EntryKind.CONFIG, EntryKind.CONFIG_V2})
LEVEL: Final = EntryKind.LEVEL
NORMAL: Final = EntryKind.NORMAL  # cached, because a global is faster to look up than an enum member


@record
class Entry:
    """Holds one log record. `data` is opaque to Raft, except for changes of the members."""

    term: int
    index: int
    data: bytes = b""
    kind: EntryKind = EntryKind.NORMAL


class DataLoss(IntEnum):
    """Says which acknowledged data a member's disk may have lost. With any value but NOTHING, the
    member must rejoin before it votes again."""

    NOTHING = 0
    ENTRIES = 1  # acknowledged entries were lost; term and vote are intact
    PROMISES = 2  # term and vote were lost as well; `quorker status` shows this name
    HARD_STATE = PROMISES


NOTHING: Final = DataLoss.NOTHING  # cached, because enum members are slow to look up


@record
class HardState:
    """Holds the term, vote and related state, which must be durable before a vote or an
    acknowledgement that depends on them is sent."""

    term: int = 0
    voted_for: NodeId = NOBODY
    commit_index: int = 0  # only a hint: after a restart it may be too low, but never too high
    forgotten: DataLoss = DataLoss.NOTHING


@record
class ConfState:
    """Lists the members of a cluster in sorted tuples. The configuration is joint while
    `voters_outgoing` is not empty."""

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    voters_outgoing: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    auto_leave: bool = False


@record
class SnapshotMeta:
    """Names a snapshot. Its bytes are moved and kept by the driver; Raft sees only this."""

    index: int = 0
    term: int = 0
    conf_state: ConfState = ConfState()


@record
class _Addressed:
    """Holds the fields of every message. `term` is 0 if the message belongs to no term, such as a
    forwarded proposal or read."""

    sender: NodeId
    to: NodeId
    term: int


@record
class AppendEntries(_Addressed):
    previous_index: int
    previous_term: int
    entries: tuple[Entry, ...]
    commit_index: int
    # The response repeats this number, so that the leader can ignore responses from before the
    # follower was last added to the cluster.
    session: int = 0
    # The response repeats this number, so that the leader can ignore rejections of earlier appends.
    flight: int = 0


@record
class AppendResponse(_Addressed):
    """Carries a follower's answer to an append. `index` is the last matching index, or the rejected
    `previous_index`."""

    index: int
    rejected: bool = False
    # With `hint_term`, this names the follower's last entry that may match the leader's log.
    hint_index: int = 0
    hint_term: int = 0
    commit_index: int = 0  # the sender's commit index
    session: int = 0
    rejoin: int = 0  # set while the sender rejoins; its response then does not count toward a quorum
    flight: int = 0


@record
class Heartbeat(_Addressed):
    commit_index: int
    read_round: int = 0  # counts the leader's ReadIndex rounds in this term; 0 means none
    session: int = 0


@record
class HeartbeatResponse(_Addressed):
    read_round: int = 0
    session: int = 0
    rejoin: int = 0  # as in AppendResponse


@record
class RequestVote(_Addressed):
    """Asks for a vote, or only whether it would be given (`pre_vote`: nothing changes, §9.6)."""

    last_index: int
    last_term: int
    pre_vote: bool = False
    # True if the leader asked for this election. Voters then answer even if they have recently
    # heard from the leader.
    transfer: bool = False


@record
class VoteResponse(_Addressed):
    """Carries the answer to `RequestVote`. A rejection names the voter's last committed entry,
    which the candidate may hold without knowing that it is committed."""

    granted: bool
    pre_vote: bool = False
    commit_index: int = 0  # 0: not given
    commit_term: int = 0


@record
class InstallSnapshot(_Addressed):
    """Offers a snapshot to a follower. The driver delivers this message once it has verified the
    snapshot's bytes."""

    snapshot: SnapshotMeta
    session: int = 0


@record
class TimeoutNow(_Addressed):
    """The leader asks a caught-up follower to campaign at once (§3.10 of the dissertation)."""


@record
class ForwardTransfer(_Addressed):
    """A follower forwards a request to transfer leadership to `target`."""

    target: NodeId


@record
class ForwardProposal(_Addressed):
    """A follower forwards proposals to the leader; their entries have no index and term yet."""

    entries: tuple[Entry, ...]


@record
class ForwardRead(_Addressed):
    """A follower asks the leader for a read index; `context` is the asking node's own counter."""

    context: int


@record
class ReadResponse(_Addressed):
    """Carries the leader's answer to `ForwardRead`."""

    context: int
    index: int


@record
class RejoinRequest(_Addressed):
    """A member that rejoins asks the others for their terms, and the leader for its commit index.

    `rejoin` is its rejoin id, `last_index` is where its log ends.
    """

    rejoin: int
    last_index: int


@record
class RejoinResponse(_Addressed):
    """Carries the answer to `RejoinRequest`. `index` is the sender's commit index if a majority has
    confirmed it as leader."""

    rejoin: int
    index: int = 0


Message: TypeAlias = (
    AppendEntries
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | RequestVote
    | VoteResponse
    | InstallSnapshot
    | TimeoutNow
    | ForwardTransfer
    | ForwardProposal
    | ForwardRead
    | ReadResponse
    | RejoinRequest
    | RejoinResponse
)
