"""Creates a data directory, or reads an existing one, for a start or for `quorker wal`.

The IDENT file is written last: without it, a directory was never used, or is damaged. Nothing is
changed before the whole log is checked.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from quorker_core.disk import set_aside, wal
from quorker_core.disk.filesystem import TEMPORARY, DiskFull, FileSystem, GuardedFileSystem
from quorker_core.disk.identity import (
    IDENT,
    IDENT_BYTES,
    Identity,
    decode_identity,
    encode_identity,
    require_same_owner,
)
from quorker_core.disk.recovery import WAL_DIRECTORY, RecoveredLog, Torn, recover_log
from quorker_core.disk.segments import SegmentWriter
from quorker_core.disk.snapshot_files import (
    SNAPSHOT_DIRECTORY,
    SUFFIX,
    SnapshotRecord,
    SnapshotStore,
    snapshot_path,
)
from quorker_core.disk.state_slots import (
    SLOT_NAMES,
    Slot,
    StateSlots,
    decode_slot,
    encode_slot,
    read_file,
    read_slot,
    replace_file,
)
from quorker_core.errors import ConfigurationError, CorruptionError, NotUnderstood
from quorker_core.raft.config import NO_PROMISES, NO_SNAPSHOT, DurableState
from quorker_core.raft.messages import DataLoss, HardState

TORN_SUFFIX: Final = ".torn"
TORN_KEPT: Final = 4
_DIRECTORIES: Final = (WAL_DIRECTORY, SNAPSHOT_DIRECTORY)


@dataclass(slots=True)
class DirectoryContents:
    """Holds the checked contents of a directory. `notes` are for the operator."""

    identity: Identity
    slots: StateSlots
    log: RecoveredLog
    snapshot: SnapshotRecord | None
    durable: DurableState
    notes: list[str]

    @property
    def is_fresh(self) -> bool:
        """Return whether no entry, snapshot, term or vote was ever written here."""
        return self.durable == DurableState()


@dataclass(frozen=True, slots=True)
class Trust:
    """Says how to treat a damaged or replaced data directory.

    `others_help` is true if the other members are a majority, so that this member can rejoin after
    damage instead of stopping. `rejoin` is true if the operator has said that the directory was
    wiped or restored.
    """

    others_help: bool = False
    rejoin: bool = False


def open_directory(
    fs: GuardedFileSystem, identity: Identity, segment_bytes: int, create: bool, trust: Trust
) -> DirectoryContents:
    """Create or read a directory. Renames damaged files if `trust` allows it."""
    notes: list[str] = []
    if trust.rejoin:
        notes = _open_replaced(fs, identity, segment_bytes)
    elif is_unused(fs):
        if not create:
            raise ConfigurationError("the data directory holds no data, but this node should have some")
        make_directory(fs, identity, segment_bytes)
    try:
        found = read_directory(fs, identity)
    except NotUnderstood:
        raise
    except CorruptionError as damage:
        if not (trust.others_help or trust.rejoin):
            raise
        owner = read_identity(fs)
        slots = StateSlots(fs, owner.dir_uuid)  # Raises without a slot, because the incarnation is unknown.
        remove_leftovers(fs)
        aside = set_aside.start_empty_log(fs, owner, slots, segment_bytes)
        found = read_directory(fs, identity)
        notes.append(f"{damage}; log and snapshots were renamed to {aside}")
    found.notes += notes
    return found


def require_known_level(fs: GuardedFileSystem, supported: int) -> None:
    """Raise ConfigurationError if the directory's data needs a format level above `supported`."""
    slots = [decode_slot(read_slot(fs, name), None) for name in SLOT_NAMES]
    needed = max((slot for slot in slots if slot), key=lambda slot: slot.state_machine, default=None)
    if needed is not None and needed.state_machine > supported:
        raise ConfigurationError(
            f"the data here is at level {needed.state_machine}, and this version of quorker supports level "
            f"{supported}: install quorker {needed.version or 'in the version that ran here last'} or newer"
        )


def _open_replaced(fs: GuardedFileSystem, identity: Identity, segment_bytes: int) -> list[str]:
    """Prepare a directory that was wiped or restored, and record in it that the member's last term
    and vote may be lost. Return a note for the operator if damaged files were renamed."""
    notes: list[str] = []
    try:
        if not is_unused(fs):
            owner = read_identity(fs)
            require_same_owner(owner, identity, "the data directory")
            set_aside.mark_hard_state_uncertain(fs, owner)
            return notes
    except CorruptionError as damage:
        set_aside.rename_all_files(fs)
        notes.append(f"{damage}; all files were renamed to *{set_aside.ASIDE}-*")
    make_directory(fs, identity, segment_bytes, HardState(forgotten=DataLoss.HARD_STATE))
    return notes


