"""How a member serves its clients and waiting callers, without a driver."""

from dataclasses import replace
from typing import Any

import pytest

from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import (
    CloseSession,
    DeleteJob,
    EnqueueJobs,
    ExpireJob,
    IncrementCounter,
    NewJob,
    OpenSession,
    RequeueJob,
    Subscribe,
    encode,
)
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.member.deliveries import SendToClient
from quorker_core.member.disk_trouble import RECLAIM_AFTER_MS, SpaceReclaimer
from quorker_core.member.machine_store import SavedMachineStore
from quorker_core.member.member import DISK_SLOW
from quorker_core.member.reads import Wait
from quorker_core.member.shutdown import OPENING_MS, STOP_MS, Shutdown
from quorker_core.member.state_machine import CHANGE_MARK
from quorker_core.raft.effects import Persist
from quorker_core.session import ClientSession, SessionConfig
from quorker_core.timing import NEVER, UNKNOWN
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.oracles.lease_times import is_maintenance
from tests.core.member.conftest import ELECTION_MS
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow


class Caller(Wait):
    """A wait that records its end."""

    is_over = False

    def __init__(self, cluster: Any, node: int, **options: Any) -> None:
        super().__init__(**options, done=self.end)
        if cluster.members[node].waits.begin(self):
            self.end()
        cluster.settle()

    def end(self) -> None:
        assert not self.is_over
        self.is_over = True


def test_read_that_waits_for_a_log_entry_without_commands_completes(cluster: Any) -> None:
    """A new leader's first entry has no commands, and an idle cluster writes nothing after it."""
    cluster.cut = {3}
    cluster.replicas[1].transfer(2)
    cluster.settle()
    cluster.cut = set()
    assert cluster.replicas[2].is_leader
    caller = Caller(cluster, 3, index=cluster.replicas[2].raft.commit_index)
    assert not caller.is_over
    cluster.advance(200)
    assert caller.is_over


def test_linearizable_read_waits_for_a_leader(cluster: Any) -> None:
    cluster.cut = {2}
    caller = Caller(cluster, 2, is_linearizable=True)
    cluster.advance(5_000)
    assert not caller.is_over
    assert caller.refused == "no leader"
    value = cluster.submit(1, IncrementCounter("c", 1))
    assert value.known
    cluster.cut = set()
    cluster.advance(2_000)
    assert caller.is_over
    assert cluster.members[2].query("counter", {"key": "c"}, cluster.now_ms)[0] == 1


def test_wait_for_a_job_ends_when_it_finishes_or_is_unknown(cluster: Any) -> None:
    (job_id,) = cluster.submit(1, EnqueueJobs((NewJob("t"),))).value
    waiting, unknown = (Caller(cluster, 3, job_id=name) for name in (job_id, "nobody"))
    assert (waiting.is_over, unknown.is_over) == (False, True)
    cluster.submit(1, DeleteJob(job_id))
    assert waiting.is_over


def test_wait_for_a_job_ends_when_a_snapshot_shows_the_job_as_ended(cluster: Any) -> None:
    (job_id,) = cluster.submit(1, EnqueueJobs((NewJob("t"),))).value
    caller = Caller(cluster, 3, job_id=job_id)
    cluster.cut = {3}
    cluster.submit(1, DeleteJob(job_id))
    cluster.members[3].replica.store = cluster.replicas[1].store
    cluster.members[3].on_state_replaced()
    cluster.settle()
    assert caller.is_over


@pytest.mark.parametrize("options", [{"is_linearizable": True}, {"index": 1 << 60}, {"job_id": "running"}])
def test_cancelled_wait_is_removed(cluster: Any, options: dict[str, Any]) -> None:
    if "job_id" in options:
        options["job_id"] = cluster.submit(1, EnqueueJobs((NewJob("t"),))).value[0]
    cluster.cut = {2}
    caller = Caller(cluster, 2, **options)
    waits = cluster.members[2].waits
    assert not caller.is_over
    waits.cancel(caller)
    assert not any([waits._unasked, waits.behind, waits._by_job, *waits._asked.values()])


