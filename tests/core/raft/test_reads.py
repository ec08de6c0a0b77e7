"""Linearizable reads: rounds that the leader numbers, on leaders, followers and clusters of one."""

import pytest

from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import DropReason, ReadFailed, ReadReady, Role
from quorker_core.raft.messages import (
    ConfState,
    ForwardRead,
    Heartbeat,
    HeartbeatResponse,
    ReadResponse,
    VoteResponse,
)
from tests.support.raft_members import (
    TIMEOUT,
    VOTERS,
    Cluster,
    accept,
    beat,
    beat_back,
    candidate,
    flush,
    heard,
    leader,
    member,
    of_kind,
    said,
    settled_leader,
)


def ready(raft: Raft) -> list[ReadReady]:
    return of_kind(flush(raft), ReadReady)


def test_one_heartbeat_round_confirms_all_waiting_reads() -> None:
    raft = settled_leader()
    for context in (5, 6, 7):
        raft.read(context)
    assert [message.read_round for message in heard(raft, Heartbeat)] == [3, 3]
    beat_back(raft, 2, read_round=3)
    assert [read.context for read in ready(raft)] == [5, 6, 7]


def test_heartbeat_round_confirms_only_reads_requested_before_it() -> None:
    raft = settled_leader()
    raft.read(5)
    flush(raft)
    raft.read(6)
    flush(raft)
    beat_back(raft, 2, read_round=1)
    assert [read.context for read in ready(raft)] == [5]
    beat_back(raft, 3, read_round=2)
    assert [read.context for read in ready(raft)] == [6]


def test_repeated_heartbeat_response_confirms_no_new_read() -> None:
    """A known bug: rounds are the leader's numbers, so an answer to an old one cannot pass for a
    new one."""
    raft = settled_leader()
    raft.read(5)
    flush(raft)
    beat_back(raft, 2, read_round=1)
    flush(raft)
    raft.read(5)  # the same context again is a new read
    flush(raft)
    beat_back(raft, 2, read_round=1)
    assert ready(raft) == []
    beat_back(raft, 2, read_round=2)
    assert len(ready(raft)) == 1


def test_response_to_a_read_round_that_was_never_started_is_ignored() -> None:
    raft = settled_leader(conf_state=ConfState((1, 2, 3, 4, 5)))
    beat_back(raft, 2, read_round=99)
    raft.read(5)
    flush(raft)
    beat_back(raft, 3, read_round=1)
    assert ready(raft) == []  # members 1 and 3 are only two of five


def test_heartbeats_repeat_the_read_round_number_until_it_is_confirmed() -> None:
    raft = settled_leader()
    raft.read(5)
    flush(raft)
    raft.tick(1)
    assert [message.read_round for message in heard(raft, Heartbeat)] == [1, 1]
    beat_back(raft, 2, read_round=1)
    flush(raft)
    raft.tick(2)
    assert [message.read_round for message in heard(raft, Heartbeat)] == [0, 0]


def test_answers_of_a_former_term_do_not_count() -> None:
    raft = settled_leader()
    raft.read(5)
    flush(raft)
    raft.step(HeartbeatResponse(2, 1, raft.term - 1, 1, raft.progress[2].session))
    assert ready(raft) == []


def test_learners_do_not_confirm_reads() -> None:
    raft = settled_leader(conf_state=ConfState(VOTERS, learners=(4, 5)))
    raft.read(5)
    flush(raft)
    beat_back(raft, 4, read_round=1)
    beat_back(raft, 5, read_round=1)
    assert ready(raft) == []


@pytest.mark.parametrize(("answering", "served"), [((2, 3), 0), ((4, 5), 0), ((3, 5), 1)])
def test_joint_configuration_needs_both_majorities(answering: tuple[int, ...], served: int) -> None:
    raft = settled_leader(conf_state=ConfState(voters=(1, 2, 3), voters_outgoing=(1, 4, 5)))
    raft.read(5)
    flush(raft)
    for peer in answering:
        beat_back(raft, peer, read_round=1)
    assert len(ready(raft)) == served


def test_removal_of_a_member_can_confirm_waiting_reads() -> None:
    raft = settled_leader(conf_state=ConfState((1, 2)))
    raft.propose_config(ConfigChange((ChangeStep(ChangeKind.REMOVE, 2),)), 1)
    raft.read(5)
    asked_at = raft.commit_index
    assert ready(raft) == []
    accept(raft, 2, raft.last_index)
    assert ready(raft) == [ReadReady(5, asked_at)]


def test_single_member_serves_reads_at_once() -> None:
    raft = leader(conf_state=ConfState((1,)))
    raft.read(5)
    assert ready(raft) == [ReadReady(5, raft.commit_index)]


def test_single_member_serves_no_read_before_its_first_commit() -> None:
    """A known bug: after a restart the commit index lags behind what was acknowledged."""
    raft = member([2, 2, 2], conf_state=ConfState((1,)))
    raft.campaign()
    raft.drain()
    raft.persisted(1)
    raft.read(5)
    assert raft.role is Role.LEADER
    assert of_kind(raft.drain(), ReadReady) == []
    raft.persisted(2)
    assert of_kind(raft.drain(), ReadReady) == [ReadReady(5, 5)]


def test_lease_reads_need_no_heartbeat_round() -> None:
    raft = settled_leader(lease_reads=True)
    raft.read(5)
    effects = flush(raft)
    assert of_kind(effects, ReadReady) == [ReadReady(5, raft.commit_index)]


