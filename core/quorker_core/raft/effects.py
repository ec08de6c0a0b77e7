"""Defines what the Raft core asks its driver to do: a closed union of frozen records.

A driver drains them in order and obeys four rules:

1. `Persist` effects are written in order. A driver may join several into one write and one fsync.
   Once `seq` is durable, it performs `then` in order and calls `persisted(seq)`, which also covers
   all earlier writes.
2. `Send` may be performed at once, and may be lost, duplicated, delayed or reordered.
3. `Apply` and `InstallState` are performed in order; afterwards the driver calls `applied(index)`.
4. A driver never calls the core while it performs an effect.
"""

from enum import Enum
from typing import TypeAlias

from quorker_core.frozen import record
from quorker_core.raft.messages import ConfState, DataLoss, Entry, HardState, Message, NodeId, SnapshotMeta


class Role(Enum):
    """The role of a member in its term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class DropReason(Enum):
    """Says why a proposal or read was refused. A refused proposal was definitely not appended."""

    NO_LEADER = "no leader"
    NOT_LEADER = "not leader"
    TRANSFERRING = "leadership is being transferred"
    TOO_MUCH_UNCOMMITTED = "too many uncommitted bytes"
    NOT_A_MEMBER = "not a member"
    DISK_FAILED = "the disk of this node failed"
    DISK_FULL = "the disk of this node is nearly full"
    CONFIG_PENDING = "a configuration change is under way"
    LEADER_CHANGED = "the leader changed"


@record
class Send:
    to: NodeId
    message: Message


@record
class Persist:
    """Tells the driver to make a truncation, a snapshot, entries and the hard state durable, in
    this order, and afterwards to send the messages in `then`.

    Every stored entry from index `truncate_from` on is deleted. `snapshot`, whose bytes the driver
    already holds, becomes the base of the log: all entries that precede it or conflict with it are
    deleted. `must_sync` is False only when nothing but `commit_index` changed.
    """

    seq: int
    hard_state: HardState | None = None
    truncate_from: int | None = None
    entries: tuple[Entry, ...] = ()
    snapshot: SnapshotMeta | None = None
    must_sync: bool = True
    then: tuple[Send, ...] = ()


@record
class Apply:
    """These entries are committed and durable on this node: apply them in order."""

    entries: tuple[Entry, ...]


@record
class InstallState:
    """Replace the state machine by this snapshot, which is durable on this node."""

    snapshot: SnapshotMeta


@record
class ReadReady:
    """The read may be served once `index` is applied."""

    context: int
    index: int


@record
class ReadFailed:
    context: int
    reason: DropReason


@record
class Accepted:
    """The proposal with this context is at `index` in `term`. It may still be truncated."""

    context: int
    index: int
    term: int


@record
class Dropped:
    """The proposal with this context was not appended, and will not be."""

    context: int
    reason: DropReason
    leader: NodeId


@record
class Truncated:
    """Entries `first` to `last` were removed from this member's log, but may still be applied.

    Another member may hold them, and a later leader may commit them (figure 8 of the paper).
    """

    first: int
    last: int


@record
class RoleChanged:
    role: Role
    term: int


@record
class LeaderChanged:
    leader: NodeId
    term: int


@record
class ConfigChanged:
    conf_state: ConfState
    index: int


@record
class DiskWentBack:
    """Warns the operator that the log of `node`, which may be this member, has lost entries. The
    log had reached index `remembered`, but now ends at `found`."""

    node: NodeId
    remembered: int
    found: int


@record
class RejoinChanged:
    """Reports which data this member may have lost. The member does not vote until `forgotten` is
    `NOTHING`."""

    forgotten: DataLoss


@record
class Fatal:
    """An invariant of our own is broken. The driver stops this node and keeps its files."""

    invariant: str
    detail: str


Effect: TypeAlias = (
    Send
    | Persist
    | Apply
    | InstallState
    | ReadReady
    | ReadFailed
    | Accepted
    | Dropped
    | Truncated
    | RoleChanged
    | LeaderChanged
    | ConfigChanged
    | DiskWentBack
    | RejoinChanged
    | Fatal
)
