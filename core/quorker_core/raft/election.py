"""Implements leader election: campaigns, votes, terms, timers, leadership transfer (§5.2, §5.4.1,
§9.6).

A vote or a request for votes is sent only once the term and vote that it states are durable.

Where pre-vote and check-quorum leave open how to treat a message of another term, quorker decides
as etcd's Raft library does.
"""

from enum import Enum
from typing import Final

from quorker_core.raft import membership, replication
from quorker_core.raft.messages import (
    NOBODY,
    AppendEntries,
    AppendResponse,
    Entry,
    ForwardTransfer,
    Heartbeat,
    InstallSnapshot,
    Message,
    NodeId,
    RequestVote,
    TimeoutNow,
    VoteResponse,
)
from quorker_core.raft.progress import quorum_active
from quorker_core.raft.quorum import VoteResult, election_result
from quorker_core.raft.roles import Candidate, Follower, Leader, PreCandidate
from quorker_core.raft.state import RaftState

FROM_LEADER: Final = (AppendEntries, Heartbeat, InstallSnapshot)


class Campaign(Enum):
    """Says why a member stands for election."""

    PRE_ELECTION = "can an election be won"
    ELECTION = "the leader is gone"
    TRANSFER = "the leader asked for it"


# Timers


def tick(raft: RaftState) -> None:
    """Fire the timers that are due. Any amount of time may have passed."""
    leader = raft.acting_as
    if isinstance(leader, Leader):
        _tick_leader(raft, leader)
    elif raft.now - raft.timer_base >= raft.randomized_election_timeout and _may_stand(raft):
        raft.timer_base = raft.now
        start(raft)


def _tick_leader(raft: RaftState, leader: Leader) -> None:
    if raft.now - raft.timer_base >= raft.config.election_timeout:
        raft.timer_base = raft.now
        leader.transfer_to = NOBODY  # give up a transfer after one election timeout
        if raft.config.check_quorum and not _check_quorum(raft):
            return
    if raft.now - leader.heartbeat_base >= raft.config.heartbeat_interval:
        leader.heartbeat_base = raft.now
        replication.send_heartbeats(raft, leader.reads.newest)


def _check_quorum(raft: RaftState) -> bool:
    """Return whether a quorum answered since the last check. If not, step down."""
    is_active = quorum_active(raft.configuration.voters, raft.progress)
    if not is_active:
        raft.become_follower(raft.term, NOBODY)
    for peer in raft.peers:
        raft.progress[peer].recent_active = False
    return is_active


def next_deadline(raft: RaftState) -> int | None:
    """Return when `tick` has something to do, in units of `now`; None if only an input can change
    that."""
    leader = raft.acting_as
    if type(leader) is not Leader:
        if raft.is_silent or not _may_stand(raft):
            return None
        return raft.timer_base + raft.randomized_election_timeout
    if raft.is_silent or not raft.peers:
        return None
    config = raft.config
    heartbeat = leader.heartbeat_base + config.heartbeat_interval
    if config.check_quorum or leader.transfer_to != NOBODY:
        quorum_check = raft.timer_base + config.election_timeout
        return min(heartbeat, quorum_check)
    return heartbeat


# Campaigns


def start(raft: RaftState) -> None:
    """Stand for election, beginning with a pre-vote if that is enabled."""
    campaign(raft, Campaign.PRE_ELECTION if raft.config.pre_vote else Campaign.ELECTION)


def campaign(raft: RaftState, kind: Campaign) -> None:
    """Stand for election, if this member is a healthy voter that has applied every committed
    configuration change."""
    is_leading = isinstance(raft.acting_as, Leader)
    if _may_stand(raft) and not (is_leading or membership.has_unapplied_change(raft)):
        _request_votes(raft, kind)


def _may_stand(raft: RaftState) -> bool:
    own = raft.progress.get(raft.node_id)
    if own is None or own.is_learner:
        return False
    return raft.installing is None and not raft.disk_stalled and raft.rejoining is None


def _request_votes(raft: RaftState, kind: Campaign) -> None:
    is_pre_vote = kind is Campaign.PRE_ELECTION
    if is_pre_vote:
        raft.become_pre_candidate()
    else:
        raft.become_candidate()
    # Vote requests wait until our own vote is durable. Otherwise we could crash, lose entries that
    # were not durable, and campaign in the same term again. We might then count a vote that was
    # granted for the longer log that we had before the crash.
    say = raft.send if is_pre_vote or raft.config.early_vote_requests else raft.hold
    term = raft.term + 1 if is_pre_vote else raft.term
    last = raft.log.last_index
    last_term = raft.log.last_term
    is_transfer = kind is Campaign.TRANSFER
    for voter in raft.configuration.voters.ids():
        if voter != raft.node_id:
            say(RequestVote(raft.node_id, voter, term, last, last_term, is_pre_vote, is_transfer))
    if isinstance(raft.acting_as, PreCandidate):
        _count_vote(raft, raft.acting_as, raft.node_id, granted=True)


