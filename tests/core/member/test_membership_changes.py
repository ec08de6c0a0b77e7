"""Membership changes: refusals, promotion, and addresses that change with the members."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.capacity import ADDRESSES_KEY, MEMBERS_KEY
from quorker_core.jobs.commands.batch import encode_entry
from quorker_core.jobs.commands.catalogue import IncrementCounter, NewJob, SetLimits, SetRangeInHash
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import stamp_of
from quorker_core.member.membership_changes import (
    CAUGHT_UP_ENTRIES,
    MEMBER_ID_MAX,
    Action,
    ClusterView,
    MemberChange,
    MemberEntry,
    MemberTable,
    check_successor,
    due_promotion,
    plan,
    table_in,
)
from quorker_core.member.upgrade import hold
from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange, Configuration, Transition
from quorker_core.raft.config import DurableState
from quorker_core.raft.messages import ConfState, NodeId, SnapshotMeta
from quorker_core.raft.quorum import JointVoters
from tests.core.member.conftest import config_of
from tests.support.lone_store import LoneStore

ADDRESSES = {node: f"10.0.0.{node}:7701" for node in (1, 2, 3)}
THREE = ClusterView(Configuration(JointVoters((1, 2, 3))), MemberTable(), ADDRESSES, (1, 2, 3), {2: 0, 3: 0})
ADD_FOUR = MemberChange(Action.ADD, 4, "10.0.0.4:7701")


def with_learner(view: ClusterView, *, votes: bool = True, lacks: int = 0) -> ClusterView:
    return replace(
        view,
        configuration=Configuration(view.configuration.voters, learners=(4,)),
        table=MemberTable({4: MemberEntry("10.0.0.4:7701", votes)}),
        connected=(*view.connected, 4),
        lacks={4: lacks},
    )


@pytest.mark.parametrize(
    ("view", "asked", "reason", "words"),
    [
        (
            THREE,
            replace(ADD_FOUR, node_id=2),
            "member_exists",
            "node 2 is already a member, at 10.0.0.2:7701",
        ),
        (
            replace(THREE, table=MemberTable(removed=frozenset({4}))),
            ADD_FOUR,
            "id_was_used",
            "such as 5",
        ),
        (THREE, replace(ADD_FOUR, address=ADDRESSES[3]), "address_taken", "node 3 already has"),
        (THREE, MemberChange(Action.UPDATE, 1, ADDRESSES[3]), "address_taken", "node 3 already has"),
        (
            THREE,
            MemberChange(Action.UPDATE, 9, "h:1"),
            "unknown_member",
            "node 9 is not among the members 1, 2, 3",
        ),
        (THREE, MemberChange(Action.REMOVE, 9), "unknown_member", "node 9 is not"),
        (THREE, MemberChange(Action.PROMOTE, 9), "unknown_member", "node 9 is not"),
        (THREE, MemberChange(Action.PROMOTE, 2), "votes_already", "node 2 already has a vote"),
        (replace(THREE, addresses={}), ADD_FOUR, "address_unknown", "member update 1=HOST:PORT"),
        (replace(THREE, connected=(1, 2)), MemberChange(Action.REMOVE, 2), "no_majority_left", "3 cannot be"),
        (
            replace(THREE, configuration=Configuration(JointVoters((1,)), learners=(2,))),
            MemberChange(Action.REMOVE, 1),
            "last_voter",
            "node 1 is the only voter",
        ),
    ],
)
def test_impossible_changes_are_refused_with_a_reason(
    view: ClusterView, asked: MemberChange, reason: str, words: str
) -> None:
    with pytest.raises(Rejected) as refused:
        plan(view, asked)
    assert refused.value.reason == reason
    assert words in refused.value.detail


def test_force_option_removes_a_member_even_if_the_majority_is_lost() -> None:
    two_reached = replace(THREE, connected=(1, 2))
    assert plan(two_reached, MemberChange(Action.REMOVE, 2, force=True)).change.changes[0].node_id == 2
    assert plan(two_reached, MemberChange(Action.REMOVE, 3)).change.changes[0].node_id == 3


@pytest.mark.parametrize(
    ("view", "is_due"),
    [
        (with_learner(THREE), True),
        (with_learner(THREE, lacks=CAUGHT_UP_ENTRIES), True),
        (with_learner(THREE, lacks=CAUGHT_UP_ENTRIES + 1), False),
        (with_learner(THREE, votes=False), False),
        (replace(with_learner(THREE), connected=(1, 2, 3)), False),
        (replace(with_learner(THREE), connected=(1, 4)), False),
        (THREE, False),
    ],
    ids=["caught up", "nearly", "behind", "stays one", "not reached", "no majority with it", "no learner"],
)
def test_learner_is_promoted_once_it_caught_up(view: ClusterView, is_due: bool) -> None:
    assert (due_promotion(view) is not None) is is_due


def view_of(cluster: Any, leader: NodeId) -> ClusterView:
    replica = cluster.replicas[leader]
    raft = replica.raft
    lacks = {node: raft.last_index - known.match_index for node, known in raft.progress.items()}
    nodes = tuple(cluster.replicas)
    table = table_in(replica.store)
    known = ADDRESSES | {node: place.address for node, place in table.places.items()}
    return ClusterView(raft.configuration, table, known, nodes, lacks)


def change(cluster: Any, asked: MemberChange) -> int:
    made = plan(view_of(cluster, 1), asked)
    return int(cluster.replicas[1].change_members(made.change, made.group))


def add_fresh(cluster: Any, node: NodeId) -> None:
    """Start an empty member; the leader can send it the first snapshot."""
    cluster.snapshots[SnapshotMeta(1, 1, ConfState((1, 2, 3)))] = list(JobStore().snapshot().chunks())
    cluster.add(node, DurableState(), config_of(node))


def test_new_member_and_its_address_are_added_by_the_same_log_entry(cluster: Any) -> None:
    add_fresh(cluster, 4)
    cluster.submit(2, IncrementCounter("c", 1))
    index = change(cluster, ADD_FOUR)
    cluster.settle()
    wanted = {
        node: MemberEntry(address, votes=True) for node, address in (ADDRESSES | {4: "10.0.0.4:7701"}).items()
    }
    for replica in cluster.replicas.values():
        assert replica.store_index >= index
        assert replica.raft.conf_state == ConfState((1, 2, 3), learners=(4,))
        assert table_in(replica.store) == MemberTable(wanted)
    promotion = due_promotion(view_of(cluster, 1))
    assert promotion is not None
    cluster.replicas[1].change_members(promotion.change, promotion.group)
    cluster.settle()
    assert {replica.raft.conf_state for replica in cluster.replicas.values()} == {ConfState((1, 2, 3, 4))}


def test_only_the_leader_changes_the_membership_and_only_one_change_at_a_time(cluster: Any) -> None:
    made = plan(view_of(cluster, 1), MemberChange(Action.REMOVE, 3))
    leader = cluster.replicas[1]
    assert cluster.replicas[2].change_members(made.change, made.group) == 0
    assert leader.change_members(made.change, made.group) == leader.raft.last_index
    assert leader.is_changing_members
    before = leader.raft.last_index
    assert leader.change_members(made.change, made.group) == 0
    assert leader.raft.last_index == before
    cluster.settle()
    assert not leader.is_changing_members
    cluster.cut.add(3)


def test_entry_of_a_membership_change_carries_the_log_time_of_the_leader(cluster: Any) -> None:
    """A next leader that has not applied the entry yet continues from its time."""
    cluster.advance(5_000)
    index = change(cluster, MemberChange(Action.UPDATE, 3, "10.0.0.9:7701"))
    leader = cluster.replicas[1]
    (entry,) = leader.raft.log.entries(index, index + 1)
    assert stamp_of(entry) == (leader.clock.lt(cluster.now_ms), cluster.wall_ms[1])
    assert leader.store.lt < leader.clock.lt(cluster.now_ms)


def test_invalid_address_rows_are_ignored(cluster: Any) -> None:
    rows = (
        ("1", "voter h:1"),
        ("x", "voter h:2"),
        ("2", "king h:3"),
        ("3", ""),
        ("4", None),
        ("5", "learner h:5"),
        ("6", "removed"),
        *((name, "voter elsewhere:1") for name in ("0", "01", "\N{ARABIC-INDIC DIGIT ONE}", str(2**32))),
        ("9" * 500, "removed"),
    )
    cluster.submit(1, SetRangeInHash(ADDRESSES_KEY, rows))
    places = {1: MemberEntry("h:1", votes=True), 5: MemberEntry("h:5", votes=False)}
    assert table_in(cluster.replicas[2].store) == MemberTable(places, frozenset({6}))


def overfull_store(level: int) -> LoneStore:
    lone = LoneStore(level=level)
    lone.enqueue(*[NewJob("task", bytes(50_000))] * 4)
    lone.do(SetLimits(replace(lone.store.limits, max_state_bytes=100_000).values()))
    assert lone.reply(SetRangeInHash("any", (("a", "b"),)))[1] == "store_full"
    return lone


def test_overfull_store_still_records_membership_changes_and_upgrade_data() -> None:
    lone = overfull_store(6)
    planned = plan(THREE, ADD_FOUR)
    lone.apply(encode_entry(lone.lt, lone.wt, [planned.group]))
    assert table_in(lone.store).places[4] == MemberEntry(ADD_FOUR.address, votes=True)
    for command in (hold("why"), SetRangeInHash(MEMBERS_KEY, (("4", "directory"),))):
        assert lone.reply(command, lone.open())[0] == 0


def test_overfull_store_lets_a_session_add_only_so_much_to_a_hash_of_the_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorker_core.jobs.storage_api.handlers.CLUSTER_HASH_BYTES_MAX", 1000)
    lone = overfull_store(6)
    session = lone.open()
    commands = [SetRangeInHash(MEMBERS_KEY, ((str(size), "x" * size),)) for size in (1, 1000, 2)]
    assert [lone.reply(command, session)[0] for command in commands] == [0, 0, 1]


def test_unreachable_member_cannot_take_over() -> None:
    with pytest.raises(Rejected, match="cannot reach node 3"):
        check_successor(replace(THREE, connected=(1, 2)), 3)


def test_learner_can_be_removed_without_force_while_no_majority_is_connected() -> None:
    made = plan(with_learner(replace(THREE, connected=(1,))), MemberChange(Action.REMOVE, 4))
    assert made.change.changes == (ChangeStep(ChangeKind.REMOVE, 4),)


def test_id_that_is_suggested_instead_of_a_used_one_is_valid() -> None:
    view = replace(THREE, table=MemberTable(removed=frozenset({4, MEMBER_ID_MAX})))
    with pytest.raises(Rejected, match="such as 5"):
        plan(view, ADD_FOUR)


def test_learner_is_not_promoted_during_a_transfer_or_another_change(cluster: Any) -> None:
    leader, view = cluster.members[1], with_learner(THREE)
    cluster.cut = {2}
    leader.replica.transfer(2)
    assert not leader.promote_if_due(view)
    leader.replica.transfer(1)
    assert leader.replica.change_members(ConfigChange(transition=Transition.EXPLICIT), b"")
    assert not leader.promote_if_due(view)
    cluster.advance(200)
    assert [each.is_changing_members for each in cluster.replicas.values()] == [True, False, True]
