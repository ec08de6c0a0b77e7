"""Bugs that other implementations shipped, as scenarios of several members.

Bugs that show in a single answer are tested beside that answer. `ELSEWHERE` names the tests of
those that belong to a disk, a store or a cluster.
"""

from collections import deque
from itertools import permutations
from pathlib import Path
from typing import Final

import pytest

from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import ReadReady, Role
from quorker_core.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfState,
    Entry,
    HardState,
    HeartbeatResponse,
    Message,
    RequestVote,
    SnapshotMeta,
    VoteResponse,
)
from tests.support.raft_members import TIMEOUT, VOTERS, Cluster, accept, flush, leader, of_kind

TESTS: Final = Path(__file__).resolve().parents[2]
ELSEWHERE: Final = {
    "a second thread raises the term": "project/test_tidy.py::test_core_does_no_io",
    "a removed member disrupts": "core/raft/test_paper_cluster.py::test_6_a_removed_server_does_not_disrupt_the_cluster",
    "a rename that is not synced": "core/disk/test_crash_states.py::test_crash_check_fails_if_the_storage_leaves_out_a_sync",
    "damage is taken for a torn end": (
        "core/disk/test_damage.py::test_flipped_bit_loses_at_most_the_last_written_batch"
    ),
    "one damaged member takes everybody's data": "core/disk/test_set_aside.py::test_no_kind_of_damage_allows_a_second_vote_in_one_term",
    "what was applied and its index differ": (
        "core/jobs/test_replicas.py::test_replica_restored_from_a_snapshot_at_any_point_stays_equal"
    ),
    "term and vote are two writes": "core/disk/test_crash_states.py::test_storage_recovers_from_every_state_that_a_crash_can_leave",
    "a full disk leaves half a record": "core/disk/test_storage_errors.py::test_full_disk_refuses_a_batch_until_there_is_space",
    "a snapshot without the sessions": "core/jobs/kernel/test_sessions.py::test_replies_survive_a_restore",
    "an id is used again": (
        "core/wire/test_roster.py::test_members_with_a_wrong_identity_are_refused_with_an_alarm"
    ),
    "leases by the wall clock": (
        "core/jobs/test_time.py::test_wall_clock_an_hour_ahead_expires_no_lease_lock_or_session"
    ),
}


@pytest.mark.parametrize("bug", ELSEWHERE)
def test_tests_that_are_referenced_for_other_known_bugs_exist(bug: str) -> None:
    file, _, name = ELSEWHERE[bug].partition("::")
    assert f"def {name}(" in (TESTS / file).read_text()


def take(cluster: Cluster, kind: type[Message]) -> list[Message]:
    """Take the messages of one kind out of the network."""
    taken = [message for message in cluster.queue if isinstance(message, kind)]
    cluster.queue = deque(message for message in cluster.queue if not isinstance(message, kind))
    return taken


def step(cluster: Cluster, *nodes: int) -> None:
    """Let the members perform their effects and finish their writes, but deliver no message."""
    for node in nodes:
        cluster.perform(node)
        cluster.sync(node)


def propose(cluster: Cluster, node: int, *items: bytes) -> None:
    for item in items:
        cluster[node].propose([item], 0)
        cluster.settle()


# Elections


def test_vote_is_remembered_by_a_voter_that_crashed() -> None:
    cluster = Cluster(3, pre_vote=False)
    cluster[1].campaign()
    step(cluster, 1)
    cluster.deliver()
    step(cluster, 2)
    cluster.members[2].restart()
    cluster[3].campaign()
    cluster[3].campaign()
    cluster[2].step(RequestVote(3, 2, cluster[1].term, 1, 1))
    step(cluster, 2)
    to_3 = [message for message in take(cluster, VoteResponse) if message.to == 3]
    assert [getattr(message, "granted", None) for message in to_3] == [False]


def test_vote_is_not_sent_before_it_is_written() -> None:
    cluster = Cluster(3, pre_vote=False)
    cluster[2].step(RequestVote(1, 2, 2, 1, 1))
    cluster.perform(2)
    assert take(cluster, VoteResponse) == []
    cluster.members[2].restart()
    assert cluster[2].voted_for == 0


def test_member_of_a_higher_term_rejoins_the_cluster() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(3)
    disk = cluster.members[3].disk
    disk.hard_state = HardState(
        40, 3, disk.hard_state.commit_index
    )  # as if it had campaigned without pre-votes
    cluster.members[3].restart()
    cluster.heal()
    cluster.tick(6 * TIMEOUT)
    (leader,) = cluster.leaders()
    propose(cluster, leader, b"x")
    assert cluster.members[3].data() == [b"x"]