def on_own_vote_durable(raft: RaftState) -> None:
    """Count a candidate's vote for itself, if that vote has become durable."""
    candidate = raft.acting_as
    durable = raft.lane.durable.hard_state
    if not isinstance(candidate, Candidate) or raft.node_id in candidate.votes:
        return
    if (durable.term, durable.voted_for) == (raft.term, raft.node_id):
        _count_vote(raft, candidate, raft.node_id, granted=True)


def _count_vote(raft: RaftState, acting: PreCandidate | Candidate, voter: NodeId, granted: bool) -> None:
    """Count the first answer of each voter, and see whether the election is decided."""
    acting.votes.setdefault(voter, granted)
    result = election_result(raft.configuration.voters, acting.votes)
    if result is VoteResult.LOST:
        raft.become_follower(raft.term, NOBODY)
    elif result is VoteResult.WON and isinstance(acting, PreCandidate):
        _request_votes(raft, Campaign.ELECTION)
    elif result is VoteResult.WON:
        _take_the_lead(raft)


def _take_the_lead(raft: RaftState) -> None:
    """Become the leader and append an empty entry, because committing an entry of our own term also
    commits all earlier entries (§5.4.2)."""
    leader = raft.become_leader()
    replication.append(raft, leader, (Entry(raft.term, raft.log.last_index + 1),))


# Terms


def admit_higher_term(raft: RaftState, message: Message) -> bool:
    """Handle the term of a message from a later term. Return False if the message must be ignored
    because we still have a leader (§6, §9.6)."""
    is_disruptive = isinstance(message, RequestVote) and not message.transfer and _has_live_leader(raft)
    if not is_disruptive and _proves_its_term(message):
        raft.become_follower(message.term, message.sender if isinstance(message, FROM_LEADER) else NOBODY)
    return not is_disruptive


def _proves_its_term(message: Message) -> bool:
    """Return whether some member has entered the term of this message. A request for a pre-vote and
    its approval only speak of a term that might begin."""
    if isinstance(message, VoteResponse):
        return not (message.pre_vote and message.granted)
    return not (isinstance(message, RequestVote) and message.pre_vote)


def _has_live_leader(raft: RaftState) -> bool:
    """Return whether a leader contacted us within an election timeout, or may have before a
    restart."""
    elapsed = raft.now - raft.timer_base
    if raft.now < raft.silent_until:
        return True
    return raft.config.check_quorum and raft.leader != NOBODY and elapsed < raft.config.election_timeout


def on_lower_term(raft: RaftState, message: Message) -> None:
    """Answer a message from an earlier term with our term, so that a stale leader steps down."""
    config = raft.config
    if isinstance(message, (AppendEntries, Heartbeat)):
        if config.check_quorum or config.pre_vote or not _would_request_vote(raft, message.sender):
            response = AppendResponse(
                raft.node_id, message.sender, raft.term, 0, session=message.session, rejoin=raft.rejoin_name
            )
            raft.hold(response)
    elif isinstance(message, RequestVote):
        answer = VoteResponse(raft.node_id, message.sender, raft.term, False, message.pre_vote)
        if message.pre_vote:
            raft.send(answer)
        elif not config.pre_vote:  # with pre-vote, the sender learns our term from its next pre-vote
            raft.hold(answer)


def _would_request_vote(raft: RaftState, peer: NodeId) -> bool:
    """Return whether our next request for votes goes to `peer`, and so tells it our term."""
    return _may_stand(raft) and peer in raft.configuration.voters


def heed_leader(raft: RaftState, leader: NodeId) -> bool:
    """Follow the sender of a message as the leader of our term. Return False if the term has
    another leader."""
    acting = raft.acting_as
    if type(acting) is Follower and acting.leader == leader:
        pass  # the usual case: we already follow this leader
    elif isinstance(acting, (PreCandidate, Candidate)):
        raft.become_follower(raft.term, leader)
    elif acting.leader in (leader, NOBODY) and isinstance(acting, Follower):
        raft.follow(acting, leader)
    else:
        raft.fatal("one leader per term", f"{acting.leader} and {leader} lead term {raft.term}")
        return False
    raft.timer_base = raft.leader_contact = raft.now
    return True


