"""Implements a simulated disk of Raft's Persist records. It stands in for
`quorker_transport.directory.disk`.

Records become durable in order and in groups. After a crash any prefix of the unacknowledged
records may be there. The disk can be slow, stall or fail an fsync.
`quorker_sim.disks.file_disk` has the same interface and runs the real storage on files.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, TypeAlias

from quorker_core.disk.storage_open import Trust
from quorker_core.errors import ConfigurationError
from quorker_core.jobs.levels import NEWEST
from quorker_core.raft.config import DurableState
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import NOBODY, DataLoss, Entry, HardState, SnapshotMeta
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.disks.record_files import RecordFiles, recover_hard_state
from quorker_sim.world.crash_states import Image
from quorker_sim.world.kernel import Callback, SimKernel
from quorker_sim.world.randomness import LATENCIES, key, latency_ns, mix
from quorker_sim.world.units import SECOND
from quorker_sim.world.violation import Violation

SnapshotState: TypeAlias = Any
"""The content of a snapshot: bytes for a member with a store, and a number for a member that runs
only Raft."""
WRITE_MAX_NS: Final = 2 * SECOND


class DurableLog:
    """Holds the hard state, snapshot and log of a member that survive a crash."""

    __slots__ = (
        "commit_synced", "entries", "files", "first", "hard_state", "is_damaged", "level", "lost", "snapshot",
        "state", "unmarked", "votes",
    )  # fmt: skip

    def __init__(self, hard_state: HardState, snapshot: SnapshotMeta, state: SnapshotState) -> None:
        self.hard_state = hard_state
        self.commit_synced = hard_state.commit_index
        self.snapshot = snapshot
        self.state = state  # the state in the snapshot
        self.first = snapshot.index + 1
        self.entries: list[Entry] = []
        self.votes: dict[int, int] = {}  # every vote that this member has cast, by term
        self.lost: dict[int, int] = {}  # the term of each damaged entry, by index
        self.is_damaged = False  # true once this disk has been damaged in the run
        self.level = 0  # the format level that a build must support to open this disk, or 0
        self.files: Image | None = None  # the damaged or empty directory that the next start finds
        # The next start must mark this loss. Only checks and faults read it, never the member.
        self.unmarked: DataLoss = DataLoss.NOTHING

    @property
    def last(self) -> int:
        return self.first + len(self.entries) - 1

    def holds(self, index: int, term: int) -> bool:
        """Return whether this entry survives a crash, perhaps in the snapshot."""
        if index <= self.snapshot.index:
            return True
        return index <= self.last and self.entries[index - self.first].term == term

    def held(self, index: int, term: int) -> bool:
        """Return whether this entry was ever durable, even if damage has destroyed it since."""
        return self.holds(index, term) or self.lost.get(index) == term

    def write(self, record: Persist, state: SnapshotState) -> str:
        """Makes a record durable. Returns what is wrong with it, or ""."""
        if record.truncate_from is not None:
            if record.truncate_from <= self.snapshot.index:
                return f"truncates its log from entry {record.truncate_from}, inside the snapshot of entry {self.snapshot.index}"
            del self.entries[record.truncate_from - self.first :]
        if record.snapshot is not None:
            self.install(record.snapshot, state)
        if record.entries:
            if record.entries[0].index != self.last + 1:
                return f"appends entry {record.entries[0].index} to a log that ends at entry {self.last}"
            self.entries.extend(record.entries)
        if record.hard_state is not None:
            self._keep(record.hard_state, record.must_sync)
        return ""

    def install(self, snapshot: SnapshotMeta, state: SnapshotState) -> None:
        """Replace the snapshot, unless the new snapshot is older. Later entries are kept only if
        the log agrees with the new snapshot."""
        if snapshot.index < self.snapshot.index:
            return
        continues = self.holds(snapshot.index, snapshot.term) and snapshot.index <= self.last
        self.entries = self.entries[snapshot.index + 1 - self.first :] if continues else []
        self.first = snapshot.index + 1
        self.snapshot = snapshot
        self.state = state

    def lose_from(self, index: int) -> None:
        """Damage the log, so that entries from `index` on are unreadable."""
        self.is_damaged = True
        kept = max(index - self.first, 0)
        self.lost |= {entry.index: entry.term for entry in self.entries[kept:]}
        del self.entries[kept:]

    def image(self) -> DurableLog:
        """Return a copy of the disk's contents, like a backup."""
        clone = DurableLog(self.hard_state, self.snapshot, self.state)
        clone.commit_synced = self.commit_synced
        clone.first = self.first
        clone.entries = list(self.entries)
        clone.level = self.level
        clone.files = self.files
        clone.unmarked = self.unmarked
        return clone

    def put_back(self, image: DurableLog) -> None:
        """Replace the disk's contents by an old backup. Only the oracles remember what the member
        has promised since that backup."""
        self.lost |= dict.fromkeys(range(image.first, self.snapshot.index + 1), 0)
        self.lose_from(self.first)
        self.hard_state = image.hard_state
        self.snapshot = image.snapshot
        self.state = image.state
        self.commit_synced = image.commit_synced
        self.first = image.first
        self.entries = list(image.entries)
        self.level = image.level
        self.files = image.files
        self.unmarked = image.unmarked

    def lose_unsynced_commit(self) -> None:
        """Forget a commit index that was written without an fsync, as a crash may."""
        self.hard_state = replace(self.hard_state, commit_index=self.commit_synced)

    def become(self, found: DurableState, state: SnapshotState) -> None:
        """Take over the state that a recovery has read, without checking it."""
        self.snapshot = found.snapshot
        self.state = state
        self.first = found.snapshot.index + 1
        self.entries = list(found.entries)
        self._keep(found.hard_state, synced=True)

    def recovered(self) -> DurableState:
        return DurableState(self.hard_state, self.snapshot, tuple(self.entries))

    def _keep(self, hard_state: HardState, synced: bool) -> None:
        self.hard_state = hard_state
        if hard_state.voted_for != NOBODY:
            self.votes[hard_state.term] = hard_state.voted_for
        if synced:
            self.commit_synced = hard_state.commit_index


