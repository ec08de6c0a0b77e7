"""Membership changes: guards, when they take effect, joint configurations and their end."""

import pytest

from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange, Transition, encode_change
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Accepted, ConfigChanged, Dropped, DropReason, Effect, Role
from quorker_core.raft.log import RaftLog
from quorker_core.raft.membership import proven_commit
from quorker_core.raft.messages import (
    AppendEntries,
    ConfState,
    Entry,
    EntryKind,
    ForwardProposal,
    HardState,
    Heartbeat,
    VoteResponse,
)
from tests.support.raft_members import (
    BASE,
    TIMEOUT,
    VOTERS,
    Cluster,
    accept,
    accept_all,
    beat,
    flush,
    heard,
    leader,
    member,
    of_kind,
    settled_leader,
)


def change(kind: ChangeKind, *nodes: int, transition: Transition = Transition.AUTO) -> ConfigChange:
    return ConfigChange(tuple(ChangeStep(kind, node) for node in nodes), transition)


def add(*nodes: int) -> ConfigChange:
    return change(ChangeKind.ADD_VOTER, *nodes)


def remove(*nodes: int) -> ConfigChange:
    return change(ChangeKind.REMOVE, *nodes)


def config_entry(term: int, index: int, wanted: ConfigChange) -> Entry:
    return Entry(term, index, encode_change(wanted), EntryKind.CONFIG_V2)


def commit_all(raft: Raft) -> list[Effect]:
    """Let the peers of the current configuration acknowledge all entries."""
    effects = flush(raft)
    for peer in raft.peers:
        accept(raft, peer, raft.last_index)
    return effects + flush(raft)


# When a change takes effect


def test_change_takes_effect_when_it_is_applied() -> None:
    raft = settled_leader()
    raft.propose_config(add(4), 1)
    flush(raft)
    before = raft.conf_state
    effects = commit_all(raft)
    assert (before.voters, raft.conf_state.voters) == (VOTERS, (1, 2, 3, 4))
    assert of_kind(effects, ConfigChanged) == [ConfigChanged(ConfState((1, 2, 3, 4)), raft.applied_index)]


def test_leader_sends_to_a_new_member_at_once() -> None:
    raft = settled_leader()
    raft.propose_config(add(4), 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    assert 4 in {message.to for message in heard(raft, AppendEntries)}


def test_removed_member_is_sent_nothing_more() -> None:
    raft = settled_leader()
    raft.propose_config(remove(3), 1)
    commit_all(raft)
    raft.tick(1)
    assert {message.to for message in heard(raft, Heartbeat)} == {2}


def test_removal_of_a_member_can_commit_waiting_entries() -> None:
    raft = settled_leader(conf_state=ConfState((1, 2, 3, 4)))
    raft.propose_config(remove(4), 1)
    raft.propose([b"x"], 2)
    flush(raft)
    accept(raft, 2, raft.last_index)
    accept(raft, 3, raft.last_index - 1)
    assert raft.commit_index == raft.last_index - 1
    flush(raft)
    assert raft.commit_index == raft.last_index  # 1 and 2 are a majority of 1, 2, 3


def test_follower_applies_a_committed_membership_change() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, (config_entry(2, 2, add(4)),), 2))
    flush(raft)
    assert raft.conf_state.voters == (1, 2, 3, 4)


def test_change_takes_effect_once() -> None:
    raft = settled_leader()
    raft.propose_config(add(4), 1)
    commit_all(raft)
    raft.applied(raft.applied_index)
    assert of_kind(flush(raft), ConfigChanged) == []


def test_impossible_or_unreadable_membership_changes_are_skipped_when_applied() -> None:
    raft = member(term=2)
    entries = (
        config_entry(2, 2, ConfigChange()),  # leaves a joint configuration, although there is none
        Entry(2, 3, b"\xff not a change", EntryKind.CONFIG_V2),
        config_entry(2, 4, remove(1, 2, 3)),
        config_entry(2, 5, add(4)),
    )
    raft.step(AppendEntries(2, 1, 2, 1, 1, entries, 5))
    flush(raft)
    assert (raft.applied_index, raft.conf_state.voters) == (5, (1, 2, 3, 4))


