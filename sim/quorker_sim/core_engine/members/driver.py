"""Simulates a machine that runs a member: crashes, timers, disk writes and messages.

It obeys the four rules of `quorker_core.raft.effects`, and is otherwise as unhelpful as a machine
can be: it crashes between any two effects, freezes, restarts within a millisecond and writes
slowly. A crash drops the core and all memory; the disk decides what it keeps. `node` runs bare Raft
members, `member_node` members with clients. It tells its `observer` about each step, and judges
nothing itself. It stands in for `quorker_transport.member.driver`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

from quorker_core.raft import effects as e
from quorker_core.raft.config import RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import InstallSnapshot, NodeId, SnapshotMeta, VoteResponse
from quorker_sim.cases.fault_rules import PAUSE_ENDED
from quorker_sim.cases.faults import DURABLE, PERSIST_ISSUED, RELEASED, Point
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.message_keys import name_of
from quorker_sim.core_engine.members.observer import Observer
from quorker_sim.core_engine.members.world import SimWorld
from quorker_sim.disks.record_disk import SimDisk, SnapshotState
from quorker_sim.sans_io.links import Delivery
from quorker_sim.sans_io.recording import inbox_for
from quorker_sim.stories.events import CRASHES, EventKind, Note
from quorker_sim.world.clock import NodeClock
from quorker_sim.world.kernel import Callback, ignore
from quorker_sim.world.units import MS

NO_TIMER: Final = 1 << 62  # later than any deadline
ANNOUNCING: Final = 1 << 62  # higher than any commit index
AT_SENDING: Final = frozenset({Point.BEFORE_SEND, Point.AFTER_SEND, Point.VOTED})

Performers: TypeAlias = dict[type, Callable[[Any], None]]
"""Maps each class of effects to the function that performs an effect of that class."""


class SimMember(ABC):
    """Simulates a member's machine, with a clock and a disk. `raft` is the running member's core,
    or None while the member is down."""

    def __init__(self, world: SimWorld, node_id: NodeId, clock: NodeClock, disk: SimDisk) -> None:
        self.world = world
        self.id = node_id
        self._kernel = world.kernel
        self._network = world.network
        self.observer = Observer(world, node_id, disk)
        self.clock = clock
        self.disk = disk
        self.raft: Raft | None = None
        self.incarnation = 0
        self.paused = False
        self.crawling = False  # true while a paused process runs for a moment
        self._catching_up = False  # true while a resumed process reads its inbox
        self.apply_ns = world.subject.machine.apply_ns  # the time that applying one batch takes
        self.on_read: Callable[[NodeId, int], None] = ignore
        self.now_ms = 0  # the time that was last passed to the core
        self.inbox = inbox_for(world.trace.story, is_batch=True)  # what arrived during a freeze
        # A snapshot from the leader is first received, then written to disk, and then loaded.
        self._received: dict[SnapshotMeta, SnapshotState] = {}  # not written yet
        self.loadable: dict[SnapshotMeta, SnapshotState] = {}  # written, but not loaded yet
        self._timer_ms = NO_TIMER
        self._timers = 0  # counts the timers that were set; only the last one fires
        self._armed = world.traps.armed
        self._is_lazy = world.subject.raft.lazy_commit
        # This is the last commit index sent to the followers, or `ANNOUNCING` while sending is
        # scheduled.
        self._announced_index = 0
        self._perform: Performers = {
            e.Send: self._send,
            e.Persist: self._persist,
            e.RoleChanged: self._role_changed,
            e.ReadReady: self._read_ready,
            e.ReadFailed: self.observer.on_read_failed,
            e.ConfigChanged: self._config_changed,
            e.DiskWentBack: self.observer.on_disk_went_back,
            e.RejoinChanged: self.observer.on_rejoin_changed,
            e.Fatal: self.observer.on_fatal,
            **self.performers(),
        }
        disk.on_durable = self._durable
        disk.on_flushed = self._flushed
        disk.on_failed = self._fsync_failed
        disk.on_broken = self._disk_broke

    @property
    def _running(self) -> Raft:
        assert self.raft is not None
        return self.raft

    # ------------------------------------------------------------------ what is replicated

    @property
    @abstractmethod
    def applied_index(self) -> int:
        """Return the last index applied to the state machine."""

    @abstractmethod
    def performers(self) -> Performers:
        """Return the functions for the effects that only this kind of member has."""

    @abstractmethod
    def boot(self) -> Raft:
        """Build the member's core from the data on its disk, and return the core."""

    @abstractmethod
    def forget(self) -> None:
        """Drop everything that the crashed process held in memory."""

    # These are called for every event, so a subclass may assign its core's methods to them.
    drain: Callable[[], Sequence[object]]  # the effects to perform now
    deadline: Callable[[], int | None]  # when `tick_core` has something to do, in the node's milliseconds
    observe_core: Callable[[int], None]

    @abstractmethod
    def tick_core(self, now_ms: int) -> None: ...

    @abstractmethod
    def work(self) -> bool:
        """Let the state machine do pending work, and return whether the core may have new
        effects."""

    @abstractmethod
    def save_snapshot(self) -> None:
        """Writes the state machine to disk, if it changed."""

    # ------------------------------------------------------------------ life and death

    def start(self) -> None:
        """Starts a process from the disk, if it is readable."""
        now = self._kernel.now
        self.observer.on_starting()
        is_open = self.disk.open()
        self.observer.on_disk_used()
        if not is_open:
            self._kernel.after(20 * MS, self._restart, self.incarnation)
            return
        self.now_ms = self.clock.monotonic_ms(now)
        raft = self.raft = self.boot()
        self.world.running.add(self.id)
        self.observer.on_started(raft, self.applied_index)
        self.settle()

    def crash(self, restart_after_ns: int | None, *, how: Note = CRASHES) -> None:
        """Kill the process, which loses its memory and restarts after `restart_after_ns`. The story
        tells its end with `verb`."""
        raft, self.raft = self.raft, None
        if raft is None:
            return
        self.incarnation += 1
        self._announced_index = 0
        if self.paused:
            self.world.note(PAUSE_ENDED)
        self.paused = False
        self._timer_ms = NO_TIMER
        self._timers += 1
        for memory in (self.inbox, self._received, self.loadable):
            memory.clear()
        self.forget()
        self.world.running.discard(self.id)
        for tell in self.world.on_ended:
            tell(self.id)
        self.observer.on_crashed(raft, self.disk.crash(), restart_after_ns, how)
        if restart_after_ns is not None:
            self._kernel.after(restart_after_ns, self._restart, self.incarnation)

    def stop(self, restart_after_ns: int) -> None:
        """Stop the process as an operator would. A member without a job store has nothing to
        release, so it just crashes."""
        self.crash(restart_after_ns)

    def _restart(self, call: Callback) -> None:
        if self.raft is None and call.payload == self.incarnation:
            self.start()

    def pause(self) -> None:
        """Freezes the process. Network buffers fill, and the disk finishes its writes."""
        self.paused = self.raft is not None
        if self.paused and not self.crawling:
            self.observer.tell(EventKind.PAUSE, "is frozen")

    def resume(self) -> None:
        """Resume a frozen process. It handles everything that arrived meanwhile as one batch, as
        the real event loop does."""
        if not self.paused:
            return
        self.paused = False
        if not self.crawling:
            self.observer.tell(EventKind.RESUME, "resumes")
        inbox = list(self.inbox)
        self.inbox.clear()
        self._catching_up = True
        for arrived in inbox:
            if self.raft is not None:
                arrived()
        self._catching_up = False
        self.observer.on_inbox_read()
        if self.raft is not None:
            self._tick(self.raft)
        self.observer.on_caught_up()

    def crawl(self, events: int) -> None:
        """Handles a few waiting events, reads the clock and freezes again, like a starved
        process."""
        waiting = self.inbox[events:]
        del self.inbox[events:]
        self.crawling = True
        self.resume()
        if self.raft is not None:
            self.inbox[:0] = waiting
            self.pause()
        self.crawling = False

    def raft_config(self) -> RaftConfig:
        knobs: RaftKnobs = self.world.subject.raft
        return RaftConfig(
            node_id=self.id,
            election_timeout=knobs.election_ms,
            heartbeat_interval=knobs.heartbeat_ms,
            seed=self.world.case.seed,
            incarnation=self.incarnation,
            pre_vote=knobs.pre_vote,
            check_quorum=knobs.check_quorum,
            max_append_bytes=knobs.max_append_bytes,
            max_inflight_messages=knobs.max_inflight_messages,
            max_uncommitted_bytes=knobs.max_uncommitted_bytes,
            disable_proposal_forwarding=not knobs.forwarding,
            max_inflight_bytes=knobs.max_inflight_bytes,
            max_committed_bytes_per_apply=knobs.max_apply_bytes,
            lazy_commit=knobs.lazy_commit,
        )

    # ------------------------------------------------------------------ inputs

    def deliver(self, item: Delivery) -> None:
        """Receive a message from the network, with its snapshot's content."""
        raft = self.raft
        if raft is None:
            return
        if self.paused:
            self.inbox.append(lambda: self.deliver(item))
            return
        message, state = item
        if type(message) is InstallSnapshot:
            self._received[message.snapshot] = state
            if self.reaches(Point.SNAPSHOT_RECEIVED):
                return
        now_ms = self.clock.monotonic_ms(self._kernel.now)  # `observe`, inlined for speed
        if now_ms != self.now_ms:
            self.now_ms = now_ms
            self.observe_core(now_ms)
        raft.step(message)
        self.settle()

    def ask(self, question: Callable[[Raft], None]) -> bool:
        """Call `question` with the Raft core and perform the effects. Return False, without the
        call, if the process is down or frozen."""
        if self.raft is None or self.paused:
            return False
        self.observe()
        question(self.raft)
        self.settle()
        return True

    def read(self, context: int) -> bool:
        self.observer.on_read_began(context)
        return self.ask(lambda raft: raft.read(context))

    def after(self, delay_ns: int, act: Callable[[], object]) -> None:
        """Call `act` after `delay_ns`, unless the process has crashed by then. A frozen process
        makes the call when it resumes."""
        incarnation = self.incarnation

        def do(call: Callback) -> None:
            if incarnation != self.incarnation:
                return
            if self.paused:
                self.inbox.append(lambda: do(call))
            else:
                act()

        self._kernel.after(delay_ns, do)

    def later(self, delay_ns: int, question: Callable[[Raft], None]) -> None:
        """Give the core an input after a delay. It never arrives during an effect, or after a
        restart."""
        self.after(delay_ns, partial(self.ask, question))

    def observe(self) -> None:
        """Tell the core the time, without firing its timers. `_timer` fires them later, so that
        messages which have already arrived are handled first."""
        now_ms = self.clock.monotonic_ms(self._kernel.now)
        if now_ms != self.now_ms:
            self.now_ms = now_ms
            self.observe_core(now_ms)

    def _timer(self, call: Callback) -> None:
        if call.payload != self._timers:
            return
        self._timer_ms = NO_TIMER
        if self.paused:
            return  # `resume` reads the clock
        self.observer.on_timer()
        self._tick(self._running)

    def _tick(self, raft: Raft) -> None:
        self.observe()
        oldest = self.disk.oldest_issued_ms
        if oldest is not None:
            raft.disk_latency(self.now_ms - oldest)
        self.tick_core(self.now_ms)
        self.settle()

    def _arm(self, deadline: int) -> None:
        """Schedule the timer for `deadline`, replacing any timer that was set before."""
        self._timer_ms = deadline
        self._timers += 1
        kernel = self._kernel
        wait_ns = self.clock.true_ns(deadline) - kernel.now
        kernel.after(max(0, wait_ns), self._timer, self._timers)

    # ------------------------------------------------------------------ effects

    def settle(self) -> None:
        """Performs effects and applies entries until the core is quiet."""
        raft = self.raft
        assert raft is not None
        observer = self.observer
        perform = self._perform
        while True:
            observer.on_step(raft)
            if self._catching_up:
                return
            effects = self.drain()
            if observer.has_story:  # checked here, to save a function call for each event
                observer.on_drained(raft)
            for effect in effects:
                perform[type(effect)](effect)
                if self.raft is not raft:
                    return
            again = self.work()  # only this step can give the core new effects
            if self.raft is not raft:
                return
            if not again and not (effects and self._is_lazy and _leader_must_apply(raft)):
                break
        self._set_timers(raft)

    def _set_timers(self, raft: Raft) -> None:
        if self._is_lazy and raft.leader == self.id and raft.commit_index > self._announced_index:
            self._announced_index = ANNOUNCING
            self.later(self.world.subject.raft.announce_ms * MS, self._announce_commit)
        deadline = self.deadline()
        if deadline is not None and deadline < self._timer_ms:
            self._arm(deadline)

    def _announce_commit(self, raft: Raft) -> None:
        self._announced_index = raft.commit_index
        for peer in raft.peers:
            raft.announce_commit(peer)

    def reaches(self, point: Point) -> bool:
        """Count a visit to this crash point, and return whether a planned crash (a trap) happened
        there."""
        if point not in self._armed:
            return False
        trap = self.world.traps.reach(point, self.id)
        if trap is not None:
            self.crash(trap.for_ns)
        return trap is not None

    def _send(self, effect: e.Send) -> None:
        self.observer.on_send(effect.message)
        if self._armed:
            self._release(effect)
        else:
            self._transmit(effect)

    def _release(self, effect: e.Send) -> None:
        """Send a message. The member may crash before or after sending."""
        if AT_SENDING.isdisjoint(self._armed):
            self._transmit(effect)
        elif not self.reaches(Point.BEFORE_SEND):
            self._transmit(effect)
            message = effect.message
            voted = type(message) is VoteResponse and message.granted and not message.pre_vote
            self.reaches(Point.VOTED if voted else Point.AFTER_SEND)

    def _transmit(self, effect: e.Send) -> None:
        message = effect.message
        if type(message) is InstallSnapshot:
            self._transmit_snapshot(effect.to, message)
        elif (
            not self._network.send(self.id, effect.to, name_of(message), (message, None))
            and self._network.link(self.id, effect.to).cuts
        ):
            self.on_cut(effect.to)

    def on_cut(self, peer: NodeId) -> None:
        """Handle a message that cannot be sent because the link to `peer` is cut."""
        self.on_connection_lost(peer)

    def on_connection_lost(self, peer: NodeId) -> None:
        """Notify the core, a moment later, that the connection to `peer` is lost."""
        self.later(MS, lambda raft: raft.peer_unreachable(peer))

    def _transmit_snapshot(self, to: NodeId, message: InstallSnapshot) -> None:
        if self.disk.durable.snapshot != message.snapshot:
            self.later(MS, lambda raft: raft.snapshot_status(to, False))
            return
        state = self.disk.load_snapshot()
        delay_ns = self.disk.latency_ns()
        if self.raft is None:
            return
        arrives = self._network.send(self.id, to, name_of(message), (message, state), delay_ns)
        self.later(delay_ns + MS, lambda raft: raft.snapshot_status(to, arrives))

    def _role_changed(self, effect: e.RoleChanged) -> None:
        self.observer.on_role_changed(effect, self._running)
        if effect.role is e.Role.LEADER:
            self.reaches(Point.ELECTED)

    def _config_changed(self, effect: e.ConfigChanged) -> None:
        self.observer.on_config_changed(effect, self._running)

    def _read_ready(self, effect: e.ReadReady) -> None:
        if self.observer.on_read_ready(effect):
            self.on_read(self.id, effect.context)

    # ------------------------------------------------------------------ the disk lane

    def _persist(self, record: e.Persist) -> None:
        state = None if record.snapshot is None else self._received.pop(record.snapshot, None)
        self.observer.on_persist(record, self._running, state)
        self.disk.submit(record, state, self.now_ms)
        self.reaches(PERSIST_ISSUED)

    def _durable(self, record: e.Persist, problem: str) -> None:
        """Send the messages that waited for this record, now or when a frozen process resumes."""
        self.observer.on_durable(record, problem)
        if record.snapshot is not None:
            self.loadable[record.snapshot] = self.disk.durable.state
        if self.paused:
            self.inbox.append(lambda: self._release_all(record.then))
        elif record.then:
            self._release_all(record.then)

    def _release_all(self, sends: tuple[e.Send, ...]) -> None:
        raft = self.raft
        if self.reaches(DURABLE):
            return
        for send in sends:
            self._release(send)
            if self.raft is not raft:
                return

    def _flushed(self, seq: int) -> None:
        self.observer.on_flushed(seq)
        if self.paused:
            self.inbox.append(lambda: self._flushed(seq))
            return
        if self.reaches(RELEASED):
            return
        self.observer.on_notified_durable()
        self.observe()
        assert self.raft is not None
        self.raft.persisted(seq)
        self.settle()

    def _fsync_failed(self, record: e.Persist) -> None:
        """Report a failed fsync to the core, let the core send its last messages, and crash the
        process."""
        self.observer.on_fsync_failed(record)
        self.ask(lambda raft: raft.persist_failed(record.seq, "fsync failed"))
        self.crash(20 * MS)

    def _disk_broke(self) -> None:
        """Crash the process because it can no longer trust its disk."""
        self.observer.on_disk_broke()
        self.crash(20 * MS)


def _leader_must_apply(raft: Raft) -> bool:
    """Return whether this member is the leader and has committed entries that it has not begun to
    apply. As in the real driver, a leader then collects the core's effects again at once, while a
    follower may wait for its next input."""
    return raft.commit_index > raft.applying_index and raft.leader == raft.node_id


def leader_of[MemberT: SimMember](nodes: Mapping[NodeId, MemberT]) -> MemberT | None:
    """Return the running leader of the highest term."""
    leading = [
        (raft.term, node.id)
        for node in nodes.values()
        if (raft := node.raft) is not None and raft.role is e.Role.LEADER
    ]
    return nodes[max(leading)[1]] if leading else None
