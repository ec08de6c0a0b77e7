"""Implements a member with any state machine: the real replica, and connections to clients.

This module stands in for `node` and `request_handler` in `quorker_transport.member`. It knows which
client uses which session; the core does the rest. Snapshots are written and read as bytes.
"""

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

from quorker_core.jobs.capacity import check_reserve
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.records.limits import DEFAULT_LIMITS, StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.member import disk_trouble, entry_work
from quorker_core.member.deliveries import Notices, Replies, SendToClient
from quorker_core.member.divergence import Contradicted, Diverged
from quorker_core.member.effects import EntryApplied, Forward, LoadSnapshot, Refused, SaveSnapshot
from quorker_core.member.member import Member, RefuseForwarded, WaitOver
from quorker_core.member.membership_changes import ClusterView, awaiting_vote, table_in
from quorker_core.member.reads import Wait
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.member.shutdown import SessionOwner, Shutdown
from quorker_core.raft.core import Raft
from quorker_core.raft.effects import ConfigChanged, LeaderChanged, Role, RoleChanged
from quorker_core.raft.messages import NodeId, SnapshotMeta
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.cases.faults import AFTER_APPLY, BEFORE_APPLY, Point
from quorker_sim.cluster.cases.knobs import JobsKnobs, MachineKnobs
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.cluster.stories.words import Forwarded
from quorker_sim.core_engine.members.driver import Performers, SimMember
from quorker_sim.core_engine.members.membership import address_of
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.core_engine.oracles.memory import LogShare, weigh
from quorker_sim.core_engine.oracles.prompt_members import WatchedMember
from quorker_sim.disks.record_disk import SimDisk
from quorker_sim.oracles.bounds import LogBounds
from quorker_sim.oracles.raft_checks import FIRST
from quorker_sim.oracles.true_answers import SimQuery
from quorker_sim.sans_io.links import KIND_SHIFT, OTHER_KIND, Delivery
from quorker_sim.stories.events import STOPS, EventKind, Note, Trait
from quorker_sim.stories.trace import What
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import ignore
from quorker_sim.world.randomness import Stream, key
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

NEVER: Final = 1 << 40
WEIGH_EVERY: Final = 16  # memory is measured every 16th time that a member becomes idle


class ColocatedClient(SessionOwner, Protocol):
    """Describes a client that lives in a member's process, and so pauses and crashes with the
    member."""

    def start(self) -> None: ...

    def crash(self, restart_after_ns: int | None, *, how: Note = ...) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...


SHUTDOWN_POLL_NS: Final = 5 * MS  # the interval at which a stopping member checks its progress
POLL_NS: Final = 20 * MS  # the interval at which a leader checks its learners
CLAIM_EVERY: Final = 8  # entries between two comparisons of digests; low, because runs are short
MAINTENANCE_MS: Final = 10  # the interval at which a leader looks for due work