def test_staleness_of_a_local_read_is_known_once_the_leader_has_confirmed_a_read(cluster: Any) -> None:
    member = cluster.members[2]
    assert member.query("clock", {}, cluster.now_ms)[2] == UNKNOWN
    cluster.settle()
    cluster.advance(50)
    assert member.query("clock", {}, cluster.now_ms)[2] == 50


def test_client_retries_when_the_connection_to_the_leader_ends(cluster: Any) -> None:
    """Forwarded commands may be lost although the leader stays the same."""
    cluster.cut = {1}
    result = cluster.submit(2, IncrementCounter("c", 1))
    cluster.cut = set()
    cluster.settle()
    assert not result.known
    cluster.members[2].peer_unreachable(1)
    cluster.settle()
    assert result.known


def test_leadership_goes_to_the_connected_voter_with_the_longest_log(cluster: Any) -> None:
    cluster.cut = {3}
    cluster.submit(1, IncrementCounter("c", 1))
    leader = cluster.members[1]
    assert leader.lacks[3] > leader.lacks[2]
    assert not leader.hand_over([])
    assert leader.hand_over([2, 3])
    cluster.settle()
    assert cluster.replicas[2].is_leader


class Owner:
    """Owns the session of its member's process."""

    def __init__(self, cluster: Any, node: int) -> None:
        self.session = cluster.sessions[node]
        self._cluster = cluster

    def close(self) -> None:
        self.session.close(self._cluster.now_ms)


def _asked_until_over(cluster: Any, node: int, connected: list[int]) -> int:
    """How often a driver had to ask whether the process may end."""
    shutdown = Shutdown(cluster.members[node], [Owner(cluster, node)], cluster.now_ms)
    for asked in range(1, 1_000):
        if shutdown.is_over(connected, cluster.now_ms):
            return asked
        cluster.advance(10)
    return 0


def test_stopping_leader_closes_its_session_and_hands_over(cluster: Any) -> None:
    session, term = cluster.sessions[1].session_id, cluster.replicas[1].raft.term
    assert _asked_until_over(cluster, 1, [2, 3]) == 3
    assert session not in cluster.replicas[2].store.sessions
    assert not cluster.replicas[1].is_leader
    assert cluster.replicas[2].raft.term == term + 1


def test_stopping_member_does_not_wait_if_the_majority_is_lost(cluster: Any) -> None:
    assert _asked_until_over(cluster, 1, []) == 1


def test_stopping_leader_waits_only_a_limited_time_for_a_successor(cluster: Any) -> None:
    cluster.cut = {2, 3}
    assert 2 <= _asked_until_over(cluster, 1, [2, 3]) <= STOP_MS // 10 + 1


def test_replies_that_are_ready_together_share_one_message(lone: Any) -> None:
    """A client's connection sends one frame for them."""
    member, session = lone.members[1], lone.sessions[1]
    for _ in range(2):
        for _ in range(3):
            session.submit(IncrementCounter("c", 1), lone.now_ms, 10**9, None)
        member.submit(0, session.take_group())
    effects = [effect for _ in range(5) for effect in _performed(member)]
    (sent,) = [effect.message for effect in effects if isinstance(effect, SendToClient)]
    assert len(sent.replies) == 6


def _performed(member: Any) -> list[Any]:
    """Return the next effects. Writes are durable at once."""
    effects: list[Any] = member.drain()
    for effect in effects:
        if isinstance(effect, Persist):
            member.replica.persisted(effect.seq)
    return effects


def test_returning_client_learns_that_its_session_was_closed(cluster: Any) -> None:
    session = cluster.sessions[1].session_id
    cluster.submit(1, CloseSession())
    cluster.members[2].attach(0, session)
    (sent,) = cluster.members[2].drain()
    assert [notice[:2] for notice in sent.message.notices] == [(session, "session_closed")]


