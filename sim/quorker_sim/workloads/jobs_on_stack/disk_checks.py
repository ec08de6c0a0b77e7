"""Checks how each real member treats its disk, in a `disk_trial`.

A cluster of three hides most mistakes of one member from its clients. So these checks look at the
member itself: what it finds at its start, what its messages promise, and which duties it has.
A duty is work that is due, such as a seal. Only the time counts in which the member could do it.
"""

# pyright: reportPrivateUsage=false
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import trio

from quorker_core.disk.filesystem import TEMPORARY
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import AppendResponse, Entry, Message, VoteResponse
from quorker_core.wire.requests import PeerMessage, SnapshotBegin, SnapshotChunk, SnapshotResult
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.promised_times import SEAL_SECONDS
from quorker_sim.cluster.stories.words import format_message
from quorker_sim.disks.file_disk import FINAL_FSYNC, SERVED
from quorker_sim.oracles.raft_checks import has_a_say
from quorker_sim.stack_engine.faults import is_receiving
from quorker_sim.stack_engine.loop import JumpingClock
from quorker_sim.stack_engine.slow_syncs import MemberProcess
from quorker_sim.stack_engine.stack import AGREED, Stack
from quorker_sim.workloads.jobs_on_stack.small_limits import CLAIM_ENTRIES
from quorker_sim.world.crash_states import UNLIMITED
from quorker_sim.world.units import MS
from quorker_sim.world.violation import About, Violation
from quorker_transport.directory import snapshot_sender
from quorker_transport.member.identity import announced
from quorker_transport.member.node import Node

TENDED: Final = "members look after their disks"
SEALED: Final = "writes are sealed in time"
NO_NEW_JOBS: Final = "a full leader makes no jobs"
POLL_SECONDS: Final = 0.05
AT_ONCE: Final = 0.3  # seconds for work that needs a few disk calls, or one retry
PERIODIC: Final = 1.3  # seconds for work that a member begins within one second
HAND_OVER: Final = 1.5
VERY_SLOW_NS: Final = 100 * MS  # twice the lowered duration of a slow write
SLOW_SYNCS: Final = 15  # So many of them take over twice the time after which a disk counts as slow.
SNAPSHOTS_KEPT: Final = 2


class Duty(NamedTuple):
    oracle: str
    seconds: float
    work: str


class DiskChecks:
    """Watches all members of a run."""

    def __init__(self, stack: Stack) -> None:
        self.stack = stack
        self.watches: dict[str, MemberWatch] = {}  # of the newest process that has read its disk
        self.made_when_full: set[tuple[int, int]] = set()  # the index and term of log entries
        self.confirmed: dict[tuple[int, int], int] = {}  # bytes, by the sender and number of a transfer
        self.has_one_fault = sum(each.kind is not FaultKind.CAMPAIGN for each in stack.world.case.plan) == 1
        self._jobs: set[str] = set()

    def watch(self, process: MemberProcess, node: Node) -> None:
        former = self.watches.get(process.name)
        self.watches[process.name] = MemberWatch(self, process, node)
        if former and former.process.stopping.is_set() and former.has_diverged:
            self.watches[process.name].differed_at = former.node.replica.store.applied_index
        with process.judging():
            self._check_start(process, node, former.applied if former else 0)

    def _check_start(self, process: MemberProcess, node: Node, applied: int) -> None:
        name = process.name
        harm = process.computer.harm
        raft = node.replica.raft
        if raft.rejoining is None and raft.last_index < applied and not harm.is_replaced:
            problem = f"{name} restarts as a voter without entry {applied}, which it had already applied"
            raise Violation(
                SERVED if harm.damage else "acknowledged writes survive", problem, file=name, entry=applied
            )
        if raft.rejoining is not None and applied > 1 and not (harm.damage or harm.is_replaced):
            problem = f"{name} gives up its vote, although its disk is intact"
            raise Violation("intact disks are read", problem, file=name)
        if node.config.rejoin:
            harm.must_rejoin = False
            if raft.rejoining is None:
                problem = f"{name} starts with --rejoin, but does not give up its vote"
                raise Violation("no say", problem, file=name)
            members = self.stack.members
            processes = self.stack.processes
            met = [each for each in members if each != name and processes[each].ended_at > process.began_at]
            if 2 * len(met) <= len(members):
                problem = f"{name} gives up its vote while the others are no majority"
                raise Violation(TENDED, problem, file=name)

    def on_entry(self, entry: Entry) -> None:
        new = {*self.stack.log.store.jobs} - self._jobs
        self._jobs |= new
        if new and (entry.index, entry.term) in self.made_when_full:
            problem = (
                f"a leader with a full disk accepts {min(new)} in entry {entry.index} instead of refusing it"
            )
            raise Violation(NO_NEW_JOBS, problem, job=min(new), entry=entry.index)


