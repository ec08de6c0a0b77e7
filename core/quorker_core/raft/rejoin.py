"""Lets a member that may have forgotten acknowledgements or votes rejoin without a vote.

It takes entries and snapshots, but does not vote or campaign. Its responses carry its rejoin id, so
that leaders do not count them for a commit, a quorum check or a read. It votes again when a leader
of its term, confirmed since by a majority of other members, has named its commit index, and
everything up to there is durable and applied here.

Why that is enough: such a leader holds every entry that this member helped to commit before,
because each majority without this member shares a voter with the majority that committed the entry.
If the term and vote are lost too, all other members must also have sent their terms. Any candidate
that got the forgotten vote is then among them, so this member adopts the highest of these terms and
treats its vote in that term as already given.
"""

from quorker_core.raft import reads
from quorker_core.raft.effects import DiskWentBack, RejoinChanged
from quorker_core.raft.messages import NOBODY, DataLoss, NodeId, RejoinRequest, RejoinResponse
from quorker_core.raft.progress import FollowerProgress
from quorker_core.raft.quorum import is_quorum
from quorker_core.raft.roles import Leader, ReadRequest, Rejoining, rejoin_id
from quorker_core.raft.state import RaftState

# The member that rejoins


def on_disk_went_back(raft: RaftState, remembered: int) -> None:
    """Begin to rejoin, because the leader remembers entries that we no longer hold. This means that
    an older copy of our disk was restored.

    Term and vote may be older as well. If the other members do not form a majority without us, we
    can never rejoin, so this member stops.
    """
    last = raft.log.last_index
    if not is_quorum(raft.configuration.voters, raft.peers):
        raft.fatal("acknowledged entries stay", f"the leader commits {remembered}, our log ends at {last}")
        return
    raft.rejoining = Rejoining(DataLoss.HARD_STATE, rejoin_id(raft.config))
    raft.lane.held.clear()  # drop the held responses, which a leader would count as valid
    raft.effects += [DiskWentBack(raft.node_id, remembered, last), RejoinChanged(DataLoss.HARD_STATE)]


def verify(raft: RaftState, index: int) -> None:
    """Record, while rejoining, that our log equals the current leader's log up to `index`."""
    waits = raft.rejoining
    if waits is not None:
        known = waits.verified if waits.verified_term == raft.term else 0
        waits.verified_term = raft.term
        waits.verified = max(known, index)


def believable_commit(raft: RaftState, commit_index: int) -> int:
    """Return how far this member may commit, given the commit index in a heartbeat. While the
    member rejoins, the leader may name entries that the member held only before it lost data."""
    waits = raft.rejoining
    if waits is None:
        return commit_index
    return min(commit_index, waits.verified if waits.verified_term == raft.term else 0)


def send_requests(raft: RaftState) -> None:
    """Ask the leader for its commit index and, if our term may be lost, all peers for theirs."""
    waits = raft.rejoining
    if waits is None or waits.is_over:
        return
    requested = {raft.leader: True} if waits.target_term != raft.term else dict[NodeId, bool]()
    if waits.forgotten is DataLoss.HARD_STATE:
        requested |= {peer: True for peer in raft.peers if peer not in waits.peer_terms}
    for peer in requested:
        raft.send(RejoinRequest(raft.node_id, peer, 0, waits.name, raft.log.last_index))


def on_response(raft: RaftState, message: RejoinResponse) -> None:
    """Handle the answer to a rejoin request. Adopt its term if that is later than ours. If it has
    the commit index of a confirmed leader, that is the index to which we must catch up."""
    waits = raft.rejoining
    if waits is None or waits.name != message.rejoin:
        return
    if message.term > raft.term:
        raft.become_follower(message.term, NOBODY)
    waits.peer_terms[message.sender] = message.term
    if message.index and message.term == raft.term:
        waits.target_term = message.term
        waits.target_index = message.index


def finish_if_due(raft: RaftState, waits: Rejoining) -> None:
    """End the rejoin, so that this member votes again, once it has caught up and its disk has
    recorded that fact."""
    if waits.is_over:
        if raft.lane.durable.hard_state.forgotten is DataLoss.NOTHING:
            raft.rejoining = None
            raft.timer_base = raft.now
            raft.effects.append(RejoinChanged(DataLoss.NOTHING))
    elif _is_complete(raft, waits):
        waits.is_over = True
        if waits.forgotten is DataLoss.HARD_STATE and raft.voted_for == NOBODY:
            raft.voted_for = raft.node_id  # before it lost its data, this member may have voted


def _is_complete(raft: RaftState, waits: Rejoining) -> bool:
    if not waits.target_index or waits.target_term != raft.term:
        return False
    if min(raft.applied_index, raft.lane.stable) < waits.target_index:
        return False
    return waits.forgotten is not DataLoss.HARD_STATE or all(peer in waits.peer_terms for peer in raft.peers)


# The others


def on_request(raft: RaftState, message: RejoinRequest) -> None:
    """Answer a rejoining member with our term. A leader also has the voters confirm its leadership,
    and then sends its commit index."""
    raft.send(RejoinResponse(raft.node_id, message.sender, raft.term, message.rejoin))
    leader = raft.acting_as
    known = raft.progress.get(message.sender)
    if isinstance(leader, Leader) and known is not None:
        if known.rejoin != message.rejoin:
            known = start_anew(raft, known, message.sender, message.rejoin)
        if message.last_index < known.remembered:
            raft.effects.append(DiskWentBack(message.sender, known.remembered, message.last_index))
        known.remembered = 0
        reads.enqueue_once(raft, leader, ReadRequest(message.sender, message.rejoin, rejoins=True))


def start_anew(raft: RaftState, known: FollowerProgress, peer: NodeId, name: int) -> FollowerProgress:
    """Reset the progress of a peer that rejoins. Its earlier responses no longer count, and its log
    may end anywhere."""
    raft.progress[peer] = fresh = raft.fresh_progress(known.is_learner, raft.new_session())
    fresh.rejoin = name
    fresh.recent_active = True
    fresh.remembered = known.match_index
    return fresh