def is_unused(fs: GuardedFileSystem) -> bool:
    """Return whether the data directory was never used. Raises CorruptionError if only its IDENT is
    missing."""
    names = fs.listdir("")
    if IDENT in names:
        return False
    for name in SLOT_NAMES:
        data = read_slot(fs, name)
        slot = decode_slot(data, None)
        if any(data) and (slot is None or slot.incarnation):
            raise CorruptionError(IDENT, 0, f"is missing, but {name} shows that this directory was in use")
    for directory, suffix, harmless in ((WAL_DIRECTORY, ".wal", 1), (SNAPSHOT_DIRECTORY, SUFFIX, 0)):
        files = fs.listdir(directory) if directory in names else []
        if sum(name.endswith(suffix) for name in files) > harmless:
            raise CorruptionError(IDENT, 0, f"is missing, but there are files in {directory}/")
    return True


def make_directory(
    fs: GuardedFileSystem, identity: Identity, segment_bytes: int, promised: HardState = NO_PROMISES
) -> None:
    """Create the files of a new data directory, and write IDENT last. Raises DiskFull."""
    names = fs.listdir("")
    for directory in _DIRECTORIES:
        if directory not in names:
            fs.mkdir(directory)
    for name in fs.listdir(WAL_DIRECTORY):  # these files are left over from an attempt that was killed
        if set_aside.ASIDE not in name:
            fs.unlink(f"{WAL_DIRECTORY}/{name}")
    segments = SegmentWriter(fs, identity, segment_bytes, lambda: False)
    segments.start_segment((), 1, 0, HardState())
    for seq, name in enumerate(SLOT_NAMES):
        slot = Slot(
            seq=seq,
            incarnation=0,
            hard_state=promised,
            sealed_batch=segments.last_batch,
            sealed_index=0,
            sealed_segment=segments.segment,
            sealed_end=segments.offset,
        )
        replace_file(fs, name, encode_slot(slot, identity.dir_uuid))
    segments.close()
    fs.fsync_dir("")
    replace_file(fs, IDENT + TEMPORARY, encode_identity(identity))
    fs.rename(IDENT + TEMPORARY, IDENT)
    fs.fsync_dir("")


def read_identity(fs: GuardedFileSystem) -> Identity:
    """Return the owner of a directory. Raises CorruptionError."""
    return decode_identity(read_file(fs, IDENT, IDENT_BYTES + 1), IDENT)


def read_directory(fs: GuardedFileSystem, expected: Identity) -> DirectoryContents:
    """Check a whole directory that has an IDENT. Raises IdentityMismatch, CorruptionError."""
    found = read_identity(fs)
    require_same_owner(found, expected, "the data directory")
    names = fs.listdir("")
    for directory in _DIRECTORIES:
        if directory not in names:
            raise CorruptionError(directory, 0, "the directory is missing")
        fs.fsync_dir(directory)  # visible names may not be durable yet
    fs.fsync_dir("")
    slots = StateSlots(fs, found.dir_uuid)
    log = recover_log(_segments(fs), found, slots.newest)
    snapshot, notes = _choose_snapshot(fs, found.cluster_id, log)
    notes += [f"{name} could not be read; the other slot and the log were enough" for name in slots.damaged]
    identity = replace(found, incarnation=slots.newest.incarnation + 1)
    return DirectoryContents(identity, slots, log, snapshot, _durable_state(log, snapshot), notes)


def _segments(fs: GuardedFileSystem) -> Iterator[tuple[str, bytes]]:
    named = [(wal.parse_segment_name(name), name) for name in fs.listdir(WAL_DIRECTORY)]
    for _, name in sorted((parsed, name) for parsed, name in named if parsed is not None):
        yield name, read_file(fs, f"{WAL_DIRECTORY}/{name}")


def _choose_snapshot(
    fs: GuardedFileSystem, cluster_id: bytes, log: RecoveredLog
) -> tuple[SnapshotRecord | None, list[str]]:
    """Return the newest intact snapshot that the log continues without a gap, and a note for the
    operator about each damaged snapshot.

    Raises CorruptionError if the log needs a snapshot and there is none.
    """
    shape = log.shape
    notes = list[str]()
    if not shape.snapshots:
        if shape.first_index != 1:
            raise CorruptionError(
                WAL_DIRECTORY, 0, f"the log begins with entry {shape.first_index}, no snapshot before"
            )
        return None, notes
    store = SnapshotStore(fs, cluster_id)
    damage: CorruptionError | None = None
    for record in reversed(shape.snapshots):
        if record.meta.index + 1 < shape.first_index:
            break
        found = store.damage(record)
        if found is None:
            return record, notes
        damage = damage or found
        notes.append(f"{found}; using the snapshot before it")
    if damage is None:
        newest = shape.snapshots[-1].meta
        why = f"ends at {newest.index}, but the log begins with {shape.first_index}"
        raise CorruptionError(snapshot_path(newest), 0, why)
    raise CorruptionError(damage.path, damage.offset, f"{damage.why}; and no older snapshot reaches the log")


