"""Snapshots of a replica: when they are taken, log trimming, and restoring a lagging member."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.jobs.commands.catalogue import EnqueueJobs, IncrementCounter, NewJob
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import SaveSnapshot
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.messages import ConfState, HardState, SnapshotMeta

pytestmark = pytest.mark.slow

VOTERS = ConfState((1, 2, 3))


@pytest.fixture
def small(cluster: Any) -> Any:
    """Return a cluster that takes a snapshot every 10 entries, and keeps 3 entries in the log."""
    for node, replica in cluster.replicas.items():
        replica.config = ReplicaConfig(replica.config.raft, snapshot_after_entries=10, keep_entries=3)
        assert replica.config.raft.node_id == node
    return cluster


def enqueue_many(cluster: Any, count: int) -> None:
    for number in range(count):
        cluster.submit(1 + number % 3, EnqueueJobs((NewJob("t", b"x", queue="q"),)))


def test_snapshot_trims_the_log(small: Any) -> None:
    enqueue_many(small, 40)
    for replica in small.replicas.values():
        assert replica.raft.first_index > 25
        assert replica.raft.last_index - replica.raft.first_index < 20
    assert {meta.conf_state for meta in small.snapshots} == {VOTERS}


def test_log_kept_after_a_snapshot_is_limited_by_bytes_if_the_entries_are_large(lone: Any) -> None:
    for _ in range(40):
        lone.submit(1, EnqueueJobs((NewJob("t", bytes(250_000)),)))
    replica = lone.replicas[1]
    replica.config = replace(replica.config, keep_bytes=1 << 20)
    replica.request_snapshot()
    lone.settle()
    kept = replica.raft.last_index + 1 - replica.raft.first_index
    assert kept == replica.config.keep_bytes // 250_000


def test_only_one_snapshot_is_taken_at_a_time(small: Any) -> None:
    small.save_snapshots = False
    enqueue_many(small, 40)
    assert all(replica.saving is not None for replica in small.replicas.values())
    assert all(replica.raft.first_index == 2 for replica in small.replicas.values())


def test_member_behind_the_trimmed_log_is_restored_from_a_snapshot(small: Any) -> None:
    small.cut = {3}
    for number in range(60):
        small.submit(1 + number % 2, EnqueueJobs((NewJob("t", b"x", queue="q"),)))
    assert small.replicas[1].raft.first_index > small.replicas[3].raft.last_index
    small.cut = set()
    small.advance(3_000)
    small.submit(1, IncrementCounter("c", 1))
    assert small.replicas[3].store.applied_index == small.replicas[1].store.applied_index
    assert small.replicas[3].store.digest() == small.replicas[1].store.digest()


@pytest.fixture
def large(small):
    """Return a cluster whose snapshots are far apart, and which keeps about 25 entries (4,000
    bytes) in memory."""
    for replica in small.replicas.values():
        replica.config = replace(replica.config, keep_bytes=4_000)
        replica.space_snapshots(10**9)
    return small


def entries_in_memory(replica):
    return replica.raft.last_index + 1 - replica.raft.first_index


def without_third(cluster, jobs):
    """Keep the third member down during this many jobs."""
    cluster.cut = {3}
    for _ in range(jobs):
        cluster.submit(1, EnqueueJobs((NewJob("t", bytes(50), queue="q"),)))
    cluster.cut = set()


def test_snapshots_keep_the_minimum_interval_that_the_driver_sets(small):
    for replica in small.replicas.values():
        replica.space_snapshots(5_000)
    enqueue_many(small, 100)
    indexes = sorted(meta.index for meta in small.snapshots)
    assert len(indexes) == 2
    assert indexes[1] - indexes[0] > 40


def test_member_with_a_nearly_full_disk_takes_a_snapshot_early(large):
    enqueue_many(large, 20)
    large.replicas[2].disk_space(low=True)
    large.settle()
    assert large.replicas[2].raft.snapshot.index > 20


def test_log_in_memory_is_trimmed_between_snapshots(large):
    enqueue_many(large, 300)
    assert not large.snapshots
    assert all(25 <= entries_in_memory(replica) <= 50 for replica in large.replicas.values())


def test_leader_keeps_the_log_for_a_member_that_is_down_briefly(large):
    without_third(large, 300)
    large.advance(3_000)
    assert not large.snapshots
    assert large.replicas[3].store.digest() == large.replicas[1].store.digest()


@pytest.mark.parametrize("fails_first", [False, True])
def test_member_that_was_down_for_long_gets_a_new_snapshot(large, fails_first):
    """The log in memory does not continue the last snapshot."""
    leader = large.replicas[1]
    without_third(large, 600)
    assert entries_in_memory(leader) <= 50
    large.save_snapshots = not fails_first
    if fails_first:
        large.advance(500)
        assert leader.saving is not None
        leader.snapshot_failed()
        large.save_snapshots = True
    large.advance(3_000)
    assert len(large.snapshots) == 1
    assert large.replicas[3].store.digest() == leader.store.digest()


def fresh_replica() -> Replica:
    config = ReplicaConfig(RaftConfig(3, election_timeout=1000, heartbeat_interval=100))
    return Replica.start(
        config, DurableState(HardState(1, 0, 1), SnapshotMeta(1, 1, VOTERS)), JobStore(), 0, 0
    )


def test_outdated_snapshot_load_is_ignored() -> None:
    replica = fresh_replica()
    older, newer = SnapshotMeta(10, 1, VOTERS), SnapshotMeta(20, 1, VOTERS)
    replica.loading = newer
    kept = replica.store
    replica.snapshot_loaded(older, JobStore())
    assert replica.store is kept
    assert replica.loading == newer


def test_snapshot_has_the_applied_index(small: Any) -> None:
    small.save_snapshots = False
    enqueue_many(small, 2)
    replica = small.replicas[2]
    replica.request_snapshot()
    (effect,) = [each for each in replica.drain() if isinstance(each, SaveSnapshot)]
    assert effect.meta.index == replica.raft.applied_index
    assert JobStore.restore(list(effect.view.chunks())).digest() == replica.store.digest()


def test_restarted_replica_continues_from_snapshot_and_log(small: Any) -> None:
    enqueue_many(small, 33)
    old = small.replicas[3]
    meta = max(small.snapshots, key=lambda each: each.index)
    entries = old.raft.log.entries(meta.index + 1, old.raft.last_index + 1)
    store = JobStore.restore(small.snapshots[meta])
    small.add(3, DurableState(old.raft.hard_state, meta, tuple(entries)), old.config, store)
    small.sessions[3].open(small.now_ms)
    small.advance(500)
    assert small.replicas[3].store.digest() == small.replicas[1].store.digest()


def test_no_snapshot_is_taken_while_a_snapshot_from_the_leader_is_being_written(
    small: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader's snapshot replaced the log and is still being written. A snapshot of the applied
    state would be older than the log, and saving it ended the member."""
    enqueue_many(small, 8)
    small.cut = {3}
    for number in range(60):
        small.submit(1 + number % 2, EnqueueJobs((NewJob("t", b"x", queue="q"),)))
    replica, written = small.replicas[3], Replica.persisted
    held: list[int] = []

    def persisted(self: Replica, seq: int) -> None:
        if self is replica:
            held.append(seq)
        else:
            written(self, seq)

    monkeypatch.setattr(Replica, "persisted", persisted)
    small.cut = set()
    small.advance(1_000)
    assert max(small.snapshots, key=lambda each: each.index).index > replica.raft.applied_index
    assert replica.raft.applied_index < replica.raft.log.first_index - 1
    replica.request_snapshot()
    assert replica.saving is None
    monkeypatch.undo()
    for seq in held:
        replica.persisted(seq)
    small.advance(3_000)
    assert replica.store.digest() == small.replicas[1].store.digest()