class SimDisk:
    """Simulates the disk of one member, which makes its writes durable in order.

    The disk calls `on_durable(record, problem)` for each durable record, in order, and then
    `on_flushed(seq)` for the group. `problem` says why the record is invalid, or is empty. A failed
    fsync calls `on_failed(record)`, and any other failure calls `on_broken()`.
    """

    def __init__(
        self, kernel: SimKernel, seed: int, node_id: int, knobs: DiskKnobs, durable: DurableLog
    ) -> None:
        self._kernel = kernel
        self._key = key(seed, "disk", node_id)
        self._draws = 0
        self.name = self.lane = f"n{node_id}"
        self.trust = Trust(others_help=True)  # Records are damaged only if the others are a majority.
        self.knobs = knobs
        self.durable = durable
        self.supports = NEWEST  # the highest format level that the installed version can apply
        self.slowness = 1
        self.stalled = self.failing = False
        self._lane: deque[tuple[Persist, SnapshotState, int]] = deque()
        self._flushing = 0
        # This identifies the current fsync. The completion of an earlier one is ignored.
        self._flush_id: int = 0
        self.on_durable: Callable[[Persist, str], None] = _unowned
        self.flush_began_ns = 0
        self.on_flushed: Callable[[int], None] = _unowned
        self.on_failed: Callable[[Persist], None] = _unowned
        self.on_broken: Callable[[], None] = _unowned
        self.full = False  # true while the disk has no free space

    @property
    def is_low(self) -> bool:
        """Return whether hardly any space is left."""
        return self.full

    def open(self) -> bool:
        """Read the disk for a starting process. Return False if it is unreadable.

        Raises `ConfigurationError` if the disk needs a newer build.
        """
        if self.durable.level > self.supports:
            raise ConfigurationError(f"the data here is at level {self.durable.level}")
        if self.durable.files is not None or self.trust.rejoin:
            self._recover()
        return True

    def _recover(self) -> None:
        """Take the term, the vote and the mark of a loss from the real recovery."""
        durable = self.durable
        files = RecordFiles(durable.recovered()).intact if durable.files is None else durable.files
        found = recover_hard_state(files, self.trust)
        self._check_marked(found.forgotten)
        durable.hard_state = replace(found, commit_index=durable.hard_state.commit_index)
        durable.files = None
        self.set_rejoin_flag(False)

    def _check_marked(self, forgotten: DataLoss) -> None:
        """Check that a recovery has marked the loss that a fault has caused."""
        lost, self.durable.unmarked = self.durable.unmarked, DataLoss.NOTHING
        if forgotten < lost:
            what = "entries" if lost is DataLoss.ENTRIES else "its term and vote"
            raise Violation(
                "the mark survives",
                f"{self.name} restarts without the mark that says that it may have lost {what}",
                file=self.lane,
            )

    def set_rejoin_flag(self, rejoin: bool) -> None:
        """Add or remove `--rejoin`, as an operator does. The flag stays until a start succeeds."""
        self.trust = replace(self.trust, rejoin=rejoin)

    @property
    def level(self) -> int:
        """Return the format level that a build must support to open this disk."""
        return self.durable.level

    def need_level(self, level: int) -> None:
        """Record durably that the disk needs this format `level`, before the first record of that
        level is written."""
        self.durable.level = max(self.durable.level, level)

    def save_snapshot(self, meta: SnapshotMeta, state: SnapshotState) -> bool:
        """Store `state` as the snapshot that `meta` describes, and return whether that
        succeeded."""
        self.durable.install(meta, state)
        return True

    def load_snapshot(self) -> SnapshotState:
        """Return the state in the newest snapshot. If the snapshot is unreadable, call
        `on_broken()` and return None."""
        return self.durable.state

    def compact(self, keep_from: int) -> None:
        """Allows dropping the log before `keep_from`."""

    @property
    def may_have_lost(self) -> bool:
        """Return whether damage ever hit this disk."""
        return self.durable.is_damaged

    @property
    def oldest_issued_ms(self) -> int | None:
        """Return when the oldest write that is not yet durable was issued, in milliseconds on the
        node's clock."""
        return self._lane[0][2] if self._lane else None

    def submit(self, record: Persist, state: SnapshotState, now_ms: int) -> None:
        self._lane.append((record, state, now_ms))
        if not self._flushing:
            self._flush()

    def latency_ns(self) -> int:
        """Draw the latency of a write. It is bounded, because only `stall` stops a disk
        completely."""
        return min(
            WRITE_MAX_NS,
            self.slowness
            * latency_ns(LATENCIES[self.knobs.latency], self.knobs.median_ns, self._draw() >> 48),
        )

    def crash(self) -> int:
        """Keep a random prefix of the waiting records, and return how many survived."""
        word = self._draw()
        survivors = (word >> 32) * (len(self._lane) + 1) >> 32
        for _ in range(survivors):
            record, state, _ = self._lane.popleft()
            self.durable.write(record, state)
        if word & 1:
            self.durable.lose_unsynced_commit()
        self._lane.clear()
        self._flushing = 0
        self._flush_id += 1
        return survivors

    def stall(self) -> None:
        """Stall the disk, so that nothing becomes durable until `resume`."""
        self.stalled = True

    def resume(self) -> None:
        if self.stalled:
            self.stalled = False
            if self._flushing:
                self._complete_after(self.latency_ns())

    def heal(self) -> None:
        """Ends all faults. Their effects stay."""
        self.slowness = 1
        self.failing = False
        self.full = False
        self.resume()

    def scan(self) -> None:
        """Check the contents of the disk at the end of the run."""

    def _draw(self) -> int:
        self._draws += 1
        return mix(self._key + self._draws)

    def _flush(self) -> None:
        self.flush_began_ns = self._kernel.now
        self._flushing = min(len(self._lane), self.knobs.grouped_max)
        synced = any(self._lane[position][0].must_sync for position in range(self._flushing))
        self._complete_after(self.latency_ns() if synced else 0)

    def _complete_after(self, delay_ns: int) -> None:
        self._flush_id += 1
        self._kernel.after(delay_ns, self._completed, self._flush_id)

    def _completed(self, call: Callback) -> None:
        if call.payload != self._flush_id or self.stalled:
            return
        if not self._sync_group():
            return
        self._finish_group()
        if self._lane and not self._flushing:
            self._flush()

    def _sync_group(self) -> bool:
        if not self.failing:
            return True
        self.failing = False
        self.on_failed(self._lane[0][0])
        return False

    def _finish_group(self) -> None:
        flush_id = self._flush_id
        count, self._flushing = self._flushing, 0
        seq = 0
        for _ in range(count):
            record, state, _ = self._lane.popleft()
            seq = record.seq
            self.on_durable(record, self.durable.write(record, state))
            if self._flush_id != flush_id:  # the node crashed while it released messages
                return
        self.on_flushed(seq)


def _unowned(*_: object) -> None:
    raise AssertionError("this disk has no node yet")