def test_one_broken_link_does_not_unseat_the_leader() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {(1, 3), (3, 1)}
    term = cluster[1].term
    cluster.tick(10 * TIMEOUT)
    assert (cluster.leaders(), cluster[1].term) == ([1], term)


def test_leader_that_receives_no_messages_is_replaced() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {(2, 1), (3, 1)}
    cluster.tick(8 * TIMEOUT)
    assert 1 not in cluster.leaders()
    assert len(cluster.leaders()) == 1


def test_vote_is_granted_again_to_the_same_candidate_if_the_response_was_lost() -> None:
    cluster = Cluster(3, pre_vote=False)
    cluster.isolate(3)
    cluster[1].campaign()
    step(cluster, 1)
    cluster.deliver()
    step(cluster, 2)
    assert len(take(cluster, VoteResponse)) == 1
    cluster[2].step(RequestVote(1, 2, cluster[1].term, 1, 1))
    cluster.settle()
    assert cluster.leaders() == [1]


def test_candidate_requests_no_votes_before_its_log_and_vote_are_durable() -> None:
    """A candidate asks for votes once its own is durable, so a crash before leaves no old grant."""
    cluster = Cluster(3, pre_vote=False)
    cluster[1].step(AppendEntries(2, 1, 2, 1, 1, (Entry(2, 2, b"x"),), 1))
    cluster[1].forget_leader()
    cluster[1].campaign()
    cluster.perform(1)  # the entry and the candidacy are in one write, which does not finish
    assert take(cluster, RequestVote) == []
    cluster.members[1].restart()
    assert (cluster[1].last_index, cluster[1].term) == (1, 1)


# Log and commit


def test_entry_of_an_older_term_is_not_committed_by_counting_replicas() -> None:
    cluster = Cluster(3, pre_vote=False)
    cluster.elect(1)
    cluster.isolate(1)
    cluster[1].propose([b"old"], 1)
    cluster.settle()
    cluster.elect_alone(2, 3)
    cluster.heal()
    cluster.members[1].restart()
    cluster.cut = {(2, 1), (2, 3), (1, 2), (3, 2)}
    cluster[3].forget_leader()
    cluster[1].campaign()
    step(cluster, 1)
    cluster.deliver()
    step(cluster, 3)
    cluster.deliver()
    if cluster[1].role is not Role.LEADER:
        cluster[1].campaign()
        for _ in range(2):
            step(cluster, 1, 3)
            cluster.deliver()
    assert cluster[1].role is Role.LEADER
    old = cluster[1].last_index - 1
    cluster[1].step(AppendResponse(3, 1, cluster[1].term, old, session=cluster[1].progress[3].session))
    assert cluster[1].commit_index < old


def test_stale_append_truncates_nothing() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    propose(cluster, 1, b"a")
    cluster[1].propose([b"b"], 0)
    cluster.perform(1)
    first = [message for message in take(cluster, AppendEntries) if message.to == 2]
    cluster.queue.extend(first)
    cluster.settle()
    propose(cluster, 1, b"c", b"d")
    for message in first:  # the first append was also delayed, and arrives again
        cluster[2].step(message)
    cluster[2].step(AppendEntries(1, 2, cluster[1].term, 2, cluster[1].term, (), 2))
    assert cluster[2].last_index == cluster[1].last_index


def test_entries_after_a_conflict_are_truncated() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(1)
    cluster[1].propose([b"x", b"y", b"z"], 0)
    cluster.settle()
    cluster.elect_among(2, 3)
    cluster.heal()
    cluster.tick(2)
    assert cluster[1].log.entries(2, 99) == cluster[2].log.entries(2, 99)


@pytest.mark.parametrize("order", list(permutations(((2, 5), (3, 3), (4, 4), (5, 6)))), ids=str)
def test_order_of_acknowledgements_does_not_matter(
    order: tuple[tuple[int, int], ...],
) -> None:
    raft = leader(conf_state=ConfState((1, 2, 3, 4, 5)))
    raft.propose([b"x"] * 4, 1)
    flush(raft)
    held = {1: raft.last_index}
    for peer, index in order:
        accept(raft, peer, index)
        flush(raft)
        held[peer] = index
        counted = [i for i in range(1, 7) if sum(i <= acknowledged for acknowledged in held.values()) >= 3]
        assert raft.commit_index == max(counted, default=1)