def test_small_log_that_is_slow_to_replay_gets_a_snapshot(cluster, monkeypatch):
    monkeypatch.setattr("quorker_core.member.snapshot_plan.CHANGES_MAX", 1000)
    cluster.replicas[1].snapshots.log_bytes_min = 1 << 30
    indexes = []
    for _ in range(5):
        cluster.submit(1, EnqueueJobs((NewJob("t"),) * 300))  # 600 changes
        indexes.append(cluster.replicas[1].snapshots.index)
    assert indexes[0] < indexes[1] == indexes[2] < indexes[3] == indexes[4]


def test_changes_in_a_received_snapshot_do_not_count_toward_the_next_snapshot(small, monkeypatch):
    monkeypatch.setattr("quorker_core.member.snapshot_plan.CHANGES_MAX", 1000)
    small.cut = {3}
    small.submit(1, EnqueueJobs((NewJob("t"),) * 600))
    without_third(small, 60)
    third = small.replicas[3]
    third.config = replace(third.config, snapshot_after_entries=10_000)
    small.save_snapshots = False
    small.advance(3_000)
    small.submit(1, IncrementCounter("c", 1))
    assert third.store.digest() == small.replicas[1].store.digest()
    assert third.saving is None


def test_requested_snapshot_does_not_begin_while_one_is_saved_or_loaded(lone):
    replica, lone.save_snapshots = lone.replicas[1], False
    replica.request_snapshot()
    first = replica.saving
    lone.submit(1, IncrementCounter("c", 1))
    replica.request_snapshot()
    assert replica.saving == first is not None
    replica.saving, replica.loading = None, first
    replica.request_snapshot()
    assert replica.saving is None


def test_jobs_that_moved_to_the_history_cause_a_snapshot_unless_more_are_in_memory(lone, monkeypatch):
    monkeypatch.setattr("quorker_core.member.snapshot_plan.MOVED_JOBS_MAX", 2)
    replica = lone.replicas[1]
    lone.submit(1, EnqueueJobs((NewJob("t"),) * 3))
    replica.store.history.last = 2
    assert not replica.snapshots.is_due()
    replica.store.history.last = 3
    assert replica.snapshots.is_due()


def test_log_is_kept_for_a_silent_follower_to_which_a_snapshot_is_being_sent(cluster):
    leader, cluster.cut = cluster.replicas[1], {3}
    leader.config, sent = replace(leader.config, keep_entries=0), leader.raft.applied_index
    leader.snapshots.on_saved(sent)
    leader.raft.progress[3].on_snapshot_sent(sent)
    enqueue_many(cluster, 3)
    leader.raft.progress[3].recent_active = False
    assert leader.snapshots.on_saved(leader.raft.applied_index) == sent + 1