def test_restart_restores_only_the_membership_changes_that_were_applied() -> None:
    entries = (config_entry(1, 2, add(4)), config_entry(1, 3, add(5)))
    durable = DurableState(HardState(1, 0, 2), BASE, entries, applied_index=2)
    raft = Raft(RaftConfig(1, TIMEOUT), durable)
    assert raft.conf_state.voters == (1, 2, 3, 4)
    assert raft.drain() == ()


# Guards


def refused(raft: Raft, wanted: ConfigChange) -> list[Dropped]:
    """Return the answer to a refused proposal, which an empty entry replaces in the log."""
    raft.propose_config(wanted, 9)
    effects = flush(raft)
    entry = raft.log.entry(raft.last_index)
    assert entry is not None
    assert (entry.kind, entry.data) == (EntryKind.NORMAL, b"")
    assert of_kind(effects, Accepted) == []
    return of_kind(effects, Dropped)


def test_second_change_is_refused_while_one_is_pending() -> None:
    raft = settled_leader()
    raft.propose_config(add(4), 1)
    flush(raft)
    assert refused(raft, add(5)) == [Dropped(9, DropReason.CONFIG_PENDING, 1)]
    accept_all(raft)
    raft.propose_config(add(5), 2)
    assert [accepted.context for accepted in of_kind(flush(raft), Accepted)] == [2]


def test_new_leader_refuses_changes_until_its_log_is_applied() -> None:
    """A known bug: the leader waits until everything that it found in its log is applied."""
    raft = leader([2, 2])
    assert refused(raft, add(4)) == [Dropped(9, DropReason.CONFIG_PENDING, 1)]
    accept_all(raft)
    raft.propose_config(add(4), 1)
    assert [accepted.context for accepted in of_kind(flush(raft), Accepted)] == [1]


def test_joint_configuration_is_left_before_the_next_change() -> None:
    raft = settled_leader(conf_state=ConfState((1, 2), voters_outgoing=(1, 2, 3)))
    assert len(refused(raft, add(4))) == 1
    raft.propose_config(ConfigChange(), 1)
    commit_all(raft)
    assert raft.conf_state == ConfState((1, 2))


def test_leaving_joint_consensus_is_refused_if_the_configuration_is_not_joint() -> None:
    assert len(refused(settled_leader(), ConfigChange())) == 1


def test_validation_of_membership_changes_can_be_switched_off() -> None:
    raft = settled_leader(disable_config_validation=True)
    raft.propose_config(add(4), 1)
    raft.propose_config(ConfigChange(), 2)
    assert [accepted.context for accepted in of_kind(flush(raft), Accepted)] == [1, 2]


def test_dropped_membership_change_does_not_block_the_next_change() -> None:
    raft = settled_leader(max_uncommitted_bytes=10)
    raft.propose([b"x" * 10], 1)
    raft.propose_config(add(4), 2)
    assert [dropped.reason for dropped in of_kind(flush(raft), Dropped)] == [DropReason.TOO_MUCH_UNCOMMITTED]
    accept_all(raft)
    raft.propose_config(add(4), 3)
    assert [accepted.context for accepted in of_kind(flush(raft), Accepted)] == [3]


def test_forwarded_changes_are_checked_like_local_ones() -> None:
    raft = settled_leader()
    entries = [Entry(0, 0, encode_change(add(node)), EntryKind.CONFIG_V2) for node in (4, 5)]
    garbage = Entry(0, 0, b"\xff", EntryKind.CONFIG_V2)
    raft.step(ForwardProposal(2, 1, 0, (*entries, garbage)))
    kinds = [entry.kind for entry in raft.log.entries(raft.last_index - 2, 99)]
    assert kinds == [EntryKind.CONFIG_V2, EntryKind.NORMAL, EntryKind.NORMAL]


