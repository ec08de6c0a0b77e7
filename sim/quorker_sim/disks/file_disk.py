"""Implements a simulated disk of files: the real storage code on a file system with faults.

It has the interface of `quorker_sim.disks.record_disk`, and calls the storage code as
`quorker_transport.directory.disk` does. A write takes effect when its fsync would return, and a
crash interrupts it. After every crash the real recovery reads what is left, and a ledger of
acknowledged writes judges the result. `quorker_sim.core_engine.faults.disk_damage` chooses how
files that are already durable get damaged.

If only the process dies, the page cache survives. If the power fails, each unsynced sector, file
size and file name keeps its old or its new value at random.

The ledger shares no code with the storage. Recovery must return all acknowledged writes, and may
add only the write that was interrupted. On a damaged disk, it may refuse to start or start empty,
but must then report what it may have lost, and keep every file. It must lose nothing if only one of
the two state slots, or one of two snapshots, is damaged. In a cluster of three or more, only a
damaged identity file or the loss of both slots may prevent the start.
"""

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, replace
from typing import Final

from quorker_core.disk.filesystem import DiskFull
from quorker_core.disk.identity import IDENT, Identity
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY, snapshot_path
from quorker_core.disk.state_slots import SLOT_NAMES
from quorker_core.disk.storage import LogStorage, StorageSettings
from quorker_core.disk.storage_open import Trust
from quorker_core.errors import ConfigurationError, CorruptionError, StorageError, StorageFailed
from quorker_core.jobs.levels import NEWEST
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import DataLoss, HardState, SnapshotMeta
from quorker_sim.cases.devices import DiskKnobs
from quorker_sim.cluster.stories.facts import Facts
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.disks.record_disk import DurableLog, SimDisk, SnapshotState
from quorker_sim.disks.storage_ledger import NO_SNAPSHOT, StorageLedger, StoredData, held_by
from quorker_sim.world.crash_states import UNLIMITED, ForgetfulFileSystem, Image
from quorker_sim.world.kernel import Callback, SimKernel, ignore
from quorker_sim.world.phrases import listed
from quorker_sim.world.randomness import key, mix
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

SEAL_AFTER_NS: Final = 50 * MS
FULL_PAUSE_NS: Final = 5 * MS  # the pause before a write to a full disk is retried
CHUNK_BYTES: Final = 700  # the size of a snapshot's chunks
LOW_SEGMENTS: Final = 2  # with room for fewer log segments, the disk reports low space
OPEN_FILES_MAX: Final = 4  # two state files, and the current and the next log segment
SERVED: Final = "corruption is never served"
REDUNDANT: Final = "redundant copies are used"
FINAL_FSYNC: Final = "a failed fsync is final [D4]"
CLUSTER_ID: Final = b"a simulated one."


class MachineDied(Exception):
    """Raised by a file system call to simulate that the process died just before the call."""


class FailingCalls:
    """Runs before every file system call, and may fail the call or end the process there.

    The process dies after `calls_left` more calls. With `dies_renaming`, it dies before the name of
    the next snapshot is durable. `failing_sync` and `failing_write` make the next sync or write
    fail. Rare situations are appended to `happened` for the coverage report.
    """

    def __init__(self, fs: ForgetfulFileSystem, happened: list[str]) -> None:
        self._fs = fs
        self._happened = happened
        self._renamed = ""
        self.calls_left: int | None = None
        self.failing_sync = self.failing_write = self.dies_renaming = False
        self.syncs_from_failure = 0  # counts the sync that failed, and all later ones

    def __call__(self, operation: str, path: str) -> None:
        is_renaming = operation == "fsync_dir" and self._renamed.startswith(SNAPSHOT_DIRECTORY)
        if self.calls_left == 0 or (is_renaming and self.dies_renaming):
            self.dies_renaming = False
            if is_renaming:
                self._happened.append("crashed at the rename of a snapshot")
            raise MachineDied
        if self.calls_left is not None:
            self.calls_left -= 1
        self._renamed = path if operation == "rename" else ""
        is_sync = operation in ("fdatasync", "fsync_dir")
        if is_sync and (self.failing_sync or self.syncs_from_failure):
            self.syncs_from_failure += 1
        if is_sync and self.failing_sync:
            self.failing_sync = False
            self._happened.append("fsync of a file failed")
            self._fs.loses_at_sync = path
            if operation == "fsync_dir":
                raise OSError(f"fsync of {path} failed")
        elif self.failing_write and operation in ("pwrite", "create", "rename", "unlink", "allocate"):
            self.failing_write = False
            raise OSError(f"{operation} of {path} failed: input/output error")


