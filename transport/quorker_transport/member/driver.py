"""Performs what a member decides, on a real disk, network and clock.

The core does no I/O. Other tasks pass it messages and commands, and then wake the driver. The
driver pumps: it drains the member's effects and performs them until none is left. Each round has
this order:

* Messages to other members leave first, so that followers write while the leader does.

* Replies and notices go to clients.

* All pending writes become durable with one fsync. The more arrives during an fsync, the more
  shares the next one.

* Only then do the messages leave that promise durability, such as votes and acknowledgements.
  Safety depends on this step; `quorker_core.raft.effects` has the rules.

Writes normally block the event loop, which is faster than a thread. While the disk is busy with a
snapshot they run in a thread, and pumps continue without them (decision 16). A write that finds the
disk full had no effect, and is tried again. Any other disk error ends the member.

The rest of this module saves wake-ups, and affects only latency. A follower learns of a commit with
the next append or tick. The leader announces a commit eagerly only to followers where a client
waits (decision 13). `pump_now` and `pump_for_caller` pump in the calling task, instead of waking
the driver's task.

`run_timer` supplies the time, seals an idle log, allocates the next segment and checks the free
space. The simulator's twin of this module is `quorker_sim.members.host`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from operator import attrgetter
from typing import Any, Final, Protocol

import trio

from quorker_core.counts import FAST, Histogram
from quorker_core.disk.filesystem import DiskFull
from quorker_core.errors import EXIT_CORRUPT, QuorkerError
from quorker_core.jobs.commands.urgency import is_renewal
from quorker_core.member.disk_trouble import SLOW_WRITE_MS
from quorker_core.member.divergence import Contradicted, Diverged
from quorker_core.member.effects import Applied, Forward, LevelNeeded, LoadSnapshot, SaveSnapshot
from quorker_core.member.member import (
    HANDLED,
    ClientMessage,
    Member,
    Notices,
    RefuseForwarded,
    Replies,
    SendToClient,
    WaitOver,
)
from quorker_core.member.reads import Wait
from quorker_core.raft.effects import (
    ConfigChanged,
    DiskWentBack,
    Fatal,
    LeaderChanged,
    Persist,
    RejoinChanged,
    RoleChanged,
    Send,
)
from quorker_core.raft.log import entries_bytes
from quorker_core.raft.messages import NOBODY, InstallSnapshot, Message, NodeId
from quorker_core.wire.requests import PeerMessage
from quorker_transport.clock import monotonic_ms, wall_ms
from quorker_transport.directory.disk_thread import POLL_SECONDS, DiskCall, DiskThread
from quorker_transport.machine import this_machine
from quorker_transport.member.history import History
from quorker_transport.member.replay_watch import DigestDisk, ReplayWatch
from quorker_transport.threads import in_thread

log = logging.getLogger("quorker.transport.node")

SEAL_AFTER_MS: Final = 50
FULL_DISK_PAUSE_SECONDS: Final = 1.0
FULL_DISK_RETRY_MS: Final = 100
SPACE_CHECK_MS: Final = 500
TICK_MS_MAX: Final = 25
PUMP_ROUNDS_MAX: Final = 8  # then other tasks run
DEFERRED_BYTES: Final = 6_000  # more would delay the next append
PAUSE_MS: Final = 5
EAGER_COMMIT_MS: Final = 250  # whoever waits longer than this hardly notices a tick
_SESSION: Final = attrgetter("session")


class InvariantBroken(QuorkerError):
    """The core found its own state impossible. This node stops and keeps its files."""


class StateDiverged(QuorkerError):
    """This member's state differs from the majority's. It stops and keeps its files."""

    exit_code = EXIT_CORRUPT


class Links(Protocol):
    """Sends to other members. Never blocks, and may drop messages."""

    def is_up(self, peer: NodeId) -> bool: ...

    def send(self, to: NodeId, message: Message) -> None: ...

    def forward(self, to: NodeId, group: bytes) -> None: ...

    def send_now(self, to: NodeId, record: PeerMessage) -> bool: ...

    def flush(self) -> None:
        """Send all messages since the last flush, except append responses that repeat the last
        one."""
        ...

    def flush_late(self) -> None:
        """Send all messages, including the answers that `flush` holds back."""
        ...


class Snapshots(Protocol):
    """Moves snapshots in the background."""

    disk_thread: DiskThread

    def save(self, effect: SaveSnapshot) -> None: ...

    def load(self, effect: LoadSnapshot) -> None: ...

    def send(self, message: InstallSnapshot) -> None: ...


class LogDisk(DigestDisk, Protocol):
    """The part of the disk that the drive loop uses."""

    def write(self, batch: Sequence[Persist]) -> None: ...

    def seal(self) -> None: ...

    def need_level(self, level: int) -> None: ...

    @property
    def wants_prepare(self) -> bool: ...

    def prepare(self) -> None: ...

    @property
    def is_low(self) -> bool: ...

    @property
    def segment(self) -> int: ...


class Client(Protocol):
    """Owns sessions: a connection, or the callers in this process."""

    def deliver(self, message: ClientMessage) -> None: ...


class Owner(Protocol):
    """Describes what the driver needs from its `Node`, which submits the commands of this process
    and logs events for operators."""

    def flush(self) -> None:
        """Pass the callers' commands to the member."""
        ...

    def read_peers(self) -> None:
        """Pass on the messages of other members that have arrived."""
        ...

    def take_answered(self) -> bool:
        """Return whether callers were answered since the last call: they may submit more."""
        ...

    def tick(self, now_ms: int) -> None: ...

    def on_disk_went_back(self, effect: DiskWentBack) -> None: ...

    def on_rejoin_changed(self, effect: RejoinChanged) -> None: ...

    def on_contradicted(self, effect: Contradicted) -> None: ...

    def on_level_needed(self, level: int, /) -> None:
        """Announce the level to other members, and disconnect those that do not support it."""
        ...

    def trouble_with(self, peer: NodeId) -> str:
        """Return why that member cannot be reached, "" if it can."""
        ...


