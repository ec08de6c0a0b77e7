"""A disk that fails, and a disk that hangs: who may lead, vote and answer then."""

from collections.abc import Callable

import pytest

from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Dropped, DropReason, Persist, ReadFailed, Role
from quorker_core.raft.messages import (
    AppendEntries,
    ConfState,
    Heartbeat,
    RejoinRequest,
    RequestVote,
    SnapshotMeta,
    TimeoutNow,
)
from tests.support.raft_members import (
    TIMEOUT,
    VOTERS,
    Cluster,
    accept,
    beat,
    candidate,
    entries_of,
    flush,
    heard,
    leader,
    member,
    messages,
    of_kind,
    said,
    settled_leader,
)


def fail(raft: Raft) -> None:
    raft.persist_failed(1, "Input/output error")


# A failed write


def test_leader_with_a_failed_disk_transfers_leadership() -> None:
    raft = settled_leader()
    raft.propose([b"x"], 1)
    raft.drain()
    accept(raft, 3, raft.last_index)
    raft.drain()
    fail(raft)
    assert messages(list(raft.drain())) == [TimeoutNow(1, 3, 2)]
    assert (raft.role, raft.leader) == (Role.FOLLOWER, 0)


def test_messages_that_wait_for_a_failed_write_are_never_sent() -> None:
    """A known bug: acknowledge only what the disk has confirmed, and never repeat a failed
    write."""
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries_of(2, 2, 1), 1))
    fail(raft)
    assert messages(list(raft.drain())) == []
    raft.persisted(1)
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries_of(2, 2, 1), 1))
    raft.tick(100 * TIMEOUT)
    assert (raft.drain(), raft.stable_index, raft.next_deadline()) == ((), 1, None)


@pytest.mark.parametrize("make", [member, candidate, settled_leader])
def test_member_with_a_failed_disk_sends_nothing(make: Callable[[], Raft]) -> None:
    raft = make()
    fail(raft)
    flush(raft)
    term = raft.term
    raft.step(RequestVote(2, 1, term + 1, 99, 99))
    raft.step(Heartbeat(2, 1, term + 1, 1))
    raft.campaign()
    raft.transfer(2)
    raft.applied(99)
    raft.snapshot_made(SnapshotMeta(1, 1, ConfState(VOTERS)), 1)
    raft.tick(100 * TIMEOUT)
    assert (said(raft), raft.term, raft.role) == ([], term, Role.FOLLOWER)


def test_member_with_a_failed_disk_refuses_requests_with_the_reason() -> None:
    raft = member()
    fail(raft)
    raft.propose([b"x"], 1)
    raft.propose_config(ConfigChange(), 2)
    raft.read(3)
    effects = list(raft.drain())
    assert [(dropped.context, dropped.reason) for dropped in of_kind(effects, Dropped)] == [
        (1, DropReason.DISK_FAILED),
        (2, DropReason.DISK_FAILED),
    ]
    assert of_kind(effects, ReadFailed) == [ReadFailed(3, DropReason.DISK_FAILED)]


def test_first_failure_is_kept_as_the_reason() -> None:
    raft = member()
    fail(raft)
    raft.persist_failed(2, "No space left on device")
    assert raft.disk_failure == "write 1: Input/output error"


def test_other_members_continue_without_the_failed_one() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    fail(cluster[1])
    cluster.settle()
    (new,) = cluster.leaders()
    cluster[new].propose([b"x"], 1)
    cluster.settle()
    assert cluster.members[2].data() == cluster.members[3].data() == [b"x"]


# A stalled disk


def test_leader_with_a_stalled_disk_transfers_leadership() -> None:
    """A known bug: a leader whose disk hangs must not block the cluster."""
    raft = settled_leader()
    raft.disk_latency(TIMEOUT)
    assert raft.role is Role.LEADER
    raft.disk_latency(TIMEOUT + 1)
    assert [message.to for message in heard(raft, TimeoutNow)] == [2]
    assert raft.role is not Role.LEADER


def test_stall_timeout_can_be_set() -> None:
    raft = settled_leader(disk_stall_timeout=3)
    raft.disk_latency(4)
    assert raft.role is Role.FOLLOWER


def test_leadership_goes_to_the_active_voter_with_the_longest_log() -> None:
    raft = settled_leader(conf_state=ConfState(VOTERS, learners=(4,)))
    raft.propose([b"x"], 1)
    flush(raft)
    for peer in (3, 4):
        accept(raft, peer, raft.last_index)
    raft.disk_latency(TIMEOUT + 1)
    assert [message.to for message in heard(raft, TimeoutNow)] == [3]
    alone = leader()
    alone.progress[2].recent_active = alone.progress[3].recent_active = False
    alone.disk_latency(TIMEOUT + 1)
    assert (heard(alone, TimeoutNow), alone.role) == ([], Role.FOLLOWER)


def test_member_with_a_stalled_disk_does_not_campaign_until_it_recovers() -> None:
    raft = member()
    raft.disk_latency(TIMEOUT + 1)
    raft.tick(100 * TIMEOUT)
    raft.step(TimeoutNow(2, 1, raft.term))
    assert (raft.role, raft.next_deadline()) == (Role.FOLLOWER, None)
    raft.disk_latency(0)
    raft.tick(101 * TIMEOUT)
    assert raft.role is not Role.FOLLOWER


def test_disk_that_has_caught_up_is_not_stalled() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries_of(2, 2, 1), 1))
    (persist,) = of_kind(raft.drain(), Persist)
    raft.disk_latency(TIMEOUT + 1)
    stalled = [raft.disk_stalled]
    raft.persisted(persist.seq)
    stalled.append(raft.disk_stalled)
    assert stalled == [True, False]


def test_single_member_with_a_stalled_disk_keeps_leading() -> None:
    raft = leader(conf_state=ConfState((1,)))
    raft.disk_latency(100 * TIMEOUT)
    assert raft.role is Role.LEADER


def test_former_leader_follows_when_its_stalled_disk_recovers() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster[1].disk_latency(TIMEOUT + 1)
    cluster.settle((1, 2, 3))
    (new,) = cluster.leaders()
    assert new != 1
    cluster[1].disk_latency(0)
    cluster[new].propose([b"x"], 1)
    cluster.settle()
    assert cluster.members[1].data() == [b"x"]


def test_stalled_follower_still_answers_heartbeats() -> None:
    raft = member(term=2)
    raft.disk_latency(TIMEOUT + 1)
    beat(raft)
    assert len(messages(list(raft.drain()))) == 1


def test_stalled_leader_does_not_hand_over_to_a_member_that_rejoins() -> None:
    raft = settled_leader()
    raft.step(RejoinRequest(2, 1, 0, rejoin=7, last_index=0))
    raft.progress[2].match_index = raft.last_index
    raft.disk_latency(2 * TIMEOUT)
    assert [each.to for each in heard(raft, TimeoutNow)] == [3]


def test_leader_that_has_stopped_sets_no_timer_and_keeps_its_log() -> None:
    raft = settled_leader()
    raft.fatal("an invariant", "is broken")
    raft.drain()
    raft.disk_latency(2 * TIMEOUT)
    raft.trim(raft.applied_index + 1)
    assert (raft.next_deadline(), raft.drain(), raft.first_index) == (None, (), 2)