def test_member_with_an_unapplied_committed_change_does_not_campaign() -> None:
    """A known bug: two members with configurations two changes apart could both win an
    election."""
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, (config_entry(2, 2, add(4)),), 2))
    raft.forget_leader()
    raft.campaign()
    assert raft.role is Role.FOLLOWER
    flush(raft)
    raft.campaign()
    assert raft.role is not Role.FOLLOWER


def test_uncommitted_change_does_not_prevent_a_campaign() -> None:
    raft = member(term=2)
    raft.step(AppendEntries(2, 1, 2, 1, 1, (config_entry(2, 2, add(4)),), 1))
    raft.forget_leader()
    raft.campaign()
    assert raft.role is Role.CANDIDATE


def test_second_membership_change_in_a_log_proves_that_the_first_is_committed() -> None:
    """This holds even if a restart lost the commit index, because the second change was proposed
    after the first was applied."""
    entries = [config_entry(1, 2, add(4)), Entry(1, 3), config_entry(1, 4, add(5)), Entry(1, 5)]
    assert proven_commit(RaftLog(1, 1, entries)) == 2
    assert proven_commit(RaftLog(1, 1, entries[:2])) == 0
    raft = Raft(RaftConfig(1, TIMEOUT), DurableState(HardState(1, 0, 1), BASE, tuple(entries)))
    raft.campaign()
    assert (raft.commit_index, raft.role) == (2, Role.FOLLOWER)
    flush(raft)
    raft.campaign()
    assert (raft.conf_state.voters, raft.role) == ((1, 2, 3, 4), Role.PRE_CANDIDATE)


def test_removed_leader_drops_proposals_whether_or_not_it_steps_down() -> None:
    """A known bug: a removed leader must not keep accepting proposals."""
    stays = settled_leader(step_down_on_removal=False)
    goes = settled_leader()
    for raft in (stays, goes):
        raft.propose_config(remove(1), 1)
        commit_all(raft)
        raft.propose([b"x"], 2)
    assert (stays.role, goes.role) == (Role.LEADER, Role.FOLLOWER)
    assert [dropped.reason for dropped in of_kind(flush(stays), Dropped)] == [DropReason.NOT_A_MEMBER]
    assert [dropped.reason for dropped in of_kind(flush(goes), Dropped)] == [DropReason.NO_LEADER]


def test_demoted_leader_steps_down() -> None:
    """A known bug: a leader must step down when it loses its vote."""
    raft = settled_leader()
    raft.propose_config(change(ChangeKind.ADD_LEARNER, 1), 1)
    commit_all(raft)
    assert (raft.role, raft.conf_state.learners) == (Role.FOLLOWER, (1,))


# Joint configurations


def test_change_of_several_members_uses_a_joint_configuration_that_ends_automatically() -> None:
    cluster = Cluster(5, voters=(1, 2, 3))
    raft = cluster.elect(1)
    raft.propose_config(ConfigChange((*add(4, 5).changes, *remove(2).changes)), 1)
    cluster.settle()
    assert [changed.conf_state for changed in of_kind(cluster.members[1].log, ConfigChanged)] == [
        ConfState((1, 3, 4, 5), voters_outgoing=(1, 2, 3), auto_leave=True),
        ConfState((1, 3, 4, 5)),
    ]