class Driver:
    """Runs one member. `wake` requests a pump. `run` and `run_timer` each need a task."""

    def __init__(
        self, member: Member[Client], disk: LogDisk, links: Links, snapshots: Snapshots, owner: Owner
    ) -> None:
        self.member = member
        self.replica = member.replica
        self.disk = disk
        self.links = links
        self.owner = owner
        self.changed = trio.Event()  # replaced at each change of role, leader, members or state
        self.history = History(member, owner.trouble_with)
        self.replay_watch = ReplayWatch(self.replica, disk)
        self.loop_late_ms_max = 0
        self.waiting = 0  # calls of `wait`
        self.fsync_seconds = Histogram(FAST)
        self.commit_seconds = Histogram(FAST)  # of one write at a time
        self._timed_index = 0  # the last entry of that write, 0 for none
        self._timed_at = 0.0
        self._snapshots = snapshots
        self._disk_thread = snapshots.disk_thread
        self._late: tuple[DiskCall[None], list[Persist], float] | None = None  # a write, and its start
        self._woken = False
        self._failure: Exception | None = None
        self._parked: trio.lowlevel.Task | None = None
        self._unwritten: list[Persist] = []
        self._outbox: list[SendToClient[Client]] = []
        self._sent_ms = self._written_ms = self._eager_until_ms = 0
        self._full_since_ms = self._write_at_ms = self._deferred_bytes = 0
        self._space_checked_ms = self._segment = 0
        self._is_low = self._is_preparing = False
        self._sealed = True
        self._sent_one_reply = self._is_reading = False
        self._context: Context | None = None  # of `run`, while it runs
        self._eager_peers: dict[NodeId, int] = {}  # followers where somebody waits, and until when
        self._perform = self._performers()

    def _performers(self) -> dict[type[Any], Callable[[Any], object]]:
        links, snapshots, owner = self.links, self._snapshots, self.owner
        return {
            Send: self._send,
            Persist: self._unwritten.append,
            Forward: self._forward,
            RefuseForwarded: lambda effect: links.send_now(effect.to, effect.refused),
            SendToClient: self._outbox.append,
            WaitOver: lambda effect: effect.wait.done(),
            SaveSnapshot: snapshots.save,
            LoadSnapshot: snapshots.load,
            RoleChanged: self._change,
            LeaderChanged: self._change,
            ConfigChanged: self._change,
            RejoinChanged: owner.on_rejoin_changed,
            DiskWentBack: owner.on_disk_went_back,
            Contradicted: owner.on_contradicted,
            LevelNeeded: self._need_level,
            Diverged: _raise_diverged,
            Fatal: _raise_fatal,
            **dict.fromkeys(HANDLED, _ignore),
            Applied: self._on_applied,
        }

    # ------------------------------------------------------------------ for other tasks

    @property
    def connected(self) -> list[NodeId]:
        """Return the members that this one can reach."""
        return [node for node in self.replica.raft.configuration.members() if self.links.is_up(node)]

    async def wait(self, wait: Wait) -> None:
        """Wait until the condition that `wait` describes is met, such as an applied log index."""
        event = trio.Event()
        wait.done = event.set
        if not self.member.waits.begin(wait):
            self.wake()
            self.waiting += 1
            try:
                await event.wait()
            except BaseException:
                self.member.waits.cancel(wait)
                raise
            finally:
                self.waiting -= 1

    async def hand_over(self, *to: NodeId) -> bool:
        """Transfer leadership to one of these voters, by default to the most up-to-date one that is
        connected. True if this member no longer leads."""
        if self.replica.is_leader and self.member.hand_over(to or self.connected):
            self.wake()
            with trio.move_on_after(self.replica.config.raft.election_timeout / 1000):
                while self.replica.is_leader:
                    await self.changed.wait()
        return not self.replica.is_leader

    def on_state_replaced(self) -> None:
        """Notify the member and the waiting tasks that a snapshot has replaced the state
        machine."""
        self.member.on_state_replaced()
        self._change(None)

    def announce_eagerly(self, peer: NodeId) -> None:
        """Announce commits to this peer at once for a while, because its clients wait (decision
        13)."""
        if peer not in (NOBODY, self.replica.node_id):
            self._eager_peers[peer] = self.replica.now_ms + EAGER_COMMIT_MS

    def _announce_commit(self) -> None:
        """Send the commit index to the followers whose clients wait. Others get it at the next
        tick."""
        if self._eager_peers:
            for peer in self._eager_peers:
                self.replica.announce_commit(peer)
            if (
                self.replica.raft.needs_drain
                and self._perform_effects()
                and (self._unwritten or self._outbox)
            ):
                self.wake()

    def _forward(self, effect: Forward) -> None:
        if not is_renewal(effect.group):
            self._eager_until_ms = self.replica.now_ms + EAGER_COMMIT_MS
        self.links.forward(effect.to, effect.group)

    def _need_level(self, effect: LevelNeeded) -> None:
        with self._disk_thread.turn:
            self.disk.need_level(effect.level)
        self.owner.on_level_needed(effect.level)

    def _on_applied(self, effect: Applied) -> None:
        """Log the finished jobs, and announce this commit at once to the followers whose clients
        get a job or lock from it."""
        if effect.outcome.finished and log.isEnabledFor(logging.DEBUG):
            for job in filter(None, map(self.replica.store.jobs.get, effect.outcome.finished)):
                log.debug("job %s of task %r is %r", job.id, job.spec.task, job.state)
        connected_through = self.replica.connected_through
        if connected_through and effect.outcome.notices:
            for session_id in set(map(_SESSION, effect.outcome.notices)):
                self.announce_eagerly(connected_through.get(session_id, NOBODY))

    def _change(self, effect: object) -> None:
        self.links.flush_late()  # before a removed member loses its connection
        match effect:
            case RoleChanged():
                self.history.on_role(effect)
            case LeaderChanged():
                self.history.on_leader(effect)
            case ConfigChanged():
                self.history.on_members(effect)
            case _:
                pass
        changed, self.changed = self.changed, trio.Event()
        changed.set()

    # ------------------------------------------------------------------ the loop

    def wake(self) -> None:
        self._woken = True
        if self._parked is not None:
            task, self._parked = self._parked, None
            trio.lowlevel.reschedule(task)

    def pump_now(self, *, has_entries: bool = False) -> None:
        """Perform pending effects in the calling task, which saves a round of the event loop.

        `has_entries` says that the task has just received log entries. Applying them may then be
        deferred, if no local caller waits for a commit (see `pump`).
        """
        if self._is_reading:
            return
        if self._parked is None:
            self.wake()
            return
        may_defer = has_entries and not self.waiting and self.replica.now_ms >= self._eager_until_ms
        try:
            if self.pump(may_defer=may_defer):
                self._announce_commit()
        except Exception as error:  # noqa: BLE001  # raised again by `run`
            self._failure, self._context = error, None
            self.wake()

    @trio.lowlevel.enable_ki_protection
    def pump_for_caller(self) -> None:
        """Pump in the task of a caller, which saves a round of the event loop. Only wake the driver
        if other callers were just answered, because their next commands can share the entry."""
        if self._context is not None and (self._sent_one_reply or monotonic_ms() > self._sent_ms + PAUSE_MS):
            self._context.run(self.pump_now)  # not in that of a job
        else:
            self.wake()

    async def run(self) -> None:
        """Pump when woken, until cancelled or until an error ends this node."""
        self._context = copy_context()
        try:
            await self._pump_when_woken()
        finally:
            self._context = None
            self.replay_watch.tick()
            if self._late is not None:
                await self._late[0].wait()

    async def _pump_when_woken(self) -> None:
        while True:
            if self._late is not None:
                await trio.sleep(POLL_SECONDS)
            elif not self._woken:
                self._parked = trio.lowlevel.current_task()
                await trio.lowlevel.wait_task_rescheduled(self._unpark)
            if self._failure is not None:
                raise self._failure
            self._woken = False
            if self.pump() and self._eager_peers:
                await self._wait_for_callers()
            elif self._woken:
                await trio.lowlevel.checkpoint()

    async def _wait_for_callers(self) -> None:
        """Let answered callers submit first, as their commands can carry the commit index.

        trio runs ready tasks in either order, so each caller has run only after the second
        checkpoint.
        """
        await trio.lowlevel.checkpoint()
        if not self._woken:
            await trio.lowlevel.checkpoint()
        if not self._woken:
            self._announce_commit()

    def _unpark(self, _: object) -> trio.lowlevel.Abort:
        self._parked = None
        return trio.lowlevel.Abort.SUCCEEDED

    async def run_timer(self) -> None:
        """Wake the loop when something is due, and seal the log when it is idle."""
        async with trio.open_nursery() as nursery:
            await self._keep_time(nursery)

    async def _keep_time(self, nursery: trio.Nursery) -> None:
        while True:
            now = monotonic_ms()
            wait = max(1, min(TICK_MS_MAX, self.member.next_deadline() - now))
            await trio.sleep(wait / 1000)
            after = monotonic_ms()
            late = after - now - wait
            self.loop_late_ms_max = max(self.loop_late_ms_max, late)
            self.history.check(after, late, self.fsync_seconds)
            self.owner.tick(after)
            self.replay_watch.tick()
            self._eager_peers = {peer: until for peer, until in self._eager_peers.items() if until > after}
            if self.replica.is_leader and after > self._written_ms + PAUSE_MS:  # else entries follow
                for peer in self.replica.raft.peers:
                    self.replica.announce_commit(peer)
            self.links.flush_late()
            if not self._sealed and after - self._written_ms >= SEAL_AFTER_MS and self._late is None:
                self._sealed = True
                if self._disk_thread.is_needed(after):
                    nursery.start_soon(self._disk_thread.run, self.disk.seal)
                else:
                    self._seal_on_loop()
            if not self._is_preparing and self.disk.wants_prepare:
                self._is_preparing = True
                nursery.start_soon(self._prepare_segment)
            if after - self._space_checked_ms >= SPACE_CHECK_MS:
                self._check_space(after)
            self.wake()

    def _seal_on_loop(self) -> None:
        began_ms = monotonic_ms()
        self.disk.seal()
        if (took_ms := monotonic_ms() - began_ms) >= SLOW_WRITE_MS:
            self._on_slow_write(took_ms)

    async def _prepare_segment(self) -> None:
        """Allocate the next log file in a thread, as zeroing it takes too long for the loop."""
        try:
            await in_thread(self.disk.prepare)
        except DiskFull:
            await trio.sleep(FULL_DISK_PAUSE_SECONDS)
        self._is_preparing = False
        self._check_space(monotonic_ms())

    def _check_space(self, now_ms: int) -> None:
        self._space_checked_ms = now_ms
        low = self.disk.is_low
        if low != self._is_low:
            self._is_low = low
            self.replica.disk_space(low=low)

    def pump(self, *, may_defer: bool = False) -> bool:
        """Perform effects until there are none, or until other tasks should run.

        Return True if callers in this process were answered, because their next commands may carry
        the commit index to the followers.

        Pass `may_defer` if no local caller waits for a commit. The pump then stops after a write,
        and the entries are applied by the next tick. Applying several together takes half the time.
        """
        if not may_defer:  # else the leader has just sent a message
            self.replica.tick(monotonic_ms(), wall_ms())
        raft, deferred, self._deferred_bytes = self.replica.raft, self._deferred_bytes, 0
        for number in range(PUMP_ROUNDS_MAX):
            if number > 1 and raft.applying_paused:  # a long log, chunk by chunk
                break
            has_effects = self._perform_effects()
            if self._outbox:
                self._send_to_clients()
            written = self._unwritten[-1].entries if self._unwritten else ()
            has_tried = bool(self._unwritten) and self._write()
            if has_tried and may_defer and (deferred := deferred + entries_bytes(written)) < DEFERRED_BYTES:
                self._deferred_bytes = deferred
                return False
            if not has_effects and not has_tried:
                answered = self.owner.take_answered()
                if not answered:
                    self._announce_commit()
                return answered
        self.wake()
        return False

    def _perform_effects(self) -> bool:
        """Perform the effects, but only queue writes and client messages. Return False if there are
        no effects."""
        self.owner.flush()
        effects = self.member.drain()
        if self._timed_index:
            self._time_commit()
        if not effects:
            return False
        for effect in effects:
            self._perform[type(effect)](effect)
        self.links.flush()
        return True

    def _send_to_clients(self) -> None:
        """Deliver the queued client messages. Notices normally follow replies. After a pause they
        go first, because no caller is then waiting to send its next command."""
        last, before_ms, self._sent_ms = self._outbox[-1].client, self._sent_ms, self.replica.now_ms
        if type(self._outbox[-1].message) is Notices:
            self._eager_until_ms = self._sent_ms + EAGER_COMMIT_MS
        if self._outbox[0].client is not last and self._sent_ms > before_ms + PAUSE_MS:
            self._outbox.sort(key=lambda effect: effect.client is not last)
        message = self._outbox[0].message
        self._sent_one_reply = (
            len(self._outbox) == 1 and type(message) is Replies and len(message.replies) == 1
        )
        for effect in self._outbox:
            effect.client.deliver(effect.message)
        self._outbox.clear()

    def _write(self) -> bool:
        """Make all writes durable with one fsync.

        False if the write is late, or the disk was full a moment ago. Each pump calls this: a
        replica whose writes all wait has no effects, so only the clock triggers a retry.
        """
        now_ms, disk_thread = self.replica.now_ms, self._disk_thread
        if now_ms < self._write_at_ms:
            return False
        call, writes, began = self._late or (None, self._unwritten[:], this_machine().perf_counter())
        if call is None and disk_thread.is_needed(now_ms):
            call = disk_thread.begin(self.disk.write, writes)
        if call is not None and not call.is_over():
            self._late = call, writes, began
            self.replica.disk_latency(round((this_machine().perf_counter() - began) * 1000))
            self.wake()
            return False
        self._late = None
        try:
            if call is None:
                self.disk.write(writes)
            else:
                call.result()
        except DiskFull:
            self._on_disk_full()
            return True  # the replica may have new effects
        self._on_written(writes, began)
        return True

    def _on_written(self, writes: list[Persist], began: float) -> None:
        """Send what waited for these writes (rule 1 of `raft.effects`)."""
        took = this_machine().perf_counter() - began
        for persist in writes:
            for send in persist.then:
                self._send(send)
        self.links.flush()
        self.fsync_seconds.add(took)
        if took * 1000 >= SLOW_WRITE_MS:
            self._on_slow_write(round(took * 1000))
        is_leader = self.replica.is_leader
        if is_leader and not self._timed_index:
            self._timed_index, self._timed_at = self.replica.raft.last_index, began
        del self._unwritten[: len(writes)]
        self._full_since_ms = 0
        if self.disk.segment != self._segment:  # a fast writer can fill a disk between two checks
            self._segment = self.disk.segment
            self._check_space(self.replica.now_ms)
        self._sealed, self._written_ms = False, self.replica.now_ms
        self.replica.persisted(writes[-1].seq)
        if is_leader:  # followers may have answered during the fsync
            self._is_reading = True
            self.owner.read_peers()
            self._is_reading = False

    def _on_slow_write(self, took_ms: int) -> None:
        self.member.on_slow_write(took_ms, monotonic_ms())
        self.history.on_slow_write(took_ms)

    def _time_commit(self) -> None:
        """Record the commit latency of the timed write, or drop it if this member no longer
        leads."""
        if not self.replica.is_leader:
            self._timed_index = 0
        elif self.replica.raft.commit_index >= self._timed_index:
            self.commit_seconds.add(this_machine().perf_counter() - self._timed_at)
            self._timed_index = 0

    def _on_disk_full(self) -> None:
        """Retry the write later, as it had no effect. A leader steps down if this lasts."""
        now = self.replica.now_ms
        self._full_since_ms = self._full_since_ms or now
        self._write_at_ms = now + FULL_DISK_RETRY_MS
        self.replica.disk_latency(now - self._full_since_ms)
        self._check_space(now)

    def _send(self, effect: Send) -> None:
        message = effect.message
        if type(message) is InstallSnapshot:
            self._snapshots.send(message)
        else:
            self.links.send(effect.to, message)


def _ignore(effect: object) -> None: ...


def _raise_fatal(effect: Fatal) -> None:
    raise InvariantBroken(f"{effect.invariant}: {effect.detail}")


def _raise_diverged(effect: Diverged) -> None:
    raise StateDiverged(f"{effect}. Its files are kept. Restart it with an empty directory and --rejoin")
