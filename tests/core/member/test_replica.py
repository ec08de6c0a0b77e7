"""The replica: group commit, log time across leaders, forwarding, refusals, maintenance,
snapshots."""

from dataclasses import replace
from typing import Any

import msgpack  # type: ignore[import-untyped]  # no stubs are published
import pytest

from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    DeleteJob,
    EnqueueJobs,
    IncrementCounter,
    KeepAlive,
    NewJob,
    PauseRecurring,
    RemoveRecurring,
    SetRecurring,
    Subscribe,
    encode,
)
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.member.effects import EntryApplied, Forward, Refused
from quorker_core.member.log_time import LogClock
from quorker_core.member.replica import Replica
from quorker_core.raft.effects import DropReason, Persist, ReadReady, Role, Send

pytestmark = pytest.mark.slow

codec: Any = msgpack


def counter(key: str = "c") -> IncrementCounter:
    return IncrementCounter(key, 1)


def value_of(cluster: Any, node: int, key: str = "c") -> Any:
    return cluster.replicas[node].store.query("counter", {"key": key})


def stamps(cluster: Any, node: int) -> list[tuple[int, int]]:
    raft = cluster.replicas[node].raft
    entries = raft.log.entries(raft.first_index, raft.last_index + 1)
    return [tuple(codec.unpackb(entry.data)[:2]) for entry in entries if entry.data]


@pytest.mark.parametrize("node", [1, 2, 3])
def test_command_sent_to_any_member_is_applied_on_all(cluster: Any, node: int) -> None:
    result = cluster.submit(node, counter())
    assert result.known
    assert result.error is None
    assert [value_of(cluster, each) for each in (1, 2, 3)] == [1, 1, 1]


def test_waiting_commands_share_one_entry(cluster: Any) -> None:
    session = cluster.sessions[2]
    before = cluster.replicas[1].raft.last_index
    for _ in range(100):
        session.submit(counter(), cluster.now_ms, 10**9, None)
    cluster.settle()
    assert value_of(cluster, 1) == 100
    assert cluster.replicas[1].raft.last_index == before + 1


def test_commands_that_arrive_while_entries_are_in_flight_go_into_the_next_entry(cluster: Any) -> None:
    leader = cluster.replicas[1]
    before = leader.raft.last_index
    for _ in range(5):
        for node in (1, 2, 3):
            cluster.sessions[node].submit(counter(), cluster.now_ms, 10**9, None)
            leader.submit(cluster.sessions[node].take_group(), node)
        leader.drain()  # proposes what fits into the rounds in flight; nothing is acknowledged yet
    rounds = leader.config.rounds_in_flight_max
    assert leader.raft.last_index == before + rounds


