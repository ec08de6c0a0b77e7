"""Elections beyond the paper: pre-votes, quorum checks, leases, timer jumps and jitter."""

import pytest

from quorker_core.raft.effects import LeaderChanged, Role, RoleChanged
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Heartbeat,
    RequestVote,
    TimeoutNow,
    VoteResponse,
)
from tests.support.raft_members import (
    TIMEOUT,
    VOTERS,
    Cluster,
    append,
    beat,
    beat_back,
    candidate,
    entries_of,
    flush,
    heard,
    leader,
    member,
    of_kind,
    said,
    settled_leader,
)

# Pre-vote


def test_pre_vote_asks_about_the_next_term_and_changes_nothing() -> None:
    raft = member(term=4, pre_vote=True)
    raft.campaign()
    assert {request.term for request in heard(raft, RequestVote)} == {5}
    assert (raft.role, raft.term, raft.voted_for) == (Role.PRE_CANDIDATE, 4, 0)


def test_won_pre_vote_starts_the_election() -> None:
    raft = member(term=4, pre_vote=True)
    raft.campaign()
    flush(raft)
    raft.step(VoteResponse(2, 1, 5, granted=True, pre_vote=True))
    assert [(request.term, request.pre_vote) for request in heard(raft, RequestVote)] == [(5, False)] * 2
    assert (raft.role, raft.term) == (Role.CANDIDATE, 5)


def test_granting_a_pre_vote_changes_neither_the_term_nor_the_vote() -> None:
    raft = member(term=4)
    raft.step(RequestVote(2, 1, 5, 9, 9, pre_vote=True))
    raft.step(RequestVote(3, 1, 5, 9, 9, pre_vote=True))
    answers = heard(raft, VoteResponse)
    assert [(answer.term, answer.granted, answer.pre_vote) for answer in answers] == [(5, True, True)] * 2
    assert (raft.term, raft.voted_for) == (4, 0)


def test_pre_vote_does_not_reset_the_election_timer() -> None:
    raft = member(term=4)
    raft.tick(TIMEOUT - 1)
    raft.step(RequestVote(2, 1, 5, 9, 9, pre_vote=True))
    raft.tick(2 * TIMEOUT)
    assert raft.role is Role.CANDIDATE


def test_pre_vote_of_an_old_term_is_refused_with_the_current_one() -> None:
    """A known bug: if it were ignored, a member that once had a higher term could wait for
    ever."""
    raft = member(term=4)
    raft.step(RequestVote(2, 1, 3, 9, 9, pre_vote=True))
    (answer,) = heard(raft, VoteResponse)
    assert (answer.term, answer.granted) == (4, False)


def test_refused_pre_vote_raises_the_term_of_the_candidate() -> None:
    raft = member(term=4, pre_vote=True)
    raft.campaign()
    flush(raft)
    raft.step(VoteResponse(2, 1, 7, granted=False, pre_vote=True))
    assert (raft.role, raft.term) == (Role.FOLLOWER, 7)


def test_answers_to_the_pre_vote_do_not_count_in_the_election() -> None:
    """A known bug: an answer to a pre-vote says nothing about the real vote."""
    raft = candidate()
    raft.step(VoteResponse(2, 1, raft.term, granted=True, pre_vote=True))
    assert raft.role is Role.CANDIDATE


def test_late_answer_to_an_earlier_pre_vote_does_not_count() -> None:
    """A grant names the term that was asked about. An answer to the previous pre-vote is about the
    term that this member is in by now; counted, it unseated a leader that all others heard."""
    raft = member(term=4, pre_vote=True)
    raft.campaign()
    flush(raft)
    raft.step(VoteResponse(2, 1, 4, granted=True, pre_vote=True))
    assert (raft.role, raft.term) == (Role.PRE_CANDIDATE, 4)
    raft.step(VoteResponse(3, 1, 5, granted=True, pre_vote=True))
    assert (raft.role, raft.term) == (Role.CANDIDATE, 5)


def test_answers_to_a_vote_do_not_count_in_the_pre_vote() -> None:
    raft = member(term=4, pre_vote=True)
    raft.campaign()
    flush(raft)
    raft.step(VoteResponse(2, 1, 4, granted=True))
    assert raft.role is Role.PRE_CANDIDATE


