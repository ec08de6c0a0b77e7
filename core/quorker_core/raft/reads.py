"""Implements linearizable reads: the index to wait for, and proof that the leader still led (thesis
§6.4).

A leader numbers the reads of its term, and heartbeats carry the newest number. A response confirms
all reads up to that number, so a repeated or late one never confirms a newer read.

This numbering is a design of etcd's Raft library.
"""

from quorker_core.raft.effects import DropReason, ReadFailed, ReadReady
from quorker_core.raft.messages import NOBODY, ForwardRead, NodeId, ReadResponse, RejoinResponse
from quorker_core.raft.quorum import joint_committed_index
from quorker_core.raft.roles import Follower, ForwardedRead, Leader, ReadRequest, WaitingRead
from quorker_core.raft.state import RaftState


def request(raft: RaftState, context: int) -> None:
    """Begin a linearizable read for this member."""
    acting = raft.acting_as
    if isinstance(acting, Leader):
        enqueue(raft, acting, ReadRequest(raft.node_id, context))
    elif isinstance(acting, Follower) and acting.leader != NOBODY:
        _forward(raft, acting, context)
    else:
        raft.effects.append(ReadFailed(context, DropReason.NO_LEADER))


# The leader


def enqueue(raft: RaftState, leader: Leader, read: ReadRequest) -> None:
    """Begin to confirm a read. The read is queued until an entry of this term is committed, because
    until then our commit index may be too low."""
    if not raft.has_own_term_commit:
        leader.queued_reads.append(read)
    elif raft.decides_alone or (raft.config.lease_reads and not read.rejoins):
        _answer(raft, read, raft.commit_index)
    else:
        rounds = leader.reads
        rounds.begun += 1
        rounds.waiting.append(WaitingRead(rounds.begun, raft.commit_index, read))
        rounds.is_due = True


def enqueue_once(raft: RaftState, leader: Leader, read: ReadRequest) -> None:
    """Queue a read for confirmation unless it is already queued, because its sender repeats the
    request until it is answered."""
    if read not in leader.queued_reads and all(read != each.request for each in leader.reads.waiting):
        enqueue(raft, leader, read)


def release_queued(raft: RaftState, leader: Leader) -> None:
    """Begin to confirm the reads that waited for this term's first commit."""
    if leader.queued_reads:
        queued, leader.queued_reads = leader.queued_reads, []
        for read in queued:
            enqueue(raft, leader, read)


def start_round(raft: RaftState, leader: Leader) -> int:
    """Start one round of heartbeats that confirms our leadership for all reads since the last
    `drain`, and return the round's number. The leader's own acknowledgement counts at once."""
    rounds = leader.reads
    rounds.is_due = False
    rounds.acked[raft.node_id] = rounds.newest
    return rounds.newest


def on_acknowledged(raft: RaftState, leader: Leader, peer: NodeId, read_round: int) -> None:
    rounds = leader.reads
    if read_round > rounds.begun:
        return  # a faulty peer has confirmed a round that never began
    if read_round > rounds.acked.get(peer, 0):
        rounds.acked[peer] = read_round
    confirm(raft, leader)


def confirm(raft: RaftState, leader: Leader) -> None:
    """Answer every read that a quorum of the current configuration has confirmed."""
    rounds = leader.reads
    confirmed = joint_committed_index(raft.configuration.voters, rounds.acked)
    while rounds.waiting and rounds.waiting[0].number <= confirmed:
        read = rounds.waiting.popleft()
        _answer(raft, read.request, read.index)


def _answer(raft: RaftState, read: ReadRequest, index: int) -> None:
    if read.rejoins:
        raft.send(RejoinResponse(raft.node_id, read.origin, raft.term, read.context, index))
    elif read.origin == raft.node_id:
        raft.effects.append(ReadReady(read.context, index))
    else:
        raft.send(ReadResponse(raft.node_id, read.origin, raft.term, read.context, index))


def on_forward_read(raft: RaftState, message: ForwardRead) -> None:
    if isinstance(raft.acting_as, Leader):
        enqueue(raft, raft.acting_as, ReadRequest(message.sender, message.context))


# The follower


def _forward(raft: RaftState, follower: Follower, context: int) -> None:
    """Forward a read to the leader, under a request number that this member never uses again."""
    raft.reads_forwarded += 1
    follower.forwarded_reads[raft.reads_forwarded] = ForwardedRead(context, raft.now)
    raft.send(ForwardRead(raft.node_id, follower.leader, 0, raft.reads_forwarded))


def resend_forwarded(raft: RaftState) -> None:
    """Resend each forwarded read that the leader has not answered for an election timeout, because
    the request or its answer was probably lost."""
    follower = raft.acting_as
    if not isinstance(follower, Follower) or not follower.forwarded_reads:
        return
    for number, read in follower.forwarded_reads.items():
        if raft.now - read.sent_at >= raft.config.election_timeout:
            read.sent_at = raft.now
            raft.send(ForwardRead(raft.node_id, follower.leader, 0, number))


def on_read_response(raft: RaftState, message: ReadResponse) -> None:
    follower = raft.acting_as
    if isinstance(follower, Follower):
        read = follower.forwarded_reads.pop(message.context, None)
        if read is not None:
            raft.effects.append(ReadReady(read.context, message.index))