# Votes


def on_request_vote(raft: RaftState, message: RequestVote) -> None:
    """Answer a request for a vote or a pre-vote. An approval names the term that was asked for. A
    refusal names our own term and commit index, from which the candidate can learn."""
    granted = _deserves_vote(raft, message)
    term = message.term if granted else raft.term
    commit, commit_term = (0, 0) if granted else (raft.commit_index, raft.log.term_at(raft.commit_index) or 0)
    response = VoteResponse(
        raft.node_id, message.sender, term, granted, message.pre_vote, commit, commit_term
    )
    if message.pre_vote:
        raft.send(response)  # a pre-vote promises nothing, so it need not wait for the disk
        return
    raft.hold(response)
    if granted:
        raft.voted_for = message.sender
        raft.timer_base = raft.now


def _deserves_vote(raft: RaftState, request: RequestVote) -> bool:
    """Return whether the candidate's log is at least as up to date as ours (§5.4.1), and no other
    member has our vote or the lead in its term (§5.2).

    Our own role in the configuration does not matter, because our log may lack the entry that made
    us a voter. But a member that rejoins gives no vote.
    """
    if raft.rejoining is not None or not raft.log.is_up_to_date(request.last_index, request.last_term):
        return False
    if request.term > raft.term:  # a pre-vote: we have promised nothing in that term
        return True
    return raft.leader == NOBODY if raft.voted_for == NOBODY else raft.voted_for == request.sender


def on_vote_response(raft: RaftState, message: VoteResponse) -> None:
    """Count answers to our campaign: pre-votes for a pre-candidate, votes for a candidate."""
    acting = raft.acting_as
    # A granted pre-vote carries the requested term. If that is our current term, it answers an
    # earlier pre-vote.
    is_stale = message.pre_vote and message.granted and message.term != raft.term + 1
    if isinstance(acting, PreCandidate if message.pre_vote else Candidate) and not is_stale:
        _count_vote(raft, acting, message.sender, message.granted)
    if not isinstance(raft.acting_as, Leader):
        _learn_commit(raft, message)


def _learn_commit(raft: RaftState, message: VoteResponse) -> None:
    """Advance our commit index to the one in a vote response, if our log has that entry.

    Otherwise a candidate could wait forever for the vote of a removed member, if only that member
    knows that its removal is committed. If the newly committed entries change the configuration,
    our campaign ends, because it used the old configuration.
    """
    if message.commit_index <= raft.commit_index or not message.commit_term:
        return
    if raft.log.matches(message.commit_index, message.commit_term):
        raft.commit_to(message.commit_index)
        if membership.has_unapplied_change(raft) and not isinstance(raft.acting_as, Follower):
            raft.become_follower(raft.term, NOBODY)


# Handing over


def transfer(raft: RaftState, target: NodeId) -> None:
    """Make `target` the leader (§3.10). The current leader stops appending, brings the log of
    `target` up to date, and then tells it to stand for election."""
    acting = raft.acting_as
    if not isinstance(acting, Leader):
        if acting.leader != NOBODY:
            raft.send(ForwardTransfer(raft.node_id, acting.leader, raft.term, target))
    elif target == raft.node_id and raft.is_voter:
        acting.transfer_to = NOBODY  # this cancels a transfer
    elif target != acting.transfer_to and _can_succeed(raft, target):
        acting.transfer_to = target
        raft.timer_base = raft.now
        if not replication.hand_over(raft, target):
            replication.request_append(raft, acting, target, send_if_empty=True)


def _can_succeed(raft: RaftState, target: NodeId) -> bool:
    return target in raft.configuration.voters and not raft.progress[target].rejoin


def on_timeout_now(raft: RaftState) -> None:
    """Campaign at the leader's request. The pre-vote is skipped, as the leader is alive and
    agrees."""
    if isinstance(raft.acting_as, Follower):
        campaign(raft, Campaign.TRANSFER)


def abdicate(raft: RaftState) -> None:
    """Step down because our disk cannot keep up, and let the most up-to-date voter campaign."""
    if not isinstance(raft.acting_as, Leader):
        return
    voters = raft.configuration.voters.incoming
    fit = [peer for peer in raft.peers if peer in voters and not raft.progress[peer].rejoin]
    transferees = [peer for peer in fit if raft.progress[peer].recent_active]
    if transferees:
        transferee = max(transferees, key=lambda peer: raft.progress[peer].match_index)
        raft.send(TimeoutNow(raft.node_id, transferee, raft.term))
    raft.become_follower(raft.term, NOBODY)