class MemberWatch:
    """Watches one process of a member, from when it has read its disk."""

    def __init__(self, checks: DiskChecks, process: MemberProcess, node: Node) -> None:
        self.process = process
        self.node = node
        self.applied = 0  # at its last I/O, because a task that is killed in a sync runs on for a moment
        self.differed_at = 0  # the index at which the former process shut down with a diverged state
        self._checks = checks
        self._world = process.world
        self._name = process.name
        self._full_at = 0  # the last index of a leader that knew of its full disk at its last I/O
        self._snapshots: set[int] = set()  # the indexes of all snapshots that this process has had
        self._was_rejoining = False
        self._send = node.links.send
        self._send_now = node.links.send_now
        self._on_io = process.on_io
        vars(node.links).update(send=self._checked_send, send_now=self._checked_send_now)
        process.on_io = self._observe
        process.spawn(self._check_duties)
        self._write = node.disk.write
        vars(node.disk)["write"] = self._checked_write
        assert isinstance(self._world.clock, JumpingClock)
        self._world.clock.before_jump.append(self._check_sleep)

    @property
    def has_diverged(self) -> bool:
        log = self._checks.stack.log
        store = self.node.replica.store
        return 0 < self.process.computer.harm.diverged_at < store.applied_index and not log.has_state(store)

    def _observe(self) -> None:
        replica = self.node.replica
        raft = self.node.replica.raft
        if not self.process.is_dead:
            self.applied = raft.applied_index
        is_full = replica.is_leader and not replica.has_space
        if is_full and self._full_at:
            made = range(self._full_at + 1, raft.last_index + 1)
            self._checks.made_when_full.update((index, raft.term) for index in made)
        elif is_full:
            self._world.note("disk nearly full")
        self._full_at = raft.last_index if is_full else 0
        if self._was_rejoining != (raft.rejoining is not None):
            self._was_rejoining = not self._was_rejoining
            self._world.note("rejoins" if self._was_rejoining else "has its say again")
        self._on_io()

    # ------------------------------------------------------------------ the event loop

    def _checked_write(self, batch: Sequence[Persist]) -> None:
        """Simulated disk calls are atomic, so a race between two threads would do no harm here."""
        thread = self.node.snapshots.disk_thread
        if thread.users and not thread.turn.locked() and self.process.is_running:
            problem = f"{self._name} writes its log while a thread uses its disk"
            self._world.fail(Violation(TENDED, problem, file=self._name))
        self._write(batch)

    def _check_sleep(self, _until: float) -> None:
        """Check for a lost wake-up, which the next heartbeat would hide from all other checks."""
        driver = self.node.driver
        raft = self.node.replica.raft
        is_idle = self.process.is_running and driver._parked is not None and not driver.writer.unwritten
        if is_idle and self.node.is_leader and raft.applied_index < raft.commit_index:
            problem = f"the leader {self._name} sleeps before it has applied entry {raft.commit_index}"
            self._world.fail(Violation("liveness", problem, entry=raft.commit_index))

    # ------------------------------------------------------------------ messages

    def _checked_send(self, to: int, message: Message) -> None:
        if self.node.links.is_up(to) and not self.process.is_dead:
            with self.process.judging():
                self._check_promise(message)
        self._send(to, message)

    def _check_promise(self, message: Message) -> None:
        disk = self.node.disk
        if self.process.computer.harm.must_rejoin or (disk.hard_state.forgotten and has_a_say(message)):
            detail = (
                f"{self._name} has lost data, but sends {format_message(message)} before it has caught up"
            )
            raise Violation("no say", detail, file=self._name, term=message.term)
        match message:
            case AppendResponse(rejected=False):
                is_durable = (message.term, message.index) <= (disk.hard_state.term, disk.last_index)
            case VoteResponse(granted=True, pre_vote=False):
                vote = disk.hard_state.term, disk.hard_state.voted_for
                is_durable = vote == (message.term, message.to) or vote[0] > message.term
            case _:
                return
        if not is_durable:
            problem = f"{self._name} sends {format_message(message)} before that is durable on its disk"
            about = (
                About(entry=message.index)
                if isinstance(message, AppendResponse)
                else About(term=message.term)
            )
            about["file"] = self._name
            raise Violation("durable before sent", problem, **about)

    def _checked_send_now(self, to: int, record: PeerMessage) -> bool:
        if not self.process.is_dead:
            with self.process.judging():
                self._check_transfer(to, record)
        return self._send_now(to, record)

    def _check_transfer(self, to: int, record: PeerMessage) -> None:
        confirmed = self._checks.confirmed
        window = snapshot_sender.WINDOW_BYTES
        match record:
            case SnapshotBegin():
                confirmed[self.node.node_id, record.transfer] = 0
            case SnapshotChunk() if record.offset > confirmed[self.node.node_id, record.transfer] + window:
                problem = f"{self._name} sends over {window} bytes of a snapshot that n{to} has not confirmed"
                raise Violation("bounded memory", problem, who=(self._name, f"n{to}"))
            case SnapshotResult(ok=False):
                self._world.note("snapshot refused")
            case SnapshotResult():
                confirmed[to, record.transfer] = record.received
                if record.done and record.received > window:
                    self._world.note("large snapshot received")
            case _:
                pass

    # ------------------------------------------------------------------ duties

    async def _check_duties(self) -> None:
        """Count polls and not time, because this task is frozen with its process."""
        polls: dict[Duty, int] = {}
        while True:
            await trio.sleep(POLL_SECONDS)
            self._check_agreement()
            polls = {duty: polls.get(duty, 0) + 1 for duty in self._duties()}
            for duty, count in polls.items():
                if count > round(duty.seconds / POLL_SECONDS):
                    problem = f"{self._name} does not {duty.work} within {duty.seconds:g} s"
                    raise Violation(duty.oracle, problem, file=self._name)

    def _check_agreement(self) -> None:
        alarm = self.node.contradiction or self.node.driver.replay_watch.alarm
        if alarm and f"fault {FaultKind.DIVERGE}" not in self._world.sometimes:
            raise Violation(AGREED, f"{self._name} reports that {alarm}", who=self._name)

    @property
    def _has_room(self) -> bool:
        return self.process.files.capacity == UNLIMITED

    def _duties(self) -> Iterator[Duty]:
        if self._checks.has_one_fault and self.process.is_running:
            yield from self._duties_to_others()
        if self.process.has_slow_disk:
            return
        if self.process.has_disk_error:
            yield Duty(FINAL_FSYNC, AT_ONCE, "exit after an error of its disk")
        elif self.process.is_running:
            yield from self._duties_of_start()
            yield from self._duties_of_log()
            yield from self._duties_of_snapshots()

    def _duties_to_others(self) -> Iterator[Duty]:
        """Yield what a member owes while the other members and the network are healthy."""
        node = self.node
        process = self.process
        computer = self.process.computer
        is_slow = self._world.case.disk.median_ns * (computer.disk_slowness - 1) >= VERY_SLOW_NS
        if is_slow and process.blocking_syncs > SLOW_SYNCS:
            yield Duty(TENDED, AT_ONCE, "move the writes of its slow disk to a thread")
        if node.is_leader and len(node.replica.raft.conf_state.voters) > 1:
            if not node.replica.has_space:
                yield Duty(
                    "full leader hands over [D5]", HAND_OVER, "hand over its leadership, despite a full disk,"
                )
            if is_slow and process.slow_syncs >= SLOW_SYNCS:
                yield Duty(
                    "stalled leader hands over [A1]",
                    HAND_OVER,
                    "hand over its leadership, despite a slow disk,",
                )
        store = node.replica.store
        if self.has_diverged and store.applied_index > computer.harm.diverged_at + 4 * CLAIM_ENTRIES:
            yield Duty(AGREED, AT_ONCE, "stop with a state that differs from the majority's")
        if node.driver.follows and node.node_id not in announced(node.disk.identity.cluster_id, store):
            yield Duty(TENDED, 2 * PERIODIC, "record its directory in the log")

    def _duties_of_start(self) -> Iterator[Duty]:
        node = self.node
        raft = self.node.replica.raft
        if node.roster.local.rejoins and raft.rejoining is None:
            yield Duty(TENDED, AT_ONCE, "tell its peers that it has rejoined")
        if node.disk.level < node.replica.store.level:
            yield Duty(
                TENDED, AT_ONCE, f"close its directory to versions below level {node.replica.store.level}"
            )
        diverged_at = self.process.computer.harm.diverged_at
        has_replayed = raft.snapshot.index < diverged_at < self.differed_at <= raft.applied_index
        if has_replayed and not node.driver.replay_watch.alarm:
            yield Duty(AGREED, PERIODIC, "report that the replay of its log differs")

    def _duties_of_log(self) -> Iterator[Duty]:
        disk = self.node.disk
        unwritten = self.node.driver.writer.unwritten
        slot = disk._slots.newest
        if slot.sealed_index < disk.last_index:
            yield Duty(SEALED, SEAL_SECONDS, f"seal its log after entry {slot.sealed_index}")
        if disk.is_low == self.node.replica.has_space:
            yield Duty(
                NO_NEW_JOBS, PERIODIC, f"notice that its disk {'is full' if disk.is_low else 'has space'}"
            )
        if unwritten and self._has_room:
            yield Duty(TENDED, AT_ONCE, f"make its write {unwritten[0].seq} durable")
        elif unwritten and self.node.driver.writer.late is None:
            self._world.note("found no room")
        if disk.wants_prepare and self._has_room:
            yield Duty(TENDED, PERIODIC, f"allocate the log file after number {disk.segment}")

    def _duties_of_snapshots(self) -> Iterator[Duty]:
        replica = self.node.replica
        disk = self.node.disk
        if replica.saving is not None:
            yield Duty(TENDED, AT_ONCE, f"save or give up the snapshot to entry {replica.saving.index}")
        if replica.loading is not None:
            yield Duty(TENDED, AT_ONCE, f"load the snapshot to entry {replica.loading.index}")
        self._snapshots.update(each.meta.index for each in disk.snapshots)
        if len(self._snapshots) > 2 * SNAPSHOTS_KEPT:  # A crash may leave files until the next snapshot.
            if len(disk.snapshots) > SNAPSHOTS_KEPT:
                yield Duty(TENDED, AT_ONCE, f"remove the snapshot to entry {disk.snapshots[0].meta.index}")
            needed = min(sorted(self._snapshots)[-2 * SNAPSHOTS_KEPT], replica.raft.log.first_index)
            if any(start < needed for start in disk.segment_starts[1:]):
                yield Duty(TENDED, AT_ONCE, f"remove the log file of entry {disk.first_index}")
        if not is_receiving(self.node):
            for path in self.process.files.paths():
                if path.startswith(f"{SNAPSHOT_DIRECTORY}/") and path.endswith(TEMPORARY):
                    yield Duty(TENDED, AT_ONCE, f"remove the unfinished {path}")
