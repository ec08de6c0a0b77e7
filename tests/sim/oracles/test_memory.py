"""Members, logs and clients that hold more than their limits are rejected."""

import re
from collections import deque
from collections.abc import Callable
from typing import Any

import pytest

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import CloseSession, OpenSession, encode
from quorker_core.jobs.kernel.store import WINDOW
from quorker_core.jobs.store import JobStore
from quorker_core.member.replica import PendingGroup, Replica, ReplicaConfig
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_core.raft.roles import Leader, ReadRequest
from quorker_core.session import ClientSession, SessionConfig
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.core_engine.oracles.memory import AT_REST, LogShare, weigh, weigh_at_rest, weigh_client
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.jobs_on_core.run import JobsCluster
from quorker_sim.workloads.profiles import JOBS, expand
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

CONFIG = ReplicaConfig(
    RaftConfig(node_id=1), pending_groups_max=2, reserved_groups=1, pending_bytes_max=20, reserved_bytes=10
)


@pytest.fixture
def replica() -> Replica:
    """A single member that leads, with an idle session."""
    durable = DurableState(HardState(1, 0, 1), SnapshotMeta(1, 1, ConfState(voters=(1, 2, 3))))
    replica = Replica.start(CONFIG, durable, JobStore(), 0, 0)
    opening = encode_group(0, 0, [(7, encode(OpenSession("worker", 1_000)))])
    replica.store.apply(1, encode_entry(0, 0, [opening]))
    weigh(1, replica)
    weigh_at_rest(1, replica)
    return replica


def leading(replica: Replica) -> Leader:
    replica.raft.acting_as = leader = Leader(1, 0, 0)
    weigh(1, replica)
    return leader


def rejects(what: str, act: Callable[[], object]) -> None:
    with pytest.raises(Violation, match=rf"^bounded memory: .*{re.escape(what)}"):
        act()


def queue(replica: Any, *sizes: int) -> None:
    replica._groups = deque(PendingGroup(bytes(size), 1) for size in sizes)
    replica._groups_bytes = sum(sizes)


def test_oracle_rejects_too_many_pending_command_groups_or_bytes(replica: Replica) -> None:
    leading(replica)
    queue(replica, 10, 10, 10)
    weigh(1, replica)
    queue(replica, 1, 1, 1, 1)
    rejects("4 groups that wait", lambda: weigh(1, replica))
    queue(replica, 31)
    rejects("31 bytes that wait", lambda: weigh(1, replica))


def test_wrong_count_of_waiting_bytes_is_rejected(replica: Replica) -> None:
    inside: Any = replica
    inside._groups_bytes = 5
    rejects("as they are counted", lambda: weigh(1, replica))


def test_oracle_rejects_a_follower_that_holds_pending_command_groups(replica: Replica) -> None:
    queue(replica, 1)
    rejects("does not lead", lambda: weigh(1, replica))


def test_oracle_rejects_too_many_uncommitted_proposals_in_flight(replica: Replica) -> None:
    inside: Any = replica
    groups: list[PendingGroup] = []
    inside._rounds = {1: groups, 2: groups}
    weigh(1, replica)
    inside._rounds[3] = groups
    rejects("3 rounds under way", lambda: weigh(1, replica))
    inside._rounds.clear()
    inside._round_index[1] = replica.raft.applied_index
    rejects("places of what is applied", lambda: weigh(1, replica))


def test_too_many_entries_that_wait_to_be_applied_are_rejected(replica: Replica) -> None:
    inside: Any = replica
    inside._postponed.append(Entry(1, 2, b"x"))
    rejects("wait to be applied", lambda: weigh(1, replica))


def test_oracle_rejects_a_session_that_stores_too_many_replies(replica: Replica) -> None:
    (session,) = replica.store.sessions.values()
    session.replies = dict.fromkeys(range(1, WINDOW + 1), (0, None))
    weigh(1, replica)
    session.acked_below = 2
    rejects("acknowledged", lambda: weigh_at_rest(1, replica))
    session.replies[0] = (0, None)
    rejects("replies of session", lambda: weigh(1, replica))


def test_oracle_rejects_a_leader_with_too_many_appends_in_flight_or_a_wrong_byte_count(
    replica: Replica,
) -> None:
    leader = leading(replica)
    leader.uncommitted_bytes = 1
    rejects("as they are counted", lambda: weigh(1, replica))
    leader.uncommitted_bytes = 0
    inflight: Any = replica.raft.progress[2].inflight
    inflight._sent.extend((index, 1) for index in range(inflight.max_messages + 1))
    rejects("appends under way to n2", lambda: weigh(1, replica))


def test_oracle_rejects_too_many_reads_waiting_on_an_idle_leader(replica: Replica) -> None:
    leader = leading(replica)
    leader.queued_reads = [ReadRequest(1, context) for context in range(AT_REST)]
    weigh_at_rest(1, replica)
    leader.queued_reads.append(ReadRequest(1, 99))
    rejects("reads at rest", lambda: weigh_at_rest(1, replica))


def recover_from_lost_reads() -> None:
    """A follower forwards many reads, which are lost just before all faults end."""
    cluster = JobsCluster(Case(JobsOnCore(raft=RaftKnobs(election_ms=600)), seed=1), Trace())
    cluster.start()
    cluster.phase("chaos", 3 * SECOND)
    leader = leader_of(cluster.nodes)
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    cluster.world.network.cut([(follower.id, leader.id)])
    for context in range(2 * AT_REST):
        follower.read((1 << 41) + context)
    cluster.phase("chaos", 5 * MS)
    assert len(follower.raft.acting_as.forwarded_reads) > AT_REST
    cluster.phase("calm", 30 * SECOND, cluster.begin_recovery())


def test_lost_reads_count_only_when_they_were_due_to_be_sent_again(monkeypatch) -> None:
    recover_from_lost_reads()
    monkeypatch.setattr("quorker_core.raft.reads.resend_forwarded", lambda _: None)
    with pytest.raises(Violation, match="reads at rest"):
        recover_from_lost_reads()


def test_oracle_rejects_keeping_log_entries_from_before_the_five_newest_snapshots() -> None:
    share = LogShare(keep_entries=3)
    for saved in range(10, 60, 10):
        share.on_saved(1, saved, first_index=8, last_index=saved + 2)
    share.on_saved(1, 60, first_index=18, last_index=62)  # only the newest five of the six snapshots count
    rejects("46 entries behind", lambda: share.on_saved(1, 70, first_index=27, last_index=72))


def test_log_that_is_kept_too_long_is_rejected() -> None:
    LogShare(keep_entries=3).on_saved(1, 20, first_index=18, last_index=25)
    rejects(
        "9 entries behind", lambda: LogShare(keep_entries=3).on_saved(1, 20, first_index=17, last_index=25)
    )


def test_client_that_is_never_answered_is_rejected() -> None:
    session = ClientSession(SessionConfig("worker"), 1)
    for _ in range(AT_REST):
        session.submit(CloseSession(), 0, 1, None)
    weigh_client(1, session)
    session.submit(CloseSession(), 0, 1, None)
    rejects("c1 waits for 17", lambda: weigh_client(1, session))


def test_some_runs_allow_only_a_few_pending_command_groups() -> None:
    rooms = {expand(seed, JOBS).subject.jobs.pending_groups for seed in range(100)}  # type: ignore[union-attr]
    assert rooms == {0, 1, 2, 3, 4}