def test_returning_member_does_not_unseat_the_leader() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(3)
    cluster.tick(10 * TIMEOUT)
    assert cluster[3].role is Role.PRE_CANDIDATE
    cluster.heal()
    cluster.tick(2)
    assert (cluster.leaders(), cluster[1].term, cluster[3].leader) == ([1], 2, 1)


def test_repeated_vote_counts_once() -> None:
    """A known bug: votes are counted by voter."""
    raft = candidate(conf_state=ConfState((1, 2, 3, 4, 5)))
    for _ in range(3):
        raft.step(VoteResponse(2, 1, raft.term, granted=True))
    assert raft.role is Role.CANDIDATE


def test_only_the_first_answer_of_a_voter_counts() -> None:
    raft = candidate()
    raft.step(VoteResponse(2, 1, raft.term, granted=False))
    raft.step(VoteResponse(2, 1, raft.term, granted=True))
    assert raft.role is Role.CANDIDATE


def test_votes_of_non_members_and_learners_do_not_count() -> None:
    raft = candidate(conf_state=ConfState(VOTERS, learners=(4,)))
    raft.step(VoteResponse(4, 1, raft.term, granted=True))
    raft.step(VoteResponse(9, 1, raft.term, granted=True))
    assert raft.role is Role.CANDIDATE


def test_learner_answers_vote_requests() -> None:
    """A known bug: it may have been promoted without knowing it yet."""
    raft = member(conf_state=ConfState((2, 3), learners=(1,)))
    raft.step(RequestVote(2, 1, 5, 9, 9))
    assert [answer.granted for answer in heard(raft, VoteResponse)] == [True]


@pytest.mark.parametrize("conf_state", [ConfState((2, 3), learners=(1,)), ConfState((2, 3)), ConfState()])
def test_non_voter_never_campaigns(conf_state: ConfState) -> None:
    raft = member(conf_state=conf_state)
    raft.campaign()
    raft.tick(100 * TIMEOUT)
    assert (raft.role, raft.next_deadline()) == (Role.FOLLOWER, None)


# Check quorum and leases


def test_leader_that_hears_from_no_quorum_steps_down() -> None:
    raft = settled_leader()
    raft.tick(TIMEOUT)
    assert raft.role is Role.LEADER  # the followers answered during this interval
    raft.tick(2 * TIMEOUT)
    assert (raft.role, raft.leader, raft.term) == (Role.FOLLOWER, 0, 2)


def test_leader_that_hears_from_a_quorum_stays_leader() -> None:
    raft = settled_leader()
    for now in range(1, 10 * TIMEOUT):
        raft.tick(now)
        beat_back(raft, 2)
    assert raft.role is Role.LEADER


def test_without_check_quorum_a_leader_stays_leader_alone() -> None:
    raft = settled_leader(check_quorum=False)
    raft.tick(100 * TIMEOUT)
    assert raft.role is Role.LEADER


def test_learners_do_not_count_for_check_quorum() -> None:
    raft = settled_leader(conf_state=ConfState(VOTERS, learners=(4, 5)))
    for now in range(1, 3 * TIMEOUT):
        raft.tick(now)
        if raft.role is Role.LEADER:
            beat_back(raft, 4)
            beat_back(raft, 5)
    assert raft.role is Role.FOLLOWER


def test_leader_with_a_quorum_ignores_vote_requests() -> None:
    raft = settled_leader()
    raft.step(RequestVote(2, 1, 9, 99, 99))
    assert (said(raft), raft.role) == ([], Role.LEADER)


def test_vote_request_of_a_leadership_transfer_is_granted_despite_an_active_leader() -> None:
    raft = settled_leader()
    raft.step(RequestVote(2, 1, 3, raft.last_index, 2, transfer=True))
    assert [answer.granted for answer in heard(raft, VoteResponse)] == [True]


