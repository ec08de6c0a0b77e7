"""Implements a member with a job store, whose every step the oracles of jobs check."""

from collections.abc import Sequence
from typing import Final

from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import EntryApplied
from quorker_core.member.reads import Wait
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import Persist, Role, RoleChanged
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_core.raft.roles import Leader
from quorker_core.timing import UNKNOWN
from quorker_core.wire.records import session_of
from quorker_sim.cluster.stories.words import Forwarded
from quorker_sim.core_engine.members.member_node import MemberNode
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.applied_entries import JobOracles
from quorker_sim.oracles.lease_times import WatchedLeader
from quorker_sim.oracles.queries import SURVEY, Survey
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.stories.trace import What
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import ignore
from quorker_sim.world.randomness import Stream

DIGEST_EVERY: Final = 8  # Small stores are compared at every eighth index.
JOBS_PER_INTERVAL: Final = 16  # A digest reads every job, so this many more jobs add that interval again.


class ReplicaNode(MemberNode):
    """Simulates a member with a job store."""

    def __init__(
        self, world: SimWorld, node_id: NodeId, clock: NodeClock, disk: SimDisk, jobs: JobOracles
    ) -> None:
        super().__init__(world, node_id, clock, disk)
        self.jobs = jobs
        self._compared_index = 0
        self._reign: WatchedLeader | None = None  # None unless this member leads

    # ------------------------------------------------------------------ the store

    def make_store(self, chunks: Sequence[bytes]) -> JobStore:
        store = JobStore.restore(chunks, self.limits()) if chunks else JobStore(self.limits())
        store.history.assume_empty()
        return store

    def boot(self) -> Raft:
        raft = super().boot()
        self.jobs.restarted_at.append(self.world.oracles.commit_index)
        return raft

    def check_restored(self, index: int, store: JobStore) -> None:
        self.jobs.on_restored(self.id, index, store)

    def check_snapshot(self, index: int, content: bytes) -> None:
        self.jobs.on_snapshot(self.id, index, content)

    def check_applied(self, effect: EntryApplied) -> None:
        self.jobs.on_applied(self.id, effect.index, effect.outcome)
        self.jobs.ages.on_applied(effect.index, self.world.kernel.now)
        if self._reign is not None and self.jobs.late_ends is not None:
            self.jobs.late_ends.on_applied(self._reign, effect.index, self.world.kernel.now)

    def drain(self) -> Sequence[object]:
        effects = super().drain()
        for effect in effects:
            if type(effect) is Persist and effect.entries:
                self.jobs.on_made(effect, self.world.kernel.now)
        return effects

    def work(self) -> bool:
        has_more = super().work()
        store = self.replica.store
        is_thorough = self.world.subject.thorough
        index = store.applied_index
        intervals = 1 if is_thorough else 1 + len(store.jobs) // JOBS_PER_INTERVAL
        # Round down to a power of two: an interval that grew with the index would keep dividing it.
        if index % (DIGEST_EVERY << (intervals.bit_length() - 1)) == 0 and index != self._compared_index:
            self._compared_index = index
            self.jobs.on_state(self.id, index, store)
            if is_thorough:
                self.jobs.check_invariants(self.id, store)
        return has_more

    def on_forwarded(self, message: Forwarded) -> None:
        self.jobs.absent.on_heard(self.replica, session_of(message.group))
        super().on_forwarded(message)

    def take_group(self, connection: SimConnection, group: bytes) -> None:
        self.jobs.absent.on_heard(self.replica, session_of(group))
        super().take_group(connection, group)

    def lose(self, peer: NodeId) -> None:
        self.jobs.absent.on_member_gone(self.replica, peer, self.world.kernel.now)
        super().lose(peer)

    # ------------------------------------------------------------------ whether a leader is late

    def _role_changed(self, effect: RoleChanged) -> None:
        self._reign = None
        if effect.role is Role.LEADER and self.jobs.late_ends is not None:
            self._reign = self.jobs.late_ends.on_takeover(effect.term, self.world.kernel.now)
        super()._role_changed(effect)

    def _persist(self, record: Persist) -> None:
        """Write a record. On a leader, first check that it has not skipped overdue maintenance.
        That is not checked in `drain`, where entries may still be unapplied."""
        if self._reign is not None and self.jobs.late_ends is not None:
            self.jobs.late_ends.on_made(self._reign, record.entries, self.world.kernel.now)
        super()._persist(record)

    def resume(self) -> None:
        if self._reign is not None:
            self._reign.free_ns = self.world.kernel.now
        super().resume()

    def forget(self) -> None:
        self._reign = None
        super().forget()

    def tick_core(self, now_ms: int) -> None:
        if self._reign is not None:
            self._check_lateness(self._reign)
        super().tick_core(now_ms)

    def _check_lateness(self, leadership: WatchedLeader) -> None:
        late_ends = self.jobs.late_ends
        raft = self.replica.raft
        leader = raft.acting_as
        if late_ends is not None and isinstance(leader, Leader):
            bound = leader.transfer_to != NOBODY or self.id not in raft.progress
            hindered = bound or raft.log.term_at(self.replica.store_index) != leadership.term
            late_ends.check(leadership, self.world.kernel.now, hindered=hindered)

    # ------------------------------------------------------------------ clients

    def answer(self, connection: SimConnection, query: SimQuery, floor: int) -> None:
        (self._survey if query.name == SURVEY else self._answer)(connection, query, floor)

    def _answer(self, connection: SimConnection, query: SimQuery, floor: int) -> None:
        now_ns = self.world.kernel.now
        value, index, age_ms = self.member.query(query.name, query.arguments, self.clock.monotonic_ms(now_ns))
        self.world.oracles.on_read(self.id, index, floor)
        self.jobs.on_read(query, index, value)
        self.jobs.ages.on_answer(self.id, index, age_ms, now_ns)
        if age_ms != UNKNOWN:
            self.world.note("answer told its age")
        connection.to_client(connection.client.on_answer, query.number, index, value)

    def _survey(self, connection: SimConnection, query: SimQuery, floor: int) -> None:
        """Check the store's answers to all kinds of queries, and begin to wait for the three newest
        jobs to end."""
        world = self.world
        store = self.replica.store
        index = self.replica.store_index
        world.oracles.on_read(self.id, index, floor)
        survey = Survey(store, Stream(world.case.seed, "survey", query.about))
        survey.check(self.jobs.model)
        self.jobs.check_invariants(self.id, store)
        world.trace.record(world.kernel.now, What.OPERATION, self.id, index, survey.checksum)
        for job_id in sorted(store.jobs)[-3:]:
            self._begin_wait(Wait(job_id=job_id), ignore)
        connection.to_client(connection.client.on_answer, query.number, index, None)

    def _send_notice(self, connection: SimConnection, notice: Notice) -> None:
        if notice.kind == "session_closed":
            self.jobs.reported_ends.on_reported(f"n{self.id}", notice.session, str(notice.payload))
        super()._send_notice(connection, notice)
