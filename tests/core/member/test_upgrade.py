"""The leader raises a level that it does not serve at once, and any other level once every member
supports the next."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.jobs.capacity import LEVEL_KEY
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob, SetRangeInHash
from quorker_core.member.effects import LevelNeeded
from quorker_core.member.log_time import batch_in, level_in
from quorker_core.member.membership_changes import rows_group
from quorker_core.member.upgrade import FINISH, RAISE_AFTER_MS, Upgrade, finish, hold
from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange
from quorker_core.raft.effects import Persist, Send
from quorker_core.raft.messages import LEVEL, AppendEntries, Entry, EntryKind

pytestmark = pytest.mark.slow

NEW, OLD = 4, 3
NEWER = 5


def start(cluster: Any, node: int, supports: int) -> None:
    """Restart this member with a version that supports this level."""
    member = cluster.members[node]
    member.upgrade = Upgrade(member.replica, supports)
    for other in cluster.members:
        if other != node:
            cluster.members[other].peer_connected(node, supports)
            member.peer_connected(other, cluster.members[other].upgrade.supports)
    cluster.settle()


def levels(cluster: Any) -> list[int]:
    return [replica.store.level for replica in cluster.replicas.values()]


def found(cluster: Any, *supports: int) -> None:
    """Connect the first members, whose versions support these levels, and elect member 1."""
    first = dict(enumerate(supports, 1))
    for node, level in first.items():
        cluster.members[node].upgrade = Upgrade(cluster.replicas[node], level)
        for other in first.keys() - {node}:
            cluster.members[node].peer_connected(other, first[other])
    cluster.elect(1)
    cluster.open_sessions()


def hand_over(cluster: Any, node: int) -> None:
    cluster.replicas[1].transfer(node)
    cluster.settle()
    assert cluster.replicas[node].is_leader


@pytest.fixture
def upgraded(cluster: Any) -> Any:
    """Return a cluster whose members all support the new level, and whose leader has changed."""
    cluster.replicas[1].transfer(2)
    cluster.settle()
    for node in (1, 2, 3):
        start(cluster, node, NEW)
    return cluster


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize("serves_from", [OLD, NEW])
def test_new_cluster_has_the_newest_level_before_its_first_command_although_a_member_is_missing(
    unstarted: Any, serves_from: int, is_full: bool
) -> None:
    serve_from(unstarted, serves_from, 1, 2, 3)
    unstarted.replicas[1].disk_space(low=is_full)
    unstarted.cut = {3}
    found(unstarted, NEWER, NEWER)
    first, *others = written_in_term(unstarted.replicas[1])
    assert (first, set(others)) == (NEWER, {"commands"})
    assert levels(unstarted) == [NEWER, NEWER, OLD]


def test_cluster_is_still_new_if_its_first_leader_wrote_no_command(unstarted: Any) -> None:
    unstarted.elect(1)
    for node in (1, 2, 3):
        unstarted.members[node].upgrade = Upgrade(unstarted.replicas[node], NEW)
    hand_over(unstarted, 2)
    for node in (1, 3):
        unstarted.members[2].peer_connected(node, NEW)
    unstarted.settle()
    assert levels(unstarted) == [NEW] * 3


@pytest.mark.parametrize("old", [OLD, NEW])
def test_new_cluster_that_had_an_older_member_waits_after_its_upgrade(unstarted: Any, old: int) -> None:
    found(unstarted, NEWER, NEWER, old)
    assert levels(unstarted) == [old] * 3
    for node in (3, 2, 1):  # Afterwards no process remembers the older member.
        start(unstarted, node, NEWER)
    assert unstarted.members[1].upgrade.waits_ms() == RAISE_AFTER_MS
    hand_over(unstarted, 3)
    unstarted.advance(RAISE_AFTER_MS - 2_000, step=500)
    assert levels(unstarted) == [old] * 3
    unstarted.advance(4_000)
    assert levels(unstarted) == [NEWER] * 3


def test_new_cluster_waits_for_a_level_that_its_founders_lacked(unstarted: Any) -> None:
    found(unstarted, NEW, NEW)
    for node in (1, 2, 3):
        start(unstarted, node, NEWER)
    assert unstarted.members[1].upgrade.waits_ms() == RAISE_AFTER_MS


def test_format_level_rises_some_minutes_after_the_last_member_supports_it(cluster: Any) -> None:
    cluster.replicas[1].transfer(2)
    cluster.settle()
    start(cluster, 1, NEW)
    start(cluster, 2, NEW)
    cluster.advance(2 * RAISE_AFTER_MS, step=500)
    assert levels(cluster) == [OLD] * 3
    assert cluster.members[2].upgrade.obstacle() == "waits for node 3"
    start(cluster, 3, NEW)
    cluster.advance(RAISE_AFTER_MS - 2_000, step=500)
    assert levels(cluster) == [OLD] * 3
    assert 0 < cluster.members[2].upgrade.waits_ms() <= 2_000
    cluster.advance(4_000)
    assert levels(cluster) == [NEW] * 3
    assert not cluster.members[2].upgrade.is_pending


def test_member_that_disconnects_restarts_the_wait_for_the_new_level(upgraded: Any) -> None:
    upgraded.advance(RAISE_AFTER_MS - 5_000, step=500)
    upgraded.members[2].peer_unreachable(3)
    upgraded.advance(10_000)
    assert upgraded.members[2].upgrade.obstacle() == "waits for node 3"
    upgraded.members[2].peer_connected(3, NEW)
    upgraded.advance(RAISE_AFTER_MS - 5_000, step=500)
    assert levels(upgraded) == [OLD] * 3
    upgraded.advance(10_000)
    assert levels(upgraded) == [NEW] * 3


def test_operators_can_delay_or_finish_raising_the_level(upgraded: Any) -> None:
    upgraded.submit(1, hold("we look at graphs first"))
    upgraded.submit(1, finish(NEW))
    upgraded.advance(2 * RAISE_AFTER_MS, step=500)
    assert levels(upgraded) == [OLD] * 3
    assert upgraded.members[2].upgrade.obstacle() == "held: we look at graphs first"
    upgraded.submit(1, hold(""))
    upgraded.advance(2_000)
    assert levels(upgraded) == [NEW] * 3


def test_raising_the_level_waits_for_a_membership_change(upgraded: Any) -> None:
    replica = upgraded.replicas[2]
    replica.raft.acting_as.pending_config_index = replica.raft.last_index + 100
    upgraded.submit(1, finish(NEW))
    upgraded.advance(5_000)
    assert levels(upgraded) == [OLD] * 3


def test_old_versions_are_locked_out_before_the_new_format_level_is_written_or_sent(
    upgraded: Any, monkeypatch: Any
) -> None:
    seen: dict[int, list[Any]] = {node: [] for node in upgraded.members}
    perform = upgraded._perform

    def watch(node: int, effect: Any) -> None:
        seen[node].append(effect)
        perform(node, effect)

    monkeypatch.setattr(upgraded, "_perform", watch)
    upgraded.submit(1, finish(NEW))
    upgraded.advance(2_000)
    assert levels(upgraded) == [NEW] * 3
    for effects in seen.values():
        assert effects.count(LevelNeeded(NEW)) == 1
        needed = effects.index(LevelNeeded(NEW))
        carrying = [at for at, effect in enumerate(effects) if carries_level(effect)]
        assert all(at > needed for at in carrying)


def carries_level(effect: object) -> bool:
    entries: tuple[Entry, ...] = ()
    if isinstance(effect, Persist):
        entries = effect.entries
    elif isinstance(effect, Send) and isinstance(effect.message, AppendEntries):
        entries = effect.message.entries
    return any(entry.kind is LEVEL for entry in entries)


def test_only_the_leader_can_raise_the_level(cluster: Any) -> None:
    """A forwarded entry would bypass the checks of the leader."""
    cluster.replicas[2].raft.propose([bytes([NEW])], 99, EntryKind.LEVEL)
    cluster.advance(1_000)
    assert levels(cluster) == [OLD] * 3


@pytest.mark.parametrize("level", [str(OLD), "9" * 5_000])
def test_request_to_finish_an_older_or_impossible_level_does_not_end_the_wait(
    upgraded: Any, level: str
) -> None:
    upgraded.submit(2, SetRangeInHash(LEVEL_KEY, ((FINISH, level),)))
    assert upgraded.members[2].upgrade.waits_ms() == RAISE_AFTER_MS


def test_raise_that_a_transfer_prevents_is_made_when_the_transfer_is_given_up(upgraded: Any) -> None:
    upgraded.submit(2, finish(NEW))
    upgraded.cut = {3}
    upgraded.replicas[2].transfer(3)
    upgraded.members[2].upgrade.check()
    assert levels(upgraded) == [OLD] * 3
    upgraded.advance(2_500)
    assert levels(upgraded) == [NEW, NEW, OLD]


def test_entry_of_a_level_without_data_names_no_level() -> None:
    assert level_in(Entry(1, 2, b"", LEVEL)) == 0


# ---------------------------------------------------------------------- levels that are not served


def serve_from(cluster: Any, level: int, *nodes: int) -> None:
    for node in nodes:
        cluster.replicas[node].config = replace(cluster.replicas[node].config, serves_from=level)


def written_in_term(replica: Any) -> list[int | str]:
    """Return the raises and the batches of the replica's term, in the order of its log."""
    raft = replica.raft
    entries = [
        each for each in raft.log.entries(raft.first_index, raft.last_index + 1) if each.term == raft.term
    ]
    return [level_in(each) or "commands" for each in entries if level_in(each) or batch_in(each)]