def test_leader_of_an_old_term_is_answered_with_the_current_term() -> None:
    """A known bug: without an answer at our term, the old leader would send forever and we would
    never follow anyone."""
    raft = member(term=5)
    raft.step(Heartbeat(2, 1, 3, 1))
    raft.step(AppendEntries(2, 1, 3, 1, 1, (), 1))
    assert [(answer.term, answer.index) for answer in heard(raft, AppendResponse)] == [(5, 0), (5, 0)]


def test_without_pre_vote_and_check_quorum_an_old_leader_is_ignored() -> None:
    raft = member(term=5, check_quorum=False)
    raft.step(Heartbeat(2, 1, 3, 1))
    assert said(raft) == []


@pytest.mark.parametrize(
    "conf_state", [ConfState((2, 3), learners=(1,)), ConfState((2, 3))], ids=["learner", "removed"]
)
def test_non_voter_always_answers_a_leader_of_an_old_term(conf_state: ConfState) -> None:
    """A removed member raised its term. Only this answer lets the leader catch up."""
    raft = member(term=5, conf_state=conf_state, check_quorum=False)
    raft.step(Heartbeat(2, 1, 3, 1))
    assert [(answer.term, answer.index) for answer in heard(raft, AppendResponse)] == [(5, 0)]


def test_restarted_member_waits_for_old_leader_leases_to_expire_before_it_votes() -> None:
    """A known bug: under lease reads it may have promised a leader not to vote for another."""
    raft = member(term=4, lease_reads=True)
    raft.step(RequestVote(2, 1, 5, 9, 9))
    assert said(raft) == []
    raft.tick(TIMEOUT)
    raft.step(RequestVote(2, 1, 5, 9, 9))
    assert [answer.granted for answer in heard(raft, VoteResponse)] == [True]


def test_follower_that_forgets_its_leader_no_longer_refuses_votes() -> None:
    raft = member(term=2)
    beat(raft)
    raft.forget_leader()
    raft.step(RequestVote(3, 1, 3, 9, 9))
    assert [answer.granted for answer in heard(raft, VoteResponse)] == [True]


def test_leader_is_not_forgotten_under_lease_reads() -> None:
    raft = member(term=2, lease_reads=True)
    beat(raft)
    raft.forget_leader()
    assert raft.leader == 2


# Time


def test_time_never_goes_back() -> None:
    raft = member()
    raft.tick(7)
    raft.tick(3)
    assert raft.now == 7


def test_observe_time_does_not_trigger_the_election_timeout() -> None:
    raft = member(term=2)
    raft.observe_time(50 * TIMEOUT)
    beat(raft)
    raft.tick(50 * TIMEOUT)
    assert (raft.role, raft.last_leader_contact) == (Role.FOLLOWER, 50 * TIMEOUT)


def test_deadline_of_a_follower_is_its_election_timeout() -> None:
    raft = member(term=2)
    raft.tick(5)
    beat(raft)
    deadline = raft.next_deadline()
    assert deadline is not None
    assert deadline == 5 + raft.randomized_election_timeout
    raft.tick(deadline - 1)
    before = raft.role
    raft.tick(deadline)
    assert (before, raft.role) == (Role.FOLLOWER, Role.CANDIDATE)


def test_deadline_of_a_leader_is_its_next_heartbeat_or_quorum_check() -> None:
    raft = settled_leader(heartbeat_interval=4)
    assert raft.next_deadline() == 4
    raft.tick(8)
    assert raft.next_deadline() == TIMEOUT
    assert settled_leader(heartbeat_interval=4, check_quorum=False).next_deadline() == 4


def test_single_member_has_no_deadline() -> None:
    raft = leader(conf_state=ConfState((1,)))
    assert raft.next_deadline() is None


def test_long_clock_jump_sends_one_heartbeat_per_peer() -> None:
    raft = settled_leader(check_quorum=False)
    raft.tick(1000)
    assert [message.to for message in heard(raft, Heartbeat)] == [2, 3]


def test_long_clock_jump_starts_one_election() -> None:
    raft = member(term=4)
    raft.tick(1000)
    assert raft.term == 5
    raft.tick(1000 + TIMEOUT - 1)
    assert raft.term == 5