def test_leader_with_a_full_disk_transfers_leadership_to_a_member_with_free_space(cluster: Any) -> None:
    cluster.replicas[1].disk_space(low=True)
    cluster.replicas[2].disk_space(low=True)
    enqueued = cluster.submit(1, EnqueueJobs((NewJob("t"),)))
    cluster.advance(3000)
    assert cluster.replicas[3].is_leader
    assert enqueued.error is None
    assert enqueued.known


def test_leader_keeps_its_leadership_while_all_disks_are_full(cluster: Any) -> None:
    for replica in cluster.replicas.values():
        replica.disk_space(low=True)
    term = cluster.replicas[1].raft.term
    cluster.advance(5000)
    assert cluster.replicas[1].is_leader
    assert cluster.replicas[1].raft.term == term


@pytest.fixture
def workers(cluster: Any) -> Any:
    """Return a cluster at the newest level whose members take jobs, and run one job each."""
    assert cluster.replicas[1].raise_level(NEWEST)
    for node in cluster.members:
        cluster.submit(node, Subscribe(("default",), 100))
    assert sorted(takers(cluster, 1, 3)) == [1, 2, 3]
    return cluster


def takers(cluster: Any, node: int, count: int) -> list[int]:
    """Let `node` enqueue jobs, and return the members that get them."""
    ids = cluster.submit(node, EnqueueJobs((NewJob("t"),) * count)).value
    store, owners = cluster.replicas[node].store, {each.session_id: n for n, each in cluster.sessions.items()}
    return [owners[store.leases[store.jobs[job_id].token].session] for job_id in ids]


def test_dead_member_gets_no_new_job_and_keeps_its_running_jobs(workers: Any) -> None:
    workers.cut = {3}
    workers.members[1].peer_unreachable(3)
    assert set(takers(workers, 2, 10)) == {1, 2}
    assert len(workers.replicas[1].store.sessions[workers.sessions[3].session_id].leases) == 1
    workers.cut = set()
    workers.submit(3, IncrementCounter("c", 1))
    assert set(takers(workers, 2, 10)) == {1, 2, 3}