def test_leader_does_not_count_itself_for_an_entry_that_it_has_not_synced() -> None:
    """With two voters the leader's own disk decides."""
    cluster = Cluster(2)
    cluster.elect(1)
    cluster[1].propose([b"x"], 0)
    cluster.perform(1)
    cluster.deliver()
    step(cluster, 2)
    cluster.deliver()
    before = cluster[1].commit_index
    cluster.sync(1)
    assert (before, cluster[1].commit_index) == (cluster[1].last_index - 1, cluster[1].last_index)


def test_replication_resumes_when_every_append_in_flight_is_lost() -> None:
    cluster = Cluster(3, max_inflight_messages=2)
    cluster.elect(1)
    cluster.cut = {(1, 3)}
    for number in range(6):
        propose(cluster, 1, b"%d" % number)
    cluster.heal()
    cluster.tick(4)
    assert cluster[3].last_index == cluster[1].last_index


def test_stored_commit_index_beyond_the_log_is_lowered() -> None:
    base = SnapshotMeta(1, 1, ConfState(VOTERS))
    raft = Raft(RaftConfig(1, TIMEOUT), DurableState(HardState(3, 0, 9), base, (Entry(3, 2),)))
    assert (raft.commit_index, raft.last_index) == (2, 2)


# Storage


def test_acknowledged_entry_survives_any_crash() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(3)
    propose(cluster, 1, b"acknowledged")
    for node in VOTERS:
        cluster.members[node].restart()
    cluster.heal()
    cluster.isolate(1)
    cluster.tick(8 * TIMEOUT)
    assert cluster.members[2].data() == [b"acknowledged"]


def test_new_term_and_its_entries_are_stored_in_one_write() -> None:
    cluster = Cluster(3)
    cluster[1].step(AppendEntries(2, 1, 7, 1, 1, (Entry(7, 2),), 1))
    cluster.perform(1)
    (persist,) = cluster.members[1].writes
    assert persist.hard_state is not None
    assert (persist.hard_state.term, persist.entries) == (7, (Entry(7, 2),))


# Membership


def test_new_leader_changes_no_members_before_its_first_commit() -> None:
    cluster = Cluster(4)
    cluster.elect(1)
    cluster.isolate(1)
    cluster[1].propose_config(ConfigChange((ChangeStep(ChangeKind.REMOVE, 4),)), 0)
    cluster.settle()
    cluster.elect_among(2, 3, 4)
    new = cluster[2]
    new.propose_config(ConfigChange((ChangeStep(ChangeKind.REMOVE, 1),)), 0)
    cluster.settle()
    assert new.conf_state.voters == (2, 3, 4)
    cluster.heal()
    cluster.tick(2)
    assert cluster[1].last_index <= new.last_index
    assert all(entry.term >= new.term for entry in new.log.entries(3, 99))


def test_member_with_an_outdated_configuration_does_not_campaign() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    for node in (4, 5):
        cluster.add(node)
        leader.propose_config(ConfigChange((ChangeStep(ChangeKind.ADD_VOTER, node),)), 0)
        cluster.settle()
        cluster.tick(3)
    slow = cluster.members[3]
    slow.restart()  # its state machine is empty again: nothing is applied yet
    slow.raft.forget_leader()
    slow.raft.campaign()
    assert slow.raft.role is Role.FOLLOWER
    cluster.tick(2)
    assert slow.raft.conf_state.voters == (1, 2, 3, 4, 5)


# Reads


def test_isolated_leader_serves_no_stale_read() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(1)
    cluster.elect_among(2, 3)
    propose(cluster, 2, b"newer")
    cluster[1].read(5)
    cluster.tick(2)
    cluster.heal()
    cluster.tick(3 * TIMEOUT)
    assert of_kind(cluster.members[1].log, ReadReady) == []


def test_late_answer_to_an_old_round_confirms_no_new_read() -> None:
    """This holds even if the same member leads again in a later term, because rounds are numbered
    per term."""
    cluster = Cluster(3, pre_vote=False)
    cluster.elect(1)
    session = cluster[1].progress[2].session
    cluster[1].read(5)
    cluster.settle()
    old_term = cluster[1].term
    cluster.elect_among(2, 3)
    cluster.tick(2)
    cluster.elect_among(1, 2, 3)
    cluster.isolate(1)
    cluster[1].read(6)
    cluster.settle()
    for peer in (2, 3):
        cluster[1].step(HeartbeatResponse(peer, 1, old_term, 1, session))
    cluster.settle()
    assert [ready.context for ready in of_kind(cluster.members[1].log, ReadReady)] == [5]