@dataclass(frozen=True, slots=True)
class DiskCopy:
    """Holds a copy of a data directory, and the writes that its member had acknowledged at that
    time."""

    image: Image
    durable: DurableLog
    acknowledged: StorageLedger
    opened: tuple[bytes, int] = (b"", 0)
    doubtful: tuple[tuple[Persist, SnapshotState], ...] = ()
    doubtful_snapshot: tuple[SnapshotMeta, bytes] | None = None


def _stored_words(term: int, vote: int, last: int, snapshot: int) -> str:
    voted = f"a vote for n{vote}" if vote else "no vote"
    return f"{voted} in term {term}, a log up to entry {last} and a snapshot up to entry {snapshot}"


class FileDisk(SimDisk):
    """Runs a member's real storage code on simulated files.

    `damaged` describes the damage to the durable data. Without damage, a recovery must lose
    nothing. In a cluster of three or more, a damaged member may start again with no data and no
    vote. If the member refuses to start or cannot notice a loss, a simulated operator makes it
    rejoin at its next start. But if the directory has an intact substitute for the `damaged_files`,
    the recovery must lose nothing either.
    """

    def __init__(
        self, kernel: SimKernel, seed: int, node_id: int, knobs: DiskKnobs, durable: DurableLog
    ) -> None:
        super().__init__(kernel, seed, node_id, knobs, durable)
        self.fs = ForgetfulFileSystem()
        self.damaged = ""
        self.damaged_files: set[str] = set()  # empty if the whole directory was replaced
        self.storage: LogStorage | None = None
        # These are the damaged files as they were before the first recovery read them.
        self._found_damaged: Mapping[str, bytes] | None = None
        self.happened: list[str] = []  # the rare situations that this disk has reached
        self.facts: Facts | None = None  # records torn writes, if the run has a story
        self.tell: Callable[[str], object] = ignore  # adds an event to the run's story
        # After each recovery without damage, this gets a copy of the disk as it was before.
        self.on_recovered: Callable[[FileDisk], None] = ignore
        self.fs.before = self.faults = FailingCalls(self.fs, self.happened)
        self._file_key = key(seed, "disk files", node_id)
        self._file_draws = 0
        self._empty = durable.state
        segment_bytes = knobs.segment_bytes
        self._settings = StorageSettings(segment_bytes, knobs.reserve_bytes, LOW_SEGMENTS * segment_bytes)
        self._node_id = node_id
        self._opened = (b"", 0)  # directory id, incarnation
        self._acknowledged = StorageLedger()
        self._doubtful: list[tuple[Persist, SnapshotState]] = []  # records interrupted by a crash
        self._doubtful_snapshot: tuple[SnapshotMeta, bytes] | None = None
        self._healed = False
        self._unsynced: list[str] = []  # the files that had unsynced data at the last crash
        self.trust = Trust(others_help=len(durable.snapshot.conf_state.voters) > 2)
        self._format()

    @property
    def is_low(self) -> bool:
        storage = self.storage
        if storage is None or storage.failure or self.fs.capacity >= UNLIMITED:
            return self.full
        return storage.is_low

    def _format(self) -> None:
        """Create the data directory of an initial member of the cluster, or of a member that waits
        to join."""
        storage = LogStorage(self.fs, self._identity(), self._settings)
        meta = self.durable.snapshot
        if meta.index:
            storage.bootstrap(meta)
            self._acknowledged.received[meta] = b""
            self._acknowledged.write(Persist(0, HardState(meta.term, 0, meta.index), snapshot=meta))
        storage.close()
        self._opened = (storage.identity.dir_uuid, storage.identity.incarnation)

    # ------------------------------------------------------------------ starts and crashes

    def open(self) -> bool:
        """Run the real recovery, and return whether it succeeded. The first attempt may itself
        crash."""
        before = self.fs.image()
        if self._found_damaged is None and self.damaged:
            self._found_damaged = self.fs.at_rest()
        attempted = before
        try:
            if self._below(8) == 0:
                self._crash_in_recovery()
                attempted = self.fs.image()  # A power cut changes files, and the member is not to blame.
            with self._planned_failure():
                storage = self._open_files()
        except CorruptionError as error:
            self._refuse(str(error), attempted)
            return False
        except DiskFull, StorageFailed:
            self.fs.kill()
            return False
        except ConfigurationError:
            self.fs.kill()
            self.faults.calls_left = None
            raise
        crashed = self._copy(before)
        self._believe(storage)
        if self._found_damaged is not None:
            self._check_kept(self._found_damaged)
            self._found_damaged = None
        if not self.damaged:
            self.on_recovered(crashed)
        return True

    def _crash_in_recovery(self) -> None:
        self.faults.calls_left = self._below(60)
        try:
            self._open_files()
        except MachineDied, DiskFull, StorageFailed:
            self.happened.append("recovery interrupted")
        self._die()

    def _open_files(self) -> LogStorage:
        settings = replace(self._settings, supports=self.supports)
        return LogStorage(self.fs, self._identity(), settings, create=False, trust=self.trust)

    @property
    def level(self) -> int:
        return self.storage.level if self.storage is not None else 0

    def need_level(self, level: int) -> None:
        storage = self.storage
        assert storage is not None
        self._attempt(lambda: storage.need_level(level))

    def _identity(self) -> Identity:
        """Return the identity of the directory. A recreated directory has a new id."""
        name = mix(self._file_key ^ mix(self._file_draws)).to_bytes(8, "big")
        return Identity(CLUSTER_ID, self._node_id, name * 2)

    def crash(self) -> int:
        """Interrupt the current write, and return how many of its records were completely
        written."""
        written = self._interrupt()
        self._die()
        self.storage = None
        self._doubtful += [(record, state) for record, state, _ in self._lane]
        self._lane.clear()
        self._flushing = 0
        self._flush_id += 1
        return written

    def _interrupt(self) -> int:
        storage = self.storage
        count = self._flushing
        if storage is None or storage.failure:
            return 0
        if self.faults.calls_left is None:
            self.faults.calls_left = self._below(2 if self._below(2) else 10)  # An append makes 2 calls.
        try:
            if count:
                self._write_files(storage, self._group())
            elif storage.wants_prepare:
                storage.prepare()
            else:
                storage.seal()
        except MachineDied, DiskFull, StorageFailed:
            return 0
        return count

    def _die(self) -> None:
        """Kill the process or cut the power of the whole machine, at random."""
        self.faults.calls_left = None
        unsynced = self.fs.unsynced()
        self._unsynced = sorted(unsynced)
        way = self._below(8)
        if way < 3:
            self.fs.kill()
        elif way == 3:
            self.fs.power_cut(lambda choices: 0)
        elif way == 4:
            self.fs.power_cut(lambda choices: choices - 1)
        else:
            self.fs.power_cut(self._below)
        if self.facts is not None:
            self.facts.on_disk_crashed(self._node_id, self._opened[0], unsynced, self.fs.image())
            self._tell_of_crash(unsynced)

    def _tell_of_crash(self, unsynced: Mapping[str, tuple[bytes, bytes]]) -> None:
        left = self.fs.image()
        lost = [path for path, (_, written) in unsynced.items() if left.get(path) != written]
        if lost:
            when = "during a start" if self.storage is None else "while it runs"
            self.tell(f"loses power {when}, and with it writes that had no fsync, in {listed(sorted(lost))}")
        elif self.storage is None:
            self.tell("is interrupted during a start, and loses no write")

    def _may_die(self, calls: int) -> int:
        """Return a random number below 16. If it is 0 and faults have not ended, the process will
        die within the next `calls` file system calls."""
        fate = self._below(16)
        if fate == 0 and not self._healed:
            self.faults.calls_left = self._below(calls)
        return fate

    def heal(self) -> None:
        super().heal()
        self._healed = True
        self.faults.failing_sync = self.faults.failing_write = False
        self.fs.capacity = UNLIMITED

    def scan(self) -> None:
        """Check at the end of the run that everything acknowledged is readable, or that damaged
        files are unchanged."""
        self.heal()
        if self.open():
            self.crash()

    # ------------------------------------------------------------------ judging a recovery

    def _believe(self, storage: LogStorage) -> None:
        """Check the recovered storage against the acknowledged writes, and then continue from the
        recovered state."""
        if storage.notes and not self.damaged:
            raise Violation(
                "intact disks are read",
                f"{self.name} finds damage that no fault has caused: {'; '.join(storage.notes)}{self._last_crash()}",
                file=self.lane,
            )
        found = held_by(storage)
        promised = storage.hard_state
        self._check_marked(promised.forgotten)
        ledger = next((ledger for ledger in self._candidates() if self._explains(ledger, found)), None)
        if ledger is None and self._begins_anew(found, promised.forgotten):
            if self._has_substitute():
                raise Violation(
                    REDUNDANT,
                    f"{self.name} discards its data after {self.damaged}, although its disk has an intact copy",
                    file=self.lane,
                )
            ledger = StorageLedger(promised)
            self.durable.put_back(DurableLog(promised, NO_SNAPSHOT, self._empty))
            self.happened.append("began anew")
        if ledger is None:
            raise self._accusation(found)
        self._check_numbers(storage.identity, promised.forgotten)
        if found.snapshot.index < self._acknowledged.newest.index and found.snapshot.index:
            self.happened.append("older snapshot taken")
        if storage.torn_path is not None:
            self.happened.append("torn tail cut")
        ledger.hard_state = replace(ledger.hard_state, forgotten=promised.forgotten)
        self._acknowledged = ledger
        self._doubtful = []
        self._doubtful_snapshot = None
        self.set_rejoin_flag(False)
        self.durable.become(storage.durable, self._decode(found.state))
        self.storage = storage

    def _begins_anew(self, found: StoredData, forgotten: DataLoss) -> bool:
        """Return whether the recovery of a damaged disk has discarded the log and reported the
        loss. The term and vote must be either correct or reported as lost."""
        if not self.damaged or not forgotten or found.entries or found.snapshot != NO_SNAPSHOT:
            return False
        promises = [(ledger.hard_state.term, ledger.hard_state.voted_for) for ledger in self._candidates()]
        return forgotten is DataLoss.HARD_STATE or (found.term, found.voted_for) in promises

    def _has_substitute(self) -> bool:
        """Return whether an intact file can replace the only damaged one. That is true for one of
        the two state files, and for a snapshot if another of the last two snapshots is intact."""
        if len(self.damaged_files) != 1:
            return False
        (path,) = self.damaged_files
        if not path.startswith(SNAPSHOT_DIRECTORY):
            return path in SLOT_NAMES
        return all(set(map(snapshot_path, ledger.last_two)) - {path} for ledger in self._candidates())

    def _check_numbers(self, identity: Identity, forgotten: DataLoss) -> None:
        directory, incarnation = self._opened
        self._opened = (identity.dir_uuid, identity.incarnation)
        if identity.incarnation <= incarnation and (identity.dir_uuid == directory or not self.damaged):
            raise Violation(
                "incarnations grow",
                f"{self.name} starts twice as incarnation {identity.incarnation}",
                file=self.lane,
            )
        marks = [self._acknowledged.hard_state.forgotten]
        marks += [
            record.hard_state.forgotten for record, _ in self._doubtful if record.hard_state is not None
        ]
        if forgotten < min(marks):
            raise Violation(
                "the mark survives",
                f"{self.name} restarts without the mark that says that it may have lost data",
                file=self.lane,
            )

    def _candidates(self) -> Iterator[StorageLedger]:
        """Yield the states that a recovery may find: what was acknowledged, and then that state
        with each unacknowledged record and snapshot."""
        bases = [self._acknowledged]
        if self._doubtful_snapshot is not None:
            with_snapshot = self._acknowledged.copy()
            with_snapshot.save(*self._doubtful_snapshot)
            bases.append(with_snapshot)
        for base in bases:
            ledger = base.copy()
            yield ledger
            for record, state in self._doubtful:
                ledger = ledger.copy()
                self._add_to_ledger(ledger, record, state)
                yield ledger

    def _explains(self, ledger: StorageLedger, found: StoredData) -> bool:
        """Return whether the acknowledged writes in `ledger` match what the recovery found. A
        damaged disk may lose its newest snapshot and use the one before, with its log."""
        if found.snapshot != ledger.newest:
            if not self.damaged or found != ledger.held(found.snapshot):
                return False
            ledger.snapshots = {
                meta: state for meta, state in ledger.snapshots.items() if meta.index <= found.snapshot.index
            }
        return found == ledger.held()

    def _accusation(self, found: StoredData) -> Violation:
        known = list(self._candidates())
        for entry in found.entries:
            if all(ledger.entries.get(entry.index) != entry for ledger in known):
                return Violation(
                    SERVED,
                    f"{self.name} reads an entry {entry.index} that was never written",
                    file=self.lane,
                    entry=entry.index,
                )
        states = [ledger.snapshots.get(found.snapshot) for ledger in known]
        if found.snapshot != NO_SNAPSHOT and found.state not in states:
            return Violation(SERVED, f"{self.name} reads a snapshot that was never written", file=self.lane)
        last = found.snapshot.index + len(found.entries)
        acknowledged = self._acknowledged
        promised = acknowledged.hard_state
        has = _stored_words(found.term, found.voted_for, last, found.snapshot.index)
        had = _stored_words(
            promised.term, promised.voted_for, acknowledged.last_index, acknowledged.newest.index
        )
        return Violation(
            "acknowledged writes survive",
            f"{self.name} restarts with {has}, but had acknowledged {had}{self._last_crash()}",
            file=self.lane,
        )

    def _last_crash(self) -> str:
        return (
            f"; no fault has damaged its disk, but at its last crash {listed(self._unsynced)} had writes without an fsync"
            if self._unsynced and not self.damaged
            else ""
        )

    def _refuse(self, why: str, before: Image) -> None:
        """Handle a disk that cannot be opened. A simulated operator reads the error, and makes the
        member distrust the disk at its next start."""
        self.fs.kill()
        self.faults.calls_left = None
        if not self.damaged:
            raise Violation(
                "intact disks are read",
                f"{self.name} does not start: {why}{self._last_crash()}",
                file=self.lane,
            )
        is_nameless = IDENT in self.damaged_files or self.damaged_files.issuperset(SLOT_NAMES)
        can_rejoin = self.trust.others_help and self.damaged_files and not is_nameless
        if can_rejoin or self._has_substitute():
            raise Violation(
                REDUNDANT, f"{self.name} does not start after {self.damaged}: {why}", file=self.lane
            )
        if self.fs.image() != before:
            raise Violation(
                "damage is left as it is",
                f"{self.name} changed files that it refused to read",
                file=self.lane,
            )
        self.happened.append("recovery refused")
        self.set_rejoin_flag(True)

    def _check_kept(self, before: Mapping[str, bytes]) -> None:
        """Check that the recovery deleted no unreadable file. It may rename files."""
        after = self.fs.image()
        for path, content in before.items():
            kept = [data for name, data in after.items() if name.startswith(path)]
            if path.endswith((".wal", ".snap")) and content not in kept:
                raise Violation(
                    "damage is left as it is",
                    f"{self.name} deletes or changes {path} as it starts, but should keep it for a repair",
                    file=self.lane,
                )

    def keep(self) -> DiskCopy:
        """Return a backup of the directory as it is now."""
        return DiskCopy(
            self.fs.image(),
            self.durable.image(),
            self._acknowledged.copy(),
            self._opened,
            tuple(self._doubtful),
            self._doubtful_snapshot,
        )

    def _copy(self, image: Image) -> FileDisk:
        """Return a separate disk that has these files, and has acknowledged the same writes."""
        clone = copy(self)
        clone.fs = ForgetfulFileSystem(image)
        clone.happened = []
        clone.facts = None
        clone.tell = ignore
        clone.fs.before = clone.faults = FailingCalls(clone.fs, clone.happened)
        clone.durable = self.durable.image()
        clone._acknowledged = self._acknowledged.copy()
        clone.failing = False
        clone.supports = NEWEST
        return clone

    def nothing(self) -> DiskCopy:
        return DiskCopy({}, DurableLog(HardState(), NO_SNAPSHOT, self._empty), StorageLedger())

    def put_back(self, backup: DiskCopy, why: str) -> None:
        """Replace the data directory by a backup."""
        self.damaged = why
        self.fs.restore(backup.image)
        self._acknowledged = backup.acknowledged
        self._opened = backup.opened
        self._doubtful = list(backup.doubtful)
        self._doubtful_snapshot = backup.doubtful_snapshot
        self.durable.put_back(backup.durable)

    # ------------------------------------------------------------------ writing

    def _write_files(self, storage: LogStorage, group: Sequence[tuple[Persist, SnapshotState]]) -> None:
        for record, state in group:
            if record.snapshot is not None:
                self._receive(storage, record.snapshot, self._encode(state))
        storage.write([record for record, _ in group])

    def _receive(self, storage: LogStorage, meta: SnapshotMeta, data: bytes) -> None:
        writer = storage.receive_snapshot(meta)
        for chunk in _chunks(data):
            writer.add(chunk)
        writer.finish()

    def _add_to_ledger(self, ledger: StorageLedger, record: Persist, state: SnapshotState) -> None:
        if record.snapshot is not None:
            ledger.received[record.snapshot] = self._encode(state)
        ledger.write(record)

    def _group(self) -> list[tuple[Persist, SnapshotState]]:
        return [self._lane[position][:2] for position in range(self._flushing)]

    def _sync_group(self) -> bool:
        storage = self.storage
        group = self._group()
        assert storage is not None
        try:
            with self._planned_failure():
                self._write_files(storage, group)
        except DiskFull:
            self.happened.append("found no room")
            self._complete_after(FULL_PAUSE_NS)
            return False
        except StorageFailed:
            self.on_failed(group[0][0])
            return False
        for record, state in group:
            self._add_to_ledger(self._acknowledged, record, state)
        return True

    def _finish_group(self) -> None:
        super()._finish_group()
        storage = self.storage
        if storage is not None:
            self._kernel.after(SEAL_AFTER_NS, self._seal, self._flush_id)
            if storage.wants_prepare:
                self._attempt(storage.prepare)

    def _seal(self, call: Callback) -> None:
        storage = self.storage
        if storage is not None and call.payload == self._flush_id and not self.stalled:
            self._attempt(storage.seal)

    # ------------------------------------------------------------------ snapshots

    def save_snapshot(self, meta: SnapshotMeta, state: SnapshotState) -> bool:
        storage = self.storage
        data = self._encode(state)
        assert storage is not None
        self._doubtful_snapshot = (meta, data)
        self.faults.dies_renaming = self._may_die(16) == 1 and not self._healed
        saved = self._attempt(lambda: storage.save_snapshot(meta, _chunks(data)))
        self.faults.dies_renaming = False
        if self.storage is not storage:
            return False
        self.faults.calls_left = self._doubtful_snapshot = None
        if saved:
            self._acknowledged.save(meta, data)
            self.durable.install(meta, state)
        return saved

    def load_snapshot(self) -> SnapshotState:
        """Load the newest snapshot. A damaged file ends the process, and the next process uses the
        snapshot before it."""
        storage = self.storage
        meta = self.durable.snapshot
        assert storage is not None
        try:
            data = b"".join(storage.open_snapshot(meta))
        except CorruptionError as error:
            if not self.damaged:
                raise Violation(
                    "intact disks are read", f"{self.name} sends no snapshot: {error}", file=self.lane
                ) from None
            self.on_broken()
            return None
        if data != self._acknowledged.snapshots[meta]:
            raise Violation(SERVED, f"{self.name} sends a snapshot that was never written", file=self.lane)
        return self._decode(data)

    def compact(self, keep_from: int) -> None:
        storage = self.storage
        if storage is None:
            return
        self._may_die(4)
        self._attempt(lambda: storage.compact(keep_from))
        if self.storage is storage:
            self.faults.calls_left = None
            self._check_files()

    def _check_files(self) -> None:
        """Check that the last two snapshots are kept, and that the storage leaks no open files."""
        missing = sorted({*map(snapshot_path, self._acknowledged.last_two)} - self.fs.image().keys())
        if missing and not self.damaged:
            raise Violation(
                REDUNDANT,
                f"{self.name} has removed {format_record(missing)}, but should keep its last two snapshots",
                file=self.lane,
            )
        if len(self.fs.open_paths) > OPEN_FILES_MAX and not self.damaged:
            raise Violation(
                "bounded memory",
                f"{self.name} keeps more than {OPEN_FILES_MAX} files open: {format_record(self.fs.open_paths)}",
                file=self.lane,
            )

    def _attempt(self, act: Callable[[], object]) -> bool:
        """Call `act`, and return whether it succeeded. Any storage failure other than a full disk
        also ends the process."""
        try:
            with self._planned_failure():
                return act() is not False
        except DiskFull:
            self.happened.append("found no room")
            return False
        except StorageFailed, MachineDied:
            self.on_broken()
            return False

    @contextmanager
    def _planned_failure(self) -> Generator[None]:
        """Let a planned fsync failure happen in this block. Raise a violation if the storage
        rejects a call as invalid, or if it retries or ignores the failed fsync."""
        self.faults.failing_sync, self.failing = self.failing, False
        self.faults.syncs_from_failure = 0
        try:
            yield
        except (DiskFull, StorageFailed, CorruptionError) as error:
            self._check_failure(error)
            raise
        except StorageError as error:
            raise Violation(
                "disk lane", f"{self.name} asks its storage for an invalid operation: {error}", file=self.lane
            ) from error
        finally:
            self.failing, self.faults.failing_sync = self.faults.failing_sync, False
        if self.faults.syncs_from_failure:
            raise Violation(
                FINAL_FSYNC,
                f"{self.name} continues after an fsync has failed, but should exit",
                file=self.lane,
            )

    def _check_failure(self, error: Exception) -> None:
        if self.faults.syncs_from_failure > 1:
            raise Violation(
                FINAL_FSYNC,
                f"{self.name} syncs again after an fsync has failed, but should exit",
                file=self.lane,
            ) from None
        # Damage can shorten a file, so that a write into its allocated space needs more.
        if isinstance(error, StorageFailed) and isinstance(error.__cause__, DiskFull) and not self.damaged:
            raise Violation(
                "a full disk is not fatal [D5]",
                f"{self.name} stops, but should survive a full disk: {error}",
                file=self.lane,
            ) from None

    # ------------------------------------------------------------------ bytes and draws

    def _encode(self, state: SnapshotState) -> bytes:
        """Return the state as snapshot bytes. The state of a member without a store is a number,
        which is padded to fill several sectors."""
        if isinstance(state, bytes):
            return state
        return b"" if state == self._empty else state.to_bytes(8, "big") + bytes(state % 4 * CHUNK_BYTES)

    def _decode(self, data: bytes) -> SnapshotState:
        if not data:
            return self._empty
        return data if isinstance(self._empty, bytes) else int.from_bytes(data[:8], "big")

    def _below(self, limit: int) -> int:
        self._file_draws += 1
        return (mix(self._file_key + self._file_draws) >> 32) * limit >> 32


def _chunks(data: bytes) -> list[bytes]:
    return [data[start : start + CHUNK_BYTES] for start in range(0, len(data), CHUNK_BYTES)]