class MemberNode(SimMember):
    """Simulates a member. `replica` and `raft` exist while its process runs. Subclasses supply the
    store and check it."""

    def __init__(self, world: SimWorld, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> None:
        super().__init__(world, node_id, clock, disk)
        self.replica: Replica
        self.member: Member[SimConnection]
        self.member_class: type[Member[SimConnection]] = WatchedMember if world.subject.prompt else Member
        self.knobs = world.case.of(WithClients).subject.jobs
        self.colocated: list[ColocatedClient] = []  # clients that live in this process
        self._told = self._settled = 0
        self._saving = False
        self._waits: list[Wait] = []
        self._requested: SnapshotMeta | None = None  # the last snapshot that a fault asked for
        self._snapshot_failures = Stream(world.case.seed, "failed snapshots", node_id)
        self._bounds: LogBounds
        self._log_share = LogShare(world.subject.machine.keep_entries)
        self._known_cuts: dict[NodeId, int] = {}  # how many cuts of the link to each peer were noticed
        self._polls = 0  # counts the scheduled checks of learners; only the last one runs
        world.on_ended.append(self._on_member_ended)

    # ------------------------------------------------------------------ for subclasses

    @abstractmethod
    def make_store(self, chunks: Sequence[bytes]) -> JobStore:
        """Return the store in these chunks of a snapshot, or an empty store if there are none."""

    @abstractmethod
    def answer(self, connection: SimConnection, query: SimQuery, floor: int) -> None:
        """Answer a query from the present state, which must have reached the log index `floor`."""

    @abstractmethod
    def check_applied(self, effect: EntryApplied) -> None: ...

    def check_snapshot(self, index: int, content: bytes) -> None:
        """Check a snapshot before it is saved."""

    def check_restored(self, index: int, store: JobStore) -> None:
        """Check a store that was loaded from a snapshot."""

    # ------------------------------------------------------------------ SimMember

    @property
    def applied_index(self) -> int:
        return self.replica.store_index

    def performers(self) -> Performers:
        return {
            Forward: lambda effect: self._send_to_member(effect.to, Forwarded(self.id, effect.group)),
            RefuseForwarded: lambda effect: self._send_to_member(effect.to, effect.refused),
            SendToClient: self._send_to_client,
            WaitOver: lambda effect: effect.wait.done(),
            EntryApplied: self._applied,
            Refused: ignore,
            SaveSnapshot: self._save,
            LoadSnapshot: self._load,
            LeaderChanged: ignore,
            Contradicted: self._contradicted,
            Diverged: self._contradicted,
        }

    def _flushed(self, seq: int) -> None:
        now = self.world.kernel.now
        took_ms = (now - self.disk.flush_began_ns) // MS
        if took_ms >= disk_trouble.SLOW_WRITE_MS and not self.paused:
            self.member.on_slow_write(took_ms, self.clock.monotonic_ms(now))
        super()._flushed(seq)

    def _role_changed(self, effect: RoleChanged) -> None:
        self._bounds.has_led |= effect.role is Role.LEADER
        super()._role_changed(effect)
        self._poll_learners()

    def _config_changed(self, effect: ConfigChanged) -> None:
        super()._config_changed(effect)
        self._poll_learners()

    def boot(self) -> Raft:
        durable = self.disk.durable
        store = self._store_of(durable.state)
        self.check_restored(durable.snapshot.index, store)
        wall_ms = self.clock.wall_ms(self.world.kernel.now)
        self.replica = Replica.start(self._config(), durable.recovered(), store, self.now_ms, wall_ms)
        self.member = self.member_class(self.replica)
        self._bounds = LogBounds(self.replica.config, self.world.oracles.committed, durable.snapshot.index)
        self._space_snapshots(durable.state)
        return self.replica.raft

    def _store_of(self, content: bytes) -> JobStore:
        """Return the store in a snapshot. The first snapshot of a new cluster has no bytes, and its
        store is empty."""
        size = self.world.subject.machine.chunk_bytes
        chunks = [content[start : start + size] for start in range(0, len(content), size)]
        if len(chunks) > 1:
            self.world.note("snapshot read in several chunks")
        return self.make_store(chunks)

    def lift_limits(self) -> None:
        """Give the running member the limits of the recovery phase."""
        self.replica.store.wanted = self.limits()
        self.replica.config = self._config()

    def limits(self) -> StoreLimits:
        """Return the store's limits. They are raised after the chaos phase, because a full store
        need not make progress."""
        capacity = JobsKnobs() if self.world.calm else self.knobs
        return StoreLimits(
            max_jobs=capacity.max_jobs,
            max_state_bytes=capacity.max_bytes or DEFAULT_LIMITS.max_state_bytes,
            max_locks=capacity.max_locks,
            timeout_grace_ms=self.knobs.ttl_ms,
            piece=self.knobs.piece,
            history_max=self.knobs.history_max,
            invisibility_ms=self.knobs.invisibility_ms,
            max_lost_deliveries=self.knobs.max_lost_deliveries,
        )

    def _config(self) -> ReplicaConfig:
        machine = self.world.subject.machine
        groups = self.knobs.pending_groups
        config = ReplicaConfig(
            self.raft_config(),
            rounds_in_flight_max=self.knobs.rounds,
            snapshot_after_entries=machine.snapshot_every or NEVER,
            snapshot_after_bytes=machine.snapshot_bytes,
            batch_bytes_max=machine.batch_bytes,
            pending_bytes_max=(MachineKnobs() if self.world.calm else machine).pending_bytes,
            keep_entries=machine.keep_entries,
            keep_bytes=machine.keep_bytes or NEVER,
            entry_work_max=entry_work.ENTRY_WORK_MAX,
            maintenance_interval_ms=MAINTENANCE_MS,
            claim_every_entries=CLAIM_EVERY,
        )
        return replace(config, pending_groups_max=groups, reserved_groups=groups) if groups else config

    def start(self) -> None:
        super().start()
        if self.raft is not None:
            for client in self.colocated:
                client.start()

    def stop(self, restart_after_ns: int) -> None:
        """Shut the member down gracefully. It stands in for
        `quorker_transport.member.start._stop`."""
        shutdown = Shutdown(self.member, self.colocated, self.now_ms)
        self._continue_shutdown(shutdown, self.replica.is_leader, restart_after_ns)

    def _continue_shutdown(self, shutdown: Shutdown, led: bool, restart_after_ns: int) -> None:
        def end() -> None:
            if led and not self.replica.is_leader:
                self.world.note("leader handed over before it stopped")
            for client in self.colocated:
                client.crash(None, how=STOPS)
            self.crash(restart_after_ns, how=STOPS)

        def look() -> None:
            if shutdown.is_over(self.connected, self.now_ms):
                self.after(0, end)
            else:
                self.after(SHUTDOWN_POLL_NS, lambda: self._do(look))

        self._do(look)

    def pause(self) -> None:
        super().pause()
        for client in self.colocated:
            client.pause()

    def resume(self) -> None:
        super().resume()
        for client in self.colocated:
            client.resume()

    def forget(self) -> None:
        self._known_cuts.clear()
        self._waits.clear()
        self._log_share = LogShare(self.world.subject.machine.keep_entries)
        if self._saving:
            self._saving = False
            self.world.note("crashed while saving a snapshot")
        for client in self.colocated:
            client.crash(None)
        self.break_connections()

    def drain(self) -> Sequence[object]:
        led = self.replica.is_leader
        effects = self.member.drain()
        raft = self.replica.raft  # applying an entry may have advanced its commit index
        self.world.oracles.after_step(self.id, raft, led or raft.role is Role.LEADER)
        return effects

    def deadline(self) -> int:
        deadline = self.member.next_deadline()
        if type(self.member) is WatchedMember:
            self.member.check_at_rest(self._waits, deadline)
        return max(deadline, self.now_ms + 1)  # at least 1 ms ahead, as on a real member

    def observe_core(self, now_ms: int) -> None:
        """Pass the monotonic time and the wall time to the core, as a real member does before it
        makes an entry."""
        self.replica.observe_time(now_ms)
        self.replica.wall_ms = self.clock.wall_ms(self.world.kernel.now)

    def tick_core(self, now_ms: int) -> None:
        if self.disk.is_low is self.replica.has_space:
            self.replica.disk_space(low=self.replica.has_space)
            self.world.note("disk nearly full" if self.disk.is_low else "disk has space again")
        self.replica.tick(now_ms, self.clock.wall_ms(self.world.kernel.now))

    def work(self) -> bool:
        self._settled += 1
        if self._settled % WEIGH_EVERY == 0:
            weigh(self.id, self.replica, self.world.note)
        raft = self.replica.raft
        if raft.applied_index != self._bounds.applied_index:
            is_busy = self._saving or self.replica.loading is not None or raft.installing is not None
            self._bounds.on_applied(raft.applied_index, raft.first_index, can_save=not is_busy)
        return self.replica.waits_to_apply

    def deliver(self, item: Delivery) -> None:
        message, _ = item
        if type(message) is Forwarded:
            self._do(lambda: self.on_forwarded(message))
        elif type(message) is ProposeRefused:
            self._do(lambda: self.member.on_refused(message))
        else:
            super().deliver(item)

    def on_forwarded(self, message: Forwarded) -> None:
        self.replica.submit(message.group, message.origin)

    def _do(self, act: Callable[[], None]) -> None:
        """Gives the core an input now, or when the process resumes."""

        def do() -> None:
            self.observe()
            act()
            self.settle()

        if self.paused:
            self.inbox.append(do)
        elif self.raft is not None:
            do()

    # ------------------------------------------------------------------ other members

    @property
    def connected(self) -> list[NodeId]:
        """Return the peers that this member is connected to, like `Driver.connected`."""
        running = self.world.running
        network = self.world.network
        members = self.replica.raft.configuration.members()
        return [
            each for each in members if each != self.id and each in running and network.is_up(self.id, each)
        ]

    def on_cut(self, peer: NodeId) -> None:
        """Report the connection to `peer` as lost, once for each cut of the link."""
        severed = self.world.network.link(self.id, peer).severed
        if self._known_cuts.get(peer) != severed:
            self._known_cuts[peer] = severed
            self.on_connection_lost(peer)

    def on_connection_lost(self, peer: NodeId) -> None:
        self.later(MS, lambda _: self.lose(peer))

    def lose(self, peer: NodeId) -> None:
        """Handle the end of the connection to `peer`."""
        self.member.peer_unreachable(peer)

    def _on_member_ended(self, peer: NodeId) -> None:
        if self.raft is not None and peer != self.id:
            self.on_connection_lost(peer)

    def view(self) -> ClusterView:
        addresses = {node: address_of(node) for node in self.replica.raft.configuration.members()}
        return self.member.view(addresses, self.connected)

    @property
    def refuses_changes(self) -> bool:
        """Return whether the store would not write the row of a membership change. Versions that
        serve a level below 6 then refuse the whole change."""
        store = self.replica.store
        return not store.at_level.accepts_member_rows and check_reserve(store) is not None

    @property
    def awaiting_vote(self) -> tuple[NodeId, ...]:
        return awaiting_vote(self.replica.raft.conf_state.learners, table_in(self.replica.store).places)

    def _poll_learners(self) -> None:
        """Schedule a check in which a leader promotes learners that have caught up, as
        `Membership.run` does in a real member."""
        self._polls += 1
        looks = self._polls

        def look(_: Raft) -> None:
            if looks == self._polls and self.replica.is_leader and self.awaiting_vote:
                if self.member.promote_if_due(self.view()):
                    self.world.note("learner got its vote")
                self._poll_learners()

        self.later(POLL_NS, look)

    # ------------------------------------------------------------------ clients

    def on_submit(self, connection: SimConnection, group: bytes) -> None:
        if self.raft is None:
            connection.break_now()  # the member's process is down
        else:
            self._do(lambda: self.take_group(connection, group))

    def take_group(self, connection: SimConnection, group: bytes) -> None:
        self.member.submit(connection, group)

    def on_attach(self, connection: SimConnection, session_id: int, jobs: Mapping[int, str]) -> None:
        if self.raft is None:
            connection.break_now()
        else:
            self.member.connect(connection)
            self._do(lambda: self.member.attach(connection, session_id, jobs))

    def on_query(self, connection: SimConnection, query: SimQuery) -> None:
        """Answer a client's query once the state is new enough."""

        def begin() -> None:
            floor = self.world.oracles.commit_index if query.linearizable else 0
            wait = Wait(query.min_index, is_linearizable=query.linearizable)
            if self.replica.store_index < floor:
                self.world.note("read through a member that is behind")
            self._begin_wait(wait, lambda: self.answer(connection, query, floor))

        self._do(begin)

    def _begin_wait(self, wait: Wait, then: Callable[[], None]) -> None:
        def done() -> None:
            self._waits.remove(wait)
            then()

        wait.done = done
        self._waits.append(wait)
        if self.member.waits.begin(wait):
            done()

    @property
    def owes_an_answer(self) -> bool:
        """Return whether a caller still waits for a read, or for a job that has ended."""
        jobs = self.replica.store.jobs
        return any(not wait.job_id or jobs.state_of(wait.job_id) in ENDED for wait in self._waits)

    def on_disconnected(self, connection: SimConnection) -> None:
        if self.raft is not None:
            self.member.detach(connection)

    def break_connections(self) -> None:
        for connection in self.member.clients:
            connection.break_now()

    def stall_connections(self) -> Callable[[], None]:
        """Stall the connections of clients, and return the function that ends the stall."""
        connections = self.member.clients
        for connection in connections:
            connection.stall()

        def resume() -> None:
            for connection in connections:
                connection.resume()

        return resume

    def _send_to_client(self, effect: SendToClient[SimConnection]) -> None:
        connection = effect.client
        said = effect.message
        client = connection.client
        match said:
            case Replies(replies):
                for session_id, seq, reply in replies:
                    if not session_id and reply[0] == 0:
                        connection.to_client(client.on_opened, seq, reply[1])
                    else:
                        connection.to_client(client.on_reply, session_id, seq, reply)
            case Notices(notices):
                for notice in notices:
                    self._send_notice(connection, notice)
            case ProposeRefused():
                connection.to_client(client.on_refused, said)
            case _:
                connection.to_client(client.on_route_changed)

    def _send_notice(self, connection: SimConnection, notice: Notice) -> None:
        connection.to_client(connection.client.on_notice, notice)

    # ------------------------------------------------------------------ effects

    def _send_to_member(self, to: NodeId, message: Forwarded | ProposeRefused) -> None:
        self._told += 1
        name = OTHER_KIND << KIND_SHIFT | key(self.world.case.seed, self.incarnation, self._told) >> 30
        # These messages are never duplicated: members count refusals, and rely on TCP not to repeat
        # any.
        network = self.world.network
        if not network.send(self.id, to, name, (message, None), once=True) and network.link(self.id, to).cuts:
            self.on_cut(to)

    def _applied(self, effect: EntryApplied) -> None:
        if self.reaches(BEFORE_APPLY):
            return
        self._judge_to(effect.index)
        self.check_applied(effect)
        # The trace includes the store's digest, so two runs differ at the first entry where their
        # stores do.
        state = int.from_bytes(self.replica.store.chain[:8], "big", signed=True)
        self.world.trace.record(self.world.kernel.now, What.APPLIED, self.id, effect.index, state)
        self.observer.on_applied(effect.index)
        self.reaches(AFTER_APPLY)

    def _contradicted(self, effect: Contradicted | Diverged) -> None:
        # Any member may see a difference, so only one that has diverged is blamed.
        who = f"n{self.id} and the other members" if isinstance(effect, Diverged) else "the members"
        raise Violation(
            "members agree on their state [C5]",
            f"{who} report different states after entry {effect.index}",
            entry=effect.index,
        )

    def _judge_to(self, index: int) -> None:
        oracles = self.world.oracles
        seen = oracles.seen[self.id].applied_index
        oracles.on_apply(self.id, oracles.committed[seen - FIRST : index - FIRST])

    # ------------------------------------------------------------------ snapshots

    def save_snapshot(self) -> None:
        if self.raft is not None:
            self.replica.request_snapshot()
            self._requested = self.replica.saving

    def _space_snapshots(self, newest: bytes) -> None:
        """Delay the next snapshot until the log has grown by the size of the newest one."""
        if self.world.subject.machine.spaced_snapshots:
            self.replica.space_snapshots(len(newest))
            self._bounds.spacing = len(newest)

    def _snapshot_fails(self) -> bool:
        failure_ppm = self.world.subject.machine.snapshot_failure_ppm
        return not self.world.calm and self._snapshot_failures.chance(failure_ppm)

    def _save(self, effect: SaveSnapshot) -> None:
        replica = self.replica
        is_needed = effect.meta is self._requested or replica.raft.wants_snapshot or not replica.has_space
        self._bounds.on_snapshot(effect.meta.index, is_needed=is_needed)
        self._saving = True
        self.after(4 * self.disk.latency_ns(), partial(self._saved, effect))

    def _saved(self, effect: SaveSnapshot) -> None:
        incarnation = self.incarnation
        self._saving = False
        size = self.world.subject.machine.chunk_bytes
        content = b"".join(effect.view.chunks(size))  # read late, to test that the view is frozen
        self.check_snapshot(effect.meta.index, content)
        saved = not self._snapshot_fails() and self.disk.save_snapshot(effect.meta, content)
        if self.raft is None or self.reaches(Point.SNAPSHOT_SAVED):
            return
        self.observe()
        if saved:
            self.world.note("snapshot saved")
            self.observer.tell(EventKind.SNAPSHOT, f"has saved the snapshot to {effect.meta.index}")
            keep_from = self.replica.snapshot_saved(effect.meta)
            log = self.replica.raft.log
            self._log_share.on_saved(self.id, effect.meta.index, log.first_index, log.last_index)
            self._space_snapshots(content)
            self.disk.compact(keep_from)
        else:
            self.world.note("snapshot failed")
            self.observer.tell(EventKind.NOTE, f"could not save the snapshot to {effect.meta.index}")
            self._bounds.spacing = 0
            self.replica.snapshot_failed()
            if type(self.member) is WatchedMember:
                self.member.snapshot_failed_ms = self.now_ms
        if incarnation == self.incarnation:
            self.settle()

    def _load(self, effect: LoadSnapshot) -> None:
        self.after(4 * self.disk.latency_ns(), partial(self._loaded, effect.meta))

    def _loaded(self, meta: SnapshotMeta) -> None:
        store = self._store_of(self.loadable.pop(meta))
        self.check_restored(meta.index, store)
        if self.replica.loading == meta:
            self.world.oracles.on_install(self.id, meta)
            self.world.note_installed()
            self._bounds.on_loaded(meta.index)
            self.observer.tell(
                EventKind.SNAPSHOT, Note(f"installs the snapshot to {meta.index}", Trait.SNAPSHOT)
            )
        self._do(lambda: self._on_loaded(meta, store))

    def _on_loaded(self, meta: SnapshotMeta, store: JobStore) -> None:
        self.replica.snapshot_loaded(meta, store)
        self.member.on_state_replaced()