def test_messages_and_writes_are_issued_before_committed_entries_are_applied(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Messages and writes of a drain never wait for entries that are applied in it."""
    postponed = 0
    plain = Replica.drain

    def watched(replica: Replica) -> list[Any]:
        nonlocal postponed
        effects = plain(replica)
        kinds = [type(effect) for effect in effects]
        urgent = [at for at, kind in enumerate(kinds) if kind in (Send, Persist)]
        applied = [at for at, kind in enumerate(kinds) if kind is EntryApplied]
        assert not urgent or not applied or applied[-1] < urgent[0]
        postponed += bool(urgent and replica.waits_to_apply)
        return effects

    monkeypatch.setattr(Replica, "drain", watched)
    for _ in range(20):
        for node in (1, 2, 3):
            cluster.sessions[node].submit(counter(), cluster.now_ms, 10**9, None)
            cluster.replicas[1].submit(cluster.sessions[node].take_group(), node)
            for each in (2, 1, 3):
                cluster._step(each)
    cluster.settle()
    assert [value_of(cluster, each) for each in (1, 2, 3)] == [60, 60, 60]
    assert postponed > 5


def test_log_time_never_decreases_and_ignores_wall_clock_jumps(cluster: Any) -> None:
    for node, jump in ((1, 3_600_000), (1, -7_200_000), (2, -3_600_000)):
        cluster.wall_ms[node] += jump
        cluster.advance(300)
        cluster.submit(node, counter())
    cluster.elect(2)
    cluster.submit(1, counter())
    cluster.advance(500)
    cluster.submit(3, counter())
    found = stamps(cluster, 2)
    assert found == sorted(found)
    lts = [lt for lt, _ in found]
    assert lts[-1] - lts[0] <= cluster.now_ms


def test_log_time_stands_still_without_a_leader(cluster: Any) -> None:
    cluster.submit(1, counter())
    before = cluster.replicas[1].store.lt
    cluster.cut = {1, 2, 3}
    cluster.advance(60_000, step=500)
    cluster.cut = set()
    cluster.advance(5_000)
    cluster.submit(2, counter())
    assert cluster.replicas[2].store.lt - before <= 6_000


def test_new_leader_continues_from_the_latest_time_in_its_log() -> None:
    clock = LogClock()
    clock.take_over(5_000, 70, now_ms=100)
    assert clock.stamp(100, 60, LEVELS[3]) == (5_000, 70)
    assert clock.stamp(350, 90, LEVELS[3]) == (5_250, 90)
    assert clock.stamp(340, 10, LEVELS[3]) == (
        5_240,
        90,
    )  # the driver's clock is monotonic; wall time is clamped
    assert clock.stamp(340, 10, LEVELS[4]) == (5_240, 10)


def test_repeated_command_is_applied_only_once(cluster: Any) -> None:
    """The paper's section 8: a serial number that was executed is answered again without being
    executed again."""
    session = cluster.sessions[2]
    session.submit(counter(), cluster.now_ms, 10**9, None)
    group = session.take_group()
    for _ in range(3):
        cluster.replicas[1].submit(group, 2)
    cluster.settle()
    assert value_of(cluster, 3) == 1


def test_8_refused_client_retries_until_there_is_a_leader(cluster: Any) -> None:
    cluster.cut = {1}
    cluster.advance(4 * 1000)
    assert cluster.replicas[1].raft.role is not Role.LEADER
    result = cluster.submit(1, counter())
    assert not result.known
    assert cluster.refused
    assert cluster.refused[-1].reason is DropReason.NO_LEADER
    cluster.cut = set()
    cluster.advance(5_000)
    assert result.known
    assert result.error is None
    assert value_of(cluster, 1) == 1


def test_command_that_was_never_sent_raises_not_applied_at_its_deadline(cluster: Any) -> None:
    cluster.sessions[1].open(cluster.now_ms, nonce=77)  # while the session is opening, it sends nothing else
    cluster.cut = {1}
    cluster.advance(3_000)
    result = cluster.submit(1, counter(), patience_ms=100)
    cluster.advance(200)
    assert isinstance(result.error, NotApplied)


def test_command_sent_without_a_reply_raises_unknown_at_its_deadline(cluster: Any) -> None:
    cluster.cut = {3}
    result = cluster.submit(3, counter(), patience_ms=100)
    cluster.advance(200)
    assert isinstance(result.error, Unknown)


def test_overloaded_leader_refuses_commands_instead_of_appending_them(cluster: Any) -> None:
    leader = cluster.replicas[1]
    cluster.cut = {2, 3}
    last = leader.raft.last_index
    session = cluster.sessions[1]
    for _ in range(40):
        session.submit(EnqueueJobs((NewJob("t", b"x" * 250_000),) * 3), cluster.now_ms, 10**9, None)
    cluster.settle()
    assert {refused.reason for refused in cluster.refused} == {DropReason.TOO_MUCH_UNCOMMITTED}
    assert leader.raft.last_index <= last + leader.config.rounds_in_flight_max


def test_overloaded_leader_still_accepts_completions_and_renewals(cluster: Any) -> None:
    leader = cluster.replicas[1]
    cluster.cut = {2, 3}
    for size in (600_000, 10_000, 500, 0):  # smaller and smaller, until there is no space for anything
        new_work = encode_group(1, 1, [(1, encode(EnqueueJobs((NewJob("t", b"x" * size),))))])
        cluster.refused.clear()
        while not cluster.refused:
            leader.submit(new_work, 1)
            cluster.settle()
    cluster.refused.clear()
    urgent = encode_group(1, 1, [(2, encode(KeepAlive())), (3, encode(CompleteJob("0000000000001", 7)))])
    mixed = encode_group(1, 1, [(4, encode(KeepAlive())), (5, encode(IncrementCounter("c", 1)))])
    nonsense = encode_group(1, 1, [(6, "nonsense")])
    for group in (urgent, mixed, nonsense):
        leader.submit(group, 1)
        cluster.settle()
    assert [effect.group for effect in cluster.refused] == [mixed, nonsense]


def test_overloaded_leader_refuses_completions_once_their_reserve_is_used_up(cluster: Any) -> None:
    leader = cluster.replicas[1]
    cluster.cut = {2, 3}
    urgent = encode_group(1, 1, [(1, encode(CompleteJob("0000000000001", 7, b"x" * 60_000)))])
    config = leader.config
    most = 2 * (config.pending_bytes_max + config.reserved_bytes) // len(urgent)
    for _ in range(most):
        leader.submit(urgent, 1)
        cluster.settle()
        if cluster.refused:
            return
    raise AssertionError("everything was taken")


def test_leader_proposes_due_maintenance_once(cluster: Any) -> None:
    cluster.submit(2, EnqueueJobs((NewJob("t", queue="q", delay_ms=500),)))
    states = [next(iter(cluster.replicas[node].store.jobs.values())).state for node in (1, 2, 3)]
    assert states == ["Scheduled"] * 3
    entries = cluster.replicas[1].raft.last_index
    cluster.advance(600)
    states = [next(iter(cluster.replicas[node].store.jobs.values())).state for node in (1, 2, 3)]
    assert states == ["Enqueued"] * 3
    assert cluster.replicas[1].raft.last_index == entries + 1


def test_maintenance_that_cannot_be_proposed_sets_no_deadline(cluster: Any) -> None:
    """A leader without a majority had maintenance to propose but no space for it, and reported
    "now" as its next deadline in a busy loop. A deadline counts only while its work can be done."""
    cluster.submit(1, EnqueueJobs((NewJob("t", queue="q", delay_ms=50),)))
    cluster.cut = {2, 3}
    cluster.submit(1, counter())
    cluster.submit(1, counter())
    leader = cluster.replicas[1]
    leader.tick(cluster.now_ms + 60, cluster.wall_ms[1] + 60)
    leader.drain()
    deadline = leader.next_deadline()
    assert deadline is not None
    assert deadline > leader.now_ms


def test_refused_maintenance_is_proposed_when_there_is_capacity(cluster: Any) -> None:
    """Maintenance must not wait for its next interval while each commit frees capacity for the
    commands of clients."""
    cluster.submit(1, EnqueueJobs((NewJob("t", queue="q", delay_ms=50),)))
    leader = cluster.replicas[1]
    leader.raft.config = replace(leader.raft.config, max_uncommitted_bytes=1)
    cluster.cut = {2, 3}
    cluster.submit(1, counter())
    cluster.advance(40)
    leader.config = replace(leader.config, maintenance_interval_ms=10_000)
    cluster.advance(20)
    cluster.cut = set()
    cluster.advance(200)
    assert leader.store.query("state_counts", {}) == {"Enqueued": 1}


def test_idle_cluster_writes_only_keep_alives(cluster: Any) -> None:
    before = cluster.replicas[1].raft.last_index
    cluster.advance(10_000)
    renewals = 3 * (10_000 // (cluster.sessions[1].config.ttl_ms // 3) + 1)
    assert cluster.replicas[1].raft.last_index - before <= renewals


def test_linearizable_read_waits_for_acknowledged_writes(cluster: Any) -> None:
    cluster.submit(1, counter())
    cluster.replicas[3].read(9)
    cluster.settle()
    (ready,) = cluster.reads
    assert isinstance(ready, ReadReady)
    assert ready.context == 9
    assert cluster.replicas[3].store_index >= ready.index >= cluster.replicas[1].store.applied_index


def test_session_survives_a_leader_change(cluster: Any) -> None:
    session_id = cluster.sessions[3].session_id
    cluster.submit(3, counter())
    cluster.elect(2)
    assert cluster.submit(3, counter()).error is None
    assert cluster.sessions[3].session_id == session_id
    assert value_of(cluster, 2) == 2


def test_commands_are_not_forwarded_to_a_leader_that_has_been_silent_too_long(cluster: Any) -> None:
    """A removed member may not campaign, so it never forgets its leader. Its forwarded commands
    arrived and renewed its clients' sessions, but no reply or grant came back, and granted jobs
    were stuck."""
    replica = cluster.replicas[3]
    replica.drain()
    group = codec.packb([9, 0, [[1, [66]]]])
    replica.submit(group, 3)
    assert [type(effect) for effect in replica.drain()] == [Forward]
    replica.observe_time(cluster.now_ms + replica.config.leader_silent_ms)
    replica.submit(group, 3)
    (refused,) = replica.drain()
    assert isinstance(refused, Refused)
    assert refused.reason is DropReason.NOT_LEADER


def test_leader_with_a_nearly_full_disk_accepts_only_commands_without_new_data(cluster: Any) -> None:
    leader = cluster.replicas[1]
    (job,) = cluster.submit(1, EnqueueJobs((NewJob("t"),))).value
    leader.disk_space(low=True)
    enqueued = cluster.submit(2, EnqueueJobs((NewJob("t"),)), patience_ms=700)
    assert cluster.submit(3, DeleteJob(job)).value is True
    assert cluster.submit(1, Subscribe(("default",), 1)).error is None
    assert [effect.reason for effect in cluster.refused] == [DropReason.DISK_FULL]
    leader.disk_space(low=False)
    assert cluster.submit(1, EnqueueJobs((NewJob("t"),))).error is None
    assert not enqueued.known


def test_leader_with_a_nearly_full_disk_fires_no_schedules(cluster: Any) -> None:
    """The schedules are delayed, and can still be paused and removed."""
    leader = cluster.replicas[1]
    cluster.submit(1, SetRecurring("r", NewJob("t"), every_ms=100))
    cluster.submit(1, SetRecurring("s", NewJob("t"), every_ms=100))
    cluster.advance(150)
    made = len(leader.store.jobs)
    assert made >= 2
    for replica in cluster.replicas.values():
        replica.disk_space(low=True)
    index = leader.store_index
    cluster.advance(500)
    assert (len(leader.store.jobs), leader.store_index) == (made, index)
    assert cluster.submit(2, PauseRecurring("r", True)).value is True
    assert cluster.submit(3, RemoveRecurring("s")).value is True
    leader.disk_space(low=False)
    assert cluster.submit(2, PauseRecurring("r", False)).value is True
    cluster.advance(150)
    assert len(leader.store.jobs) > made


def test_commands_waiting_when_the_disk_fills_are_refused(cluster: Any) -> None:
    leader = cluster.replicas[1]
    cluster.cut = {2, 3}
    groups = [encode_group(1, 1, [(seq, encode(IncrementCounter("c", 1)))]) for seq in (2, 3, 4)]
    for group in groups:
        leader.submit(group, 1)
        cluster.settle()
    leader.disk_space(low=True)
    cluster.settle()
    assert [effect.group for effect in cluster.refused] == groups[leader.config.rounds_in_flight_max :]
    leader.submit(encode_group(1, 1, [(5, encode(KeepAlive()))]), 1)
    cluster.settle()
    assert len(cluster.refused) == 1


def test_full_disk_triggers_exactly_two_snapshots(cluster: Any) -> None:
    """Two snapshots are kept, so old segments can only be removed after the second new snapshot."""
    leader = cluster.replicas[1]
    size = leader.config.snapshot_after_bytes // 4
    for _ in range(8):
        cluster.submit(1, EnqueueJobs((NewJob("t", bytes(size // 8)),)))
    first = leader.raft.first_index
    leader.disk_space(low=True)
    assert not cluster.snapshots
    for _ in range(6):
        cluster.submit(1, KeepAlive())
    assert len(cluster.snapshots) == 2
    assert leader.raft.first_index > first


def test_leader_forgets_the_routes_of_ended_sessions_but_not_of_open_ones(cluster, monkeypatch):
    monkeypatch.setattr("quorker_core.member.replica.SESSIONS_SPARE", 0)
    leader, open_id = cluster.replicas[1], cluster.sessions[2].session_id
    cluster.submit(2, IncrementCounter("c", 1))
    for ended in range(1, 30):
        leader.submit(encode_group(ended, 0, [(1, encode(IncrementCounter("c", 1)))]), 3)
    assert len(leader.connected_through) <= 7
    assert leader.connected_through[open_id] == 2


def test_only_a_leader_that_is_not_handing_over_raises_the_level(cluster):
    cluster.cut = {2}
    cluster.replicas[1].transfer(2)
    for replica in cluster.replicas.values():
        assert not replica.raise_level(NEWEST)
        assert replica.level < NEWEST, "the member can still return to its previous version"


def test_commands_that_wait_beyond_the_limit_of_one_batch_go_into_the_next_entry(lone):
    replica = lone.replicas[1]
    replica.config, last = replace(replica.config, batch_bytes_max=1), replica.raft.last_index
    for _ in range(2):
        replica.submit(encode_group(0, 0, [(0, encode(IncrementCounter("c", 1)))]), 1)
    lone.settle()
    assert replica.raft.last_index == last + 2