@pytest.mark.parametrize("is_full", [False, True])
def test_new_leader_raises_an_old_level_first_despite_a_hold_and_a_missing_member(
    cluster: Any, is_full: bool
) -> None:
    cluster.submit(1, hold("not yet"))
    serve_from(cluster, 8, 2)
    for replica in cluster.replicas.values():
        replica.disk_space(low=is_full)
    cluster.cut = {3}
    hand_over(cluster, 2)
    cluster.replicas[2].disk_space(low=False)
    assert cluster.submit(2, EnqueueJobs((NewJob("t"),))).value
    first, *others = written_in_term(cluster.replicas[2])
    assert (first, set(others)) == (8, {"commands"})
    assert levels(cluster) == [8, 8, OLD]


def test_commands_and_changes_of_members_wait_until_the_raise_is_applied(cluster: Any) -> None:
    leader = cluster.replicas[1]
    cluster.cut = {2, 3}
    serve_from(cluster, 8, 1)
    result = cluster.submit(1, EnqueueJobs((NewJob("t"),)))
    removal = ConfigChange((ChangeStep(ChangeKind.REMOVE, 3),))
    assert leader.change_members(removal, rows_group({3: None})) == 0
    assert written_in_term(leader)[-1] == 8
    cluster.cut = set()
    cluster.advance(500)
    assert result.value
    assert written_in_term(leader).count(8) == 1