def test_dead_member_gets_no_new_job_after_a_transfer_has_failed(workers: Any) -> None:
    workers.cut = {3}
    workers.replicas[1].transfer(3)
    workers.advance(ELECTION_MS // 2)
    workers.members[1].peer_unreachable(3)
    while workers.replicas[1].raft.acting_as.transfer_to:
        workers.advance(10)
    assert set(takers(workers, 2, 10)) == {1, 2}


def delay_ten_jobs(cluster):
    cluster.submit(2, EnqueueJobs((NewJob("t", delay_ms=ELECTION_MS * 3 // 4),) * 10))


def leases_of_all_and_of_member_3(cluster):
    store = cluster.replicas[1].store
    return len(store.leases), len(store.sessions[cluster.sessions[3].session_id].leases)


def tick_without_drain(cluster, ms):
    cluster.now_ms += ms
    for node, replica in cluster.replicas.items():
        cluster.wall_ms[node] += ms
        replica.tick(cluster.now_ms, cluster.wall_ms[node])


def test_worker_that_leaves_does_not_delay_the_maintenance(workers):
    """Otherwise, expired sessions would end late, or never while workers keep leaving."""
    delay_ten_jobs(workers)
    workers.cut = {3}
    tick_without_drain(workers, ELECTION_MS * 4 // 5)
    log = workers.replicas[1].raft.log
    before = log.last_index
    workers.members[1].peer_unreachable(3)
    workers.settle()
    assert [is_maintenance(log.entry(before + each)) for each in (1, 2)] == [True, False]


@pytest.mark.parametrize("has_client_left", [False, True])
def test_dead_member_gets_no_job_that_became_due_during_a_failed_transfer(workers, has_client_left):
    delay_ten_jobs(workers)
    workers.cut = {3}
    workers.replicas[1].transfer(3)
    workers.advance(ELECTION_MS // 2)
    workers.members[1].peer_unreachable(3)
    workers.advance(ELECTION_MS // 2 - 10)
    tick_without_drain(workers, 10)
    assert not workers.replicas[1].raft.acting_as.transfer_to
    if has_client_left:
        workers.members[1].detach(0)
    workers.advance(50)
    assert leases_of_all_and_of_member_3(workers) == (13, 1)


def test_due_jobs_start_between_two_failed_transfers(workers):
    delay_ten_jobs(workers)
    workers.cut = {3}
    workers.replicas[1].transfer(3)
    workers.members[1].peer_unreachable(3)
    workers.advance(ELECTION_MS)
    workers.replicas[1].transfer(3)
    workers.advance(50)
    assert leases_of_all_and_of_member_3(workers) == (13, 1)


def test_client_whose_connection_ended_gets_no_new_job_until_it_returns(workers: Any) -> None:
    workers.members[3].detach(0)
    workers.settle()
    assert set(takers(workers, 1, 10)) == {1, 2}
    workers.sessions[3].on_route_changed()  # it has connected again
    workers.settle()
    assert set(takers(workers, 1, 10)) == {1, 2, 3}


def take_slots_from_member_3(cluster, how):
    """Return a command with which the session of member 3 gets its slots back."""
    if how == "suspended":
        cluster.members[3].detach(0)
    else:
        cluster.submit(3, Subscribe((), 0))
    cluster.advance(ELECTION_MS + 100)
    cluster.members[3].attach(0, cluster.sessions[3].session_id)
    return IncrementCounter("c", 1) if how == "suspended" else Subscribe(("default",), 100)


def append_without_commit(cluster, command):
    """Let the command of member 3 reach the leader, but no follower."""
    session, cluster.cut = cluster.sessions[3], {2, 3}
    session.submit(command, cluster.now_ms, cluster.now_ms + 60_000, lambda *_: None)
    cluster.replicas[1].submit(session.take_group(), 3)
    cluster.settle()
    cluster.sessions[3] = ClientSession(SessionConfig("dead"), nonce=1)
    return cluster.replicas[1].store.sessions[session.session_id]


@pytest.mark.parametrize("how", ["suspended", "not subscribed"])
@pytest.mark.parametrize("dies", ["member", "client of a follower"])
def test_session_that_dies_with_a_command_in_flight_is_suspended(workers, how, dies):
    session = append_without_commit(workers, take_slots_from_member_3(workers, how))
    assert not session.slots
    workers.cut = set()
    if dies == "member":
        workers.members[1].peer_unreachable(3)
    else:
        workers.members[3].detach(0)
    workers.advance(300)
    assert (session.asked, session.slots) == (100, 0)


@pytest.mark.parametrize("how", ["suspended", "not subscribed"])
def test_new_leader_suspends_a_dead_session_whose_command_it_commits(workers, how):
    session = append_without_commit(workers, take_slots_from_member_3(workers, how))
    while workers.replicas[1].is_leader:
        workers.advance(10)
    workers.cut = {3}
    while not workers.replicas[1].is_leader:
        workers.advance(10)
    assert (session.asked, session.slots) == (100, 0)


def test_refused_suspension_is_repeated_although_the_command_in_flight_commits_late(workers):
    session = append_without_commit(workers, take_slots_from_member_3(workers, "suspended"))
    leader = workers.replicas[1]
    config, leader.config = leader.config, replace(leader.config, pending_groups_max=0, reserved_groups=0)
    workers.members[1].peer_unreachable(3)
    leader.config = config
    workers.members[1].absences.check()
    workers.cut = {3}
    workers.advance(ELECTION_MS + 100)
    assert not session.slots
    workers.advance(ELECTION_MS)
    assert workers.members[1].absences.check_at_ms == NEVER


def test_other_disconnections_do_not_postpone_the_repetition_of_a_suspension(workers):
    workers.submit(2, Subscribe((), 0))
    workers.advance(2 * ELECTION_MS)
    leader = workers.replicas[1]
    session = leader.store.sessions[workers.sessions[3].session_id]
    config, leader.config = leader.config, replace(leader.config, pending_groups_max=0, reserved_groups=0)
    workers.cut = {3}
    workers.members[1].peer_unreachable(3)
    leader.config = config
    for _ in range(3):
        workers.members[1].absences.on_gone([workers.sessions[2].session_id])
        workers.advance(ELECTION_MS // 2)
    assert not session.slots


def test_leader_does_not_suspend_the_session_of_its_own_worker(cluster: Any) -> None:
    leader, session_id = cluster.replicas[1], cluster.sessions[1].session_id
    assert leader.raise_level(NEWEST)
    leader.connected_through.clear()  # as at the beginning of a term
    cluster.submit(1, Subscribe(("default",), 1))
    cluster.members[1].absences.check()
    cluster.settle()
    assert not leader.store.sessions[session_id].suspended


def test_dead_leader_gets_no_new_job_from_the_next_leader(workers: Any) -> None:
    workers.cut = {1}
    while not (workers.replicas[2].is_leader or workers.replicas[3].is_leader):
        workers.advance(10)
    assert workers.sessions[1].session_id in workers.replicas[3].store.sessions
    assert set(takers(workers, 3, 10)) == {2, 3}


def test_level_3_cannot_stop_grants_to_an_unreachable_member(cluster: Any) -> None:
    cluster.submit(3, Subscribe(("default",), 100))
    last = cluster.replicas[1].raft.last_index
    cluster.members[1].peer_unreachable(3)
    cluster.settle()
    assert cluster.replicas[1].raft.last_index == last


def test_unreachable_member_stops_getting_jobs_even_if_the_leader_was_overloaded_at_first(
    cluster: Any,
) -> None:
    for replica in cluster.replicas.values():
        replica.store.switch_to_level(NEWEST)
    cluster.submit(2, Subscribe(("default",), 1))
    leader, session = cluster.replicas[1], cluster.sessions[2].session_id
    config, leader.config = leader.config, replace(leader.config, pending_groups_max=0, reserved_groups=0)
    cluster.cut = {2}
    cluster.members[1].peer_unreachable(2)
    leader.config = config
    assert leader.store.sessions[session].slots == 1
    cluster.advance(ELECTION_MS + 100)
    assert leader.store.sessions[session].slots == 0


def write_slowly(cluster, nodes, count):
    for _ in range(count):
        for node in nodes:
            cluster.members[node].on_slow_write(600, cluster.now_ms)
        cluster.advance(600)


def test_leader_with_a_slow_disk_hands_over_to_the_member_with_a_fast_one(cluster):
    write_slowly(cluster, (1, 3), 4)
    assert cluster.replicas[1].is_leader, "a few slow writes are no reason for an election"
    write_slowly(cluster, (1, 3), 2)
    assert cluster.replicas[2].is_leader


def test_slow_leader_keeps_its_leadership_if_the_other_disks_are_full_or_nearly_as_slow(cluster):
    term = cluster.replicas[1].raft.term
    cluster.replicas[2].disk_space(low=True)
    for _ in range(5):
        write_slowly(cluster, (1, 3), 2)
        write_slowly(cluster, (1,), 16)
    assert (cluster.replicas[1].is_leader, cluster.replicas[1].raft.term) == (True, term)


def delete_large_jobs(cluster, count):
    ids = [cluster.submit(1, EnqueueJobs((NewJob("t", bytes(200_000)),))).value[0] for _ in range(count)]
    for job_id in ids:
        cluster.submit(1, DeleteJob(job_id))
    return ids


@pytest.mark.parametrize(("count", "full", "kept"), [(25, (1, 2, 3), 0), (3, (1, 2, 3), 3), (25, (1, 2), 25)])
def test_deleted_jobs_are_removed_early_only_if_that_frees_the_leaders_full_disk(cluster, count, full, kept):
    (waiting,) = cluster.submit(1, EnqueueJobs((NewJob("t"),))).value
    ids = delete_large_jobs(cluster, count)
    for node in full:
        cluster.replicas[node].disk_space(low=True)
    cluster.advance(5_000)
    assert [*cluster.replicas[2].store.jobs] == [waiting, *ids[:kept]]


def test_full_disk_does_not_remove_a_deleted_job_whose_requeue_is_not_committed_yet(cluster, monkeypatch):
    monkeypatch.setattr("quorker_core.member.disk_trouble.RECLAIM_AFTER_MS", 0)
    requeued, *_ = delete_large_jobs(cluster, 25)
    cluster.cut = {2, 3}
    cluster.submit(1, RequeueJob(requeued))
    for replica in cluster.replicas.values():
        replica.disk_space(low=True)
    cluster.advance(200)
    cluster.cut = set()
    cluster.advance(2_000)
    assert [*cluster.replicas[1].store.jobs] == [requeued]


def test_full_disk_keeps_a_deleted_job_for_which_a_continuation_waits(monkeypatch):
    monkeypatch.setattr("quorker_core.member.disk_trouble.RECLAIM_BYTES_MIN", 1)
    lone = LoneStore(StoreLimits(piece=3))
    parent, alone, expired = lone.enqueue(*3 * [NewJob("t")])
    lone.enqueue(*9 * [NewJob("t", parent_id=parent)])  # more than one entry resolves
    lone.entry((0, DeleteJob(alone)), (0, DeleteJob(expired)), (0, ExpireJob(expired, 1)))
    lone.advance(10)
    lone.do(DeleteJob(parent))
    assert SpaceReclaimer().due(lone.store, RECLAIM_AFTER_MS) == [encode(ExpireJob(alone, 0))]


def test_member_whose_disk_is_stalled_does_not_take_over_from_a_slow_leader(cluster):
    cluster.cut = {3}
    cluster.replicas[2].disk_latency(2 * ELECTION_MS)
    cluster.members[2].on_refused(ProposeRefused(0, (), DISK_SLOW, 1, 0))
    cluster.settle()
    assert cluster.submit(1, IncrementCounter("c", 1)).known, "no transfer holds up the leader"


def test_leadership_is_not_handed_to_the_leader_itself_or_to_a_member_without_a_vote(cluster):
    assert not cluster.members[1].hand_over([1, 4])


def test_stopping_member_waits_only_a_limited_time_for_a_session_to_open(lone):
    lone.sessions[1] = ClientSession(SessionConfig("late"), nonce=1)
    shutdown = Shutdown(lone.members[1], [Owner(lone, 1)], 0)
    assert [shutdown.is_over([], now_ms) for now_ms in (OPENING_MS - 1, OPENING_MS)] == [False, True]


def test_client_whose_opening_is_refused_owns_no_session(lone):
    member = lone.members[1]
    member.submit(5, encode_group(0, 0, [(1, encode(OpenSession("too brief", 1)))]))
    (sent,) = [each for _ in range(5) for each in _performed(member) if isinstance(each, SendToClient)]
    assert (sent.client, sent.message.replies[0][2][0], member.clients) == (5, 1, [0])


def test_group_without_commands_is_harmless(lone):
    assert lone.replicas[1].raise_level(NEWEST)
    lone.settle()
    lone.members[1].submit(0, encode_group(lone.sessions[1].session_id, 0, []))
    assert lone.submit(1, IncrementCounter("c", 1)).known


def test_job_store_ends_a_wait_for_the_change_of_a_state_machine_at_once(lone):
    assert Caller(lone, 1, job_id=f"{CHANGE_MARK}99").is_over


def test_lost_client_of_a_state_machine_costs_no_log_entry(workers):
    leader = workers.replicas[1]
    leader.store.accepts_workers, before = SavedMachineStore.accepts_workers, leader.raft.last_index
    workers.members[1].peer_unreachable(3)
    workers.advance(50)
    assert leader.raft.last_index == before


def test_member_that_stays_without_a_leader_asks_its_clients_once_to_renew(cluster: Any) -> None:
    told: list[int] = []
    cluster.members[3].deliveries.on_route_changed = lambda: told.append(cluster.now_ms)
    cluster.cut = {3}
    while cluster.replicas[3].raft.leader:
        cluster.advance(10)
    due_ms = cluster.now_ms + ELECTION_MS
    cluster.advance(5 * ELECTION_MS)
    assert told == [due_ms]