def _durable_state(log: RecoveredLog, snapshot: SnapshotRecord | None) -> DurableState:
    meta = NO_SNAPSHOT if snapshot is None else snapshot.meta
    entries = log.entries[max(meta.index + 1 - log.shape.first_index, 0) :]
    promised = log.hard_state
    if promised == NO_PROMISES and snapshot is None and not entries:
        return DurableState()
    commit_index = max(min(promised.commit_index, log.shape.last_index), meta.index)
    hard_state = replace(promised, commit_index=commit_index)
    return DurableState(hard_state, meta, tuple(entries))


def remove_leftovers(fs: GuardedFileSystem) -> None:
    """Remove the unfinished files of a process that was killed."""
    present = fs.listdir("")
    for directory in ("", *[name for name in _DIRECTORIES if name in present]):
        for name in fs.listdir(directory):
            if name.endswith(TEMPORARY):
                fs.unlink(f"{directory}/{name}" if directory else name)


def keep_torn_bytes(fs: GuardedFileSystem, torn: Torn) -> str | None:
    """Save the bytes of a torn write in a file next to the segment. Return the file's path, or None
    if the disk is full."""
    path = f"{torn.path.removesuffix('.wal')}-{torn.offset:08d}{TORN_SUFFIX}"
    older = [name for name in fs.listdir(WAL_DIRECTORY) if name.endswith(TORN_SUFFIX)]
    for name in older:
        if name in older[: 1 - TORN_KEPT] or path.endswith(name):
            fs.unlink(f"{WAL_DIRECTORY}/{name}")
    handle = fs.create(path)
    try:
        fs.pwrite(handle, torn.data, 0)
        fs.fdatasync(handle)
    except DiskFull:
        return None
    finally:
        fs.close(handle)
    return path


def kept_snapshots(
    known: Sequence[SnapshotRecord], chosen: SnapshotRecord | None
) -> tuple[SnapshotRecord, ...]:
    """Return the chosen snapshot and the one before it."""
    if chosen is None:
        return ()
    return tuple(record for record in known if record.meta.index <= chosen.meta.index)[-2:]


def describe_storage(files: FileSystem, entries: bool = False) -> Iterator[str]:
    """Yield lines that describe a directory, for `quorker wal`; `entries` adds one for each entry.

    The node must be stopped. Raises what a start would raise.
    """
    fs = GuardedFileSystem(files)
    if is_unused(fs):
        yield "never used"
        return
    found = read_directory(fs, read_identity(fs))
    yield from _identity(found)
    yield from _log(found.log)
    for record in found.log.shape.snapshots:
        chosen = ", the one a start uses" if record is found.snapshot else ""
        yield f"snapshot {record.meta.index} of term {record.meta.term}: {record.size} bytes{chosen}"
    yield from found.notes
    if entries:
        for entry in found.log.entries:
            yield f"entry {entry.index} of term {entry.term}: {entry.kind.name.lower()}, {len(entry.data)} bytes"


def _identity(found: DirectoryContents) -> Iterator[str]:
    who = found.identity
    promised = found.durable.hard_state
    yield f"cluster {who.cluster_id.hex()}, node {who.node_id}, directory {who.dir_uuid.hex()}"
    yield f"opened {who.incarnation - 1} times, restore epoch {who.restore_epoch}, level {found.slots.newest.state_machine}"
    yield f"term {promised.term}, vote {promised.voted_for}, commit index at least {promised.commit_index}"
    if promised.forgotten:
        yield f"may have forgotten {promised.forgotten.name.lower()}: it rejoins without a vote"


def _log(log: RecoveredLog) -> Iterator[str]:
    for header in log.headers:
        yield f"segment {wal.segment_name(header.segment, header.next_index)}: {header.size} bytes"
    shape = log.shape
    batches = log.last_batch if log.tail is None else log.last_batch + 1
    yield f"entries {shape.first_index} to {shape.last_index}, in {batches} batches ever"
    if log.torn is not None:
        yield f"torn tail: {len(log.torn.data)} bytes at byte {log.torn.offset} of {log.torn.path} ({log.torn.why})"
    elif log.dirty:
        yield "stopped without a seal: the next start writes the last batch again"