def test_leader_applies_an_inherited_raise_before_it_draws_the_founding(cluster: Any) -> None:
    serve_from(cluster, 8, 2)
    cluster.replicas[1].raise_level(6)
    hand_over(cluster, 2)
    store = cluster.replicas[2].store
    assert (store.level, store.token_offset) == (8, 0)
    assert store.identity


def test_leader_whose_raise_was_overwritten_raises_again_in_its_next_term(cluster: Any) -> None:
    cluster.cut = {1}
    serve_from(cluster, 8, 1)
    cluster.advance(5_000)
    cluster.cut = set()
    cluster.advance(1_000)
    assert levels(cluster) == [OLD] * 3
    (leader,) = [each for each in cluster.replicas.values() if each.is_leader]
    leader.transfer(1)
    cluster.advance(500)
    assert levels(cluster) == [8] * 3


def test_raise_of_an_old_level_follows_a_failed_transfer(cluster: Any) -> None:
    cluster.cut = {3}
    cluster.replicas[1].transfer(3)
    serve_from(cluster, 8, 1)
    cluster.settle()
    assert levels(cluster) == [OLD] * 3
    cluster.advance(1_500)
    assert levels(cluster) == [8, 8, OLD]


def test_cluster_at_an_old_level_waits_for_the_level_above_the_oldest_served_one(cluster: Any) -> None:
    serve_from(cluster, NEW, 1, 2, 3)
    for node in (1, 2, 3):
        start(cluster, node, NEWER)
    hand_over(cluster, 2)
    cluster.advance(RAISE_AFTER_MS - 2_000, step=500)
    assert levels(cluster) == [NEW] * 3
    cluster.advance(4_000)
    assert levels(cluster) == [NEWER] * 3