def test_timeout_is_drawn_anew_at_every_change_of_role() -> None:
    """A known bug: with a fixed draw two members could split the vote for ever."""
    raft = member(seed=2)
    draws: list[int] = []
    for _ in range(20):
        raft.campaign()
        draws.append(raft.randomized_election_timeout)
        raft.step(AppendEntries(2, 1, raft.term, 1, 1, (), 1))
        draws.append(raft.randomized_election_timeout)
        flush(raft)
    assert len(set(draws)) > 5


def test_two_members_elect_a_leader_soon() -> None:
    cluster = Cluster(2, seed=5)
    cluster.tick(8 * TIMEOUT)
    assert len(cluster.leaders()) == 1


def test_timeout_can_be_set_for_a_test() -> None:
    raft = member()
    raft.set_randomized_election_timeout(3)
    raft.tick(3)
    assert raft.role is Role.CANDIDATE


# What others are told


def test_changes_of_role_and_leader_are_reported_as_effects() -> None:
    raft = member()
    raft.campaign()
    flush_effects = flush(raft)
    raft.step(VoteResponse(2, 1, 2, granted=True))
    flush_effects += flush(raft)
    assert of_kind(flush_effects, RoleChanged) == [
        RoleChanged(Role.CANDIDATE, 2),
        RoleChanged(Role.LEADER, 2),
    ]
    assert of_kind(flush_effects, LeaderChanged) == [LeaderChanged(1, 2)]


def test_same_leader_in_a_new_term_is_reported_as_a_leader_change() -> None:
    raft = member(term=2)
    beat(raft)
    beat(raft, term=3)
    effects = flush(raft)
    assert of_kind(effects, LeaderChanged) == [LeaderChanged(2, 2), LeaderChanged(2, 3)]


def test_only_a_follower_obeys_a_timeout_now_message() -> None:
    raft = member(term=2, pre_vote=True)
    raft.step(TimeoutNow(2, 1, 2))
    assert (raft.role, raft.term) == (Role.CANDIDATE, 3)
    raft.step(TimeoutNow(2, 1, 3))
    assert raft.term == 3


def test_candidate_learns_the_commit_index_from_a_refused_vote() -> None:
    """A known bug: with an even number of voters, a demoted voter rejected a candidate that had
    not seen the demotion committed, and the cluster stayed without a leader. A rejection carries
    the commit index."""
    raft = candidate([2, 2], term=2)
    raft.step(VoteResponse(2, 1, raft.term, granted=False, commit_index=3, commit_term=2))
    assert raft.commit_index == 3
    raft = candidate([2, 2], term=2)
    raft.step(VoteResponse(2, 1, raft.term, granted=False, commit_index=3, commit_term=1))
    assert raft.commit_index == 1


def test_refused_vote_carries_the_commit_index_and_a_granted_vote_does_not() -> None:
    raft = member([2, 2], term=2, commit=3)
    raft.step(RequestVote(2, 1, 4, 2, 2))
    raft.step(RequestVote(3, 1, 4, 3, 2))
    answers = heard(raft, VoteResponse)
    assert [(answer.commit_index, answer.commit_term) for answer in answers] == [(3, 2), (0, 0)]


def test_follower_that_hears_from_a_leader_ignores_pre_votes() -> None:
    raft = member(term=2)
    assert not append(raft, (1, 1), entries_of(2, 2, 1)).rejected
    for peer in (2, 3, 9):
        raft.step(RequestVote(peer, 1, 3, 99, 9, pre_vote=True))
    assert (said(raft), raft.leader) == ([], 2)


def test_without_pre_votes_a_candidate_of_an_old_term_is_refused() -> None:
    """§5.1. It may be the only one that can win, so it must learn the term (long seed 4000353)."""
    raft = member(term=5, pre_vote=False)
    raft.step(RequestVote(2, 1, 3, 9, 3))
    assert said(raft) == [VoteResponse(1, 2, 5, granted=False)]


def test_with_pre_votes_a_candidate_of_an_old_term_is_ignored() -> None:
    raft = member(term=5, pre_vote=True)
    raft.step(RequestVote(2, 1, 3, 9, 3))
    assert said(raft) == []