def test_lease_reads_wait_for_the_first_commit_of_the_term() -> None:
    raft = leader([2, 2], lease_reads=True)
    raft.read(5)
    assert ready(raft) == []
    accept(raft, 2, raft.last_index)
    assert ready(raft) == [ReadReady(5, raft.last_index)]


# Followers


def test_follower_forwards_reads_with_its_own_request_numbers() -> None:
    raft = member(term=2)
    beat(raft)
    raft.read(77)
    (asked,) = heard(raft, ForwardRead)
    assert (asked.to, asked.context != 77) == (2, True)
    raft.step(ReadResponse(2, 1, 2, asked.context, 9))
    assert ready(raft) == [ReadReady(77, 9)]
    raft.step(ReadResponse(2, 1, 2, asked.context, 9))
    assert ready(raft) == []


def test_leader_answers_a_forwarded_read_after_a_heartbeat_round() -> None:
    raft = settled_leader()
    raft.step(ForwardRead(3, 1, 0, 41))
    flush(raft)
    beat_back(raft, 2, read_round=1)
    assert heard(raft, ReadResponse) == [ReadResponse(1, 3, 2, 41, raft.commit_index)]


def test_forwarded_reads_of_two_followers_are_kept_apart() -> None:
    raft = settled_leader()
    raft.step(ForwardRead(2, 1, 0, 41))
    raft.step(ForwardRead(3, 1, 0, 41))
    flush(raft)
    beat_back(raft, 2, read_round=2)
    assert [answer.to for answer in heard(raft, ReadResponse)] == [2, 3]


def test_read_response_from_before_a_restart_is_ignored() -> None:
    """A member never reuses a read number after a restart, so a late response cannot answer a newer
    read."""
    cluster = Cluster(3)
    cluster.elect(1)
    numbers: set[int] = set()
    for _ in range(3):
        cluster[2].step(Heartbeat(1, 2, cluster[1].term, 0))
        cluster[2].read(5)
        numbers |= {asked.context for asked in heard(cluster[2], ForwardRead)}
        cluster.members[2].restart()
    assert len(numbers) == 3


def test_read_through_a_follower_is_answered() -> None:
    cluster = Cluster(3)
    cluster.elect(1).propose([b"x"], 1)
    cluster.settle()
    cluster[3].read(5)
    cluster.settle()
    assert of_kind(cluster.members[3].log, ReadReady) == [ReadReady(5, 3)]


def test_without_a_leader_a_read_fails() -> None:
    for raft in (member(), candidate()):
        raft.read(5)
        assert of_kind(flush(raft), ReadFailed) == [ReadFailed(5, DropReason.NO_LEADER)]


def test_forwarded_read_is_repeated_at_the_next_heartbeat() -> None:
    raft = member(term=2)
    beat(raft)
    raft.read(5)
    (asked,) = heard(raft, ForwardRead)
    raft.tick(TIMEOUT - 1)
    beat(raft)
    assert heard(raft, ForwardRead) == []
    raft.observe_time(TIMEOUT)
    beat(raft)
    assert heard(raft, ForwardRead) == [asked]


@pytest.mark.parametrize("change", ["new term", "campaign"])
def test_forwarded_read_fails_when_the_leader_changes(change: str) -> None:
    raft = member(term=2)
    beat(raft)
    raft.read(5)
    flush(raft)
    if change == "new term":
        beat(raft, leader_id=3, term=3)
    else:
        raft.tick(2 * TIMEOUT)
    assert of_kind(flush(raft), ReadFailed) == [ReadFailed(5, DropReason.LEADER_CHANGED)]


def test_leader_that_steps_down_fails_its_own_reads() -> None:
    raft = leader([2])
    raft.read(5)  # queued: nothing of this term is committed
    raft.step(ForwardRead(3, 1, 0, 41))
    raft.step(VoteResponse(2, 1, raft.term + 1, granted=False))
    assert of_kind(flush(raft), ReadFailed) == [ReadFailed(5, DropReason.LEADER_CHANGED)]
    raft = settled_leader()
    raft.read(6)
    flush(raft)
    raft.tick(3 * TIMEOUT)
    raft.tick(6 * TIMEOUT)
    assert of_kind(flush(raft), ReadFailed) == [ReadFailed(6, DropReason.LEADER_CHANGED)]


def test_follower_does_not_answer_forwarded_reads() -> None:
    raft = member(term=2)
    beat(raft)
    flush(raft)
    raft.step(ForwardRead(3, 1, 0, 41))
    assert said(raft) == []


def test_removed_leader_needs_a_majority_for_reads() -> None:
    """With a single voter, only that voter may answer a read at once."""
    raft = settled_leader(conf_state=ConfState((1, 2)), step_down_on_removal=False)
    raft.propose_config(ConfigChange((ChangeStep(ChangeKind.REMOVE, 1),)), 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    flush(raft)
    raft.read(5)
    assert (raft.role, raft.conf_state.voters, ready(raft)) == (Role.LEADER, (2,), [])
    beat_back(raft, 2, read_round=1)
    assert len(ready(raft)) == 1


def test_answer_to_a_read_is_ignored_once_the_follower_campaigns() -> None:
    raft = member(pre_vote=True)
    beat(raft)
    raft.read(7)
    (asked,) = heard(raft, ForwardRead)
    raft.campaign()
    raft.step(ReadResponse(2, 1, raft.term, asked.context, 1))
    effects = flush(raft)
    assert ([each.context for each in of_kind(effects, ReadFailed)], of_kind(effects, ReadReady)) == ([7], [])