def test_new_leader_ends_the_joint_configuration_of_its_predecessor() -> None:
    """A known bug: the old leader crashes as soon as the change is committed."""
    cluster = Cluster(3)
    raft = cluster.elect(1)
    raft.propose_config(change(ChangeKind.REMOVE, 1, 3), 1)
    cluster.perform(1)
    cluster.sync(1)
    cluster.deliver()
    for node in (2, 3):
        cluster.perform(node)
        cluster.sync(node)
    cluster.deliver()
    cluster.perform(1)  # only member 1 knows that the change is committed
    cluster.queue.clear()
    cluster.isolate(1)
    cluster.tick(6 * TIMEOUT)
    assert cluster[2].conf_state == ConfState((2,))
    assert cluster[2].role is Role.LEADER


def test_joint_configuration_does_not_end_during_a_leadership_transfer() -> None:
    raft = settled_leader(conf_state=ConfState((1, 2, 3), voters_outgoing=(1, 2), auto_leave=True))
    assert raft.conf_state.auto_leave is False  # no transfer was pending, so it left at once
    raft = leader(conf_state=ConfState((1, 2, 3), voters_outgoing=(1, 2), auto_leave=True))
    raft.transfer(2)
    accept_all(raft)
    assert raft.conf_state.auto_leave is True
    raft.tick(TIMEOUT)
    beat(raft, term=1)
    raft.propose([b"x"], 1)
    accept_all(raft)
    accept_all(raft)
    assert raft.conf_state.auto_leave is False


@pytest.mark.parametrize("node", [2, 3])
def test_transfer_to_a_removed_member_is_cancelled(node: int) -> None:
    raft = settled_leader()
    raft.propose_config(remove(node), 1)
    flush(raft)
    raft.transfer(2)
    accept(raft, 5 - node, raft.last_index)
    flush(raft)
    raft.propose([b"x"], 2)
    assert len(of_kind(flush(raft), Accepted)) == (node == 2)


def test_remaining_voter_becomes_leader_although_it_missed_the_commit_of_the_leaders_demotion() -> None:
    """A known bug, even size: only the demoted leader, with its longer log, knows that this is
    committed."""
    cluster = Cluster(2)
    raft = cluster.elect(2)
    raft.propose_config(change(ChangeKind.ADD_LEARNER, 2), 1)
    cluster.perform(2)
    cluster.sync(2)
    cluster.deliver()
    cluster.perform(1)
    cluster.sync(1)
    raft.propose([b"only here"], 2)
    cluster.perform(2)
    cluster.sync(2)
    cluster.queue = type(cluster.queue)(message for message in cluster.queue if message.to == 2)
    cluster.deliver()  # member 2 commits its demotion and steps down; its message to 1 is lost
    cluster.perform(2)
    cluster.queue.clear()
    assert (cluster[2].conf_state.learners, cluster[1].conf_state.voters) == ((2,), (1, 2))
    cluster.tick(10 * TIMEOUT)
    assert (cluster.leaders(), cluster[1].conf_state.learners) == ([1], (2,))


def test_single_voter_grows_to_three() -> None:
    cluster = Cluster(1)
    raft = cluster.elect(1)
    for node in (2, 3):
        cluster.add(node)
        raft.propose_config(add(node), node)
        cluster.settle()
        cluster.tick(3)
    raft.propose([b"x"], 9)
    cluster.settle()
    assert [member.data() for member in cluster.members.values()] == [[b"x"]] * 3
    assert cluster[3].conf_state.voters == VOTERS


def test_votes_of_a_removed_member_do_not_count() -> None:
    raft = member(conf_state=ConfState((1, 2)))
    raft.campaign()
    flush(raft)
    raft.step(VoteResponse(3, 1, raft.term, granted=True))
    assert raft.role is Role.CANDIDATE


def test_append_that_was_due_for_a_removed_member_is_not_sent() -> None:
    raft = settled_leader()
    raft.propose_config(ConfigChange((ChangeStep(ChangeKind.REMOVE, 3),)), 1)
    flush(raft)
    accept(raft, 2, raft.last_index)
    raft.drain()
    raft.propose([b"x"], 2)
    raft.applied(raft.commit_index)
    assert {each.to for each in heard(raft, AppendEntries)} == {2}
