"""Renames a damaged log and its snapshots, so that the member can rejoin with an empty log.

The member has no vote until it has caught up (`quorker_core.raft.rejoin`). No file is removed.
Before the first file is renamed, the state slots record that data may be lost.
"""

from dataclasses import replace
from typing import Final

from quorker_core.disk import wal
from quorker_core.disk.filesystem import SECTOR_BYTES, GuardedFileSystem
from quorker_core.disk.identity import IDENT, Identity
from quorker_core.disk.recovery import WAL_DIRECTORY, judge_end, lacks_promise, segment_header
from quorker_core.disk.segments import SegmentWriter
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY, SUFFIX
from quorker_core.disk.state_slots import SLOT_NAMES, Slot, StateSlots, read_file
from quorker_core.disk.wal import first_nonzero, scan_segment
from quorker_core.errors import CorruptionError
from quorker_core.raft.messages import DataLoss, HardState

ASIDE: Final = ".damaged"
_DIRECTORIES: Final = (WAL_DIRECTORY, SNAPSHOT_DIRECTORY)


def start_empty_log(fs: GuardedFileSystem, owner: Identity, slots: StateSlots, segment_bytes: int) -> str:
    """Rename log and snapshots and start an empty log. Returns the new names, as a pattern."""
    promised = surviving_hard_state(fs, owner, slots.newest)
    slots.open()
    try:
        _write_twice(slots, replace(slots.newest, hard_state=promised))
        number = slots.newest.seq
        rename_files(fs, number)
        segments = SegmentWriter(fs, owner, segment_bytes, lambda: False)
        segments.start_segment((), 1, 0, promised)
        segments.close()
        newest = slots.newest
        _write_twice(
            slots,
            Slot(
                seq=newest.seq,
                incarnation=newest.incarnation,
                hard_state=promised,
                sealed_batch=segments.last_batch,
                sealed_index=0,
                sealed_segment=segments.segment,
                sealed_end=segments.offset,
            ),
        )
    finally:
        slots.close()
    return f"*{ASIDE}-{number}"


def mark_hard_state_uncertain(fs: GuardedFileSystem, owner: Identity) -> None:
    """Mark that this directory, which may be an older copy, may lack the last term and vote."""
    slots = StateSlots(fs, owner.dir_uuid)
    slots.open()
    try:
        marked = replace(slots.newest.hard_state, forgotten=DataLoss.HARD_STATE)
        _write_twice(slots, replace(slots.newest, hard_state=marked))
    finally:
        slots.close()


def _write_twice(slots: StateSlots, slot: Slot) -> None:
    """Write `slot` to both state slot files, so that the record of a possible data loss survives
    even if one file is damaged."""
    for _ in SLOT_NAMES:
        slots.write(replace(slot, seq=slots.newest.seq + 1))


def surviving_hard_state(fs: GuardedFileSystem, owner: Identity, slot: Slot) -> HardState:
    """Return the term and vote that can still be read from a damaged directory.

    `forgotten` in the result is ENTRIES if they are certainly the latest term and vote, and
    HARD_STATE otherwise. They are certainly the latest if the newest segment is intact, or if
    nothing was written after the state slot.
    """
    found = _newest_hard_state(fs, owner, slot)
    copy = slot.hard_state
    if found is None or lacks_promise(found, copy):
        return HardState(copy.term, copy.voted_for, 0, DataLoss.HARD_STATE)
    mark = max(DataLoss.ENTRIES, copy.forgotten)
    return HardState(found.term, found.voted_for, 0, mark)


def _newest_hard_state(fs: GuardedFileSystem, owner: Identity, slot: Slot) -> HardState | None:
    """Return the last term and vote, None if they may be damaged."""
    names = fs.listdir(WAL_DIRECTORY) if WAL_DIRECTORY in fs.listdir("") else []
    segments = sorted(
        (parsed, name) for name in names if (parsed := wal.parse_segment_name(name)) is not None
    )
    if not segments or segments[-1][0][0] < slot.sealed_segment:
        return None
    (number, _), name = segments[-1]
    path = f"{WAL_DIRECTORY}/{name}"
    data = read_file(fs, path)
    try:
        header = segment_header(name, data, owner, path)
        seed = wal.segment_seed(header.segment, owner.dir_uuid)
        scan = scan_segment(data, seed, header.previous_batch, path)
        judge_end(data, seed, header.segment, scan, slot, path)
        return scan.batches[-1].hard_state
    except CorruptionError:
        is_last = number == slot.sealed_segment and _is_end_of_log(data, owner, slot)
        return slot.hard_state if is_last else None


def _is_end_of_log(data: bytes, owner: Identity, slot: Slot) -> bool:
    """Return whether nothing was written to this segment after `slot.sealed_end`.

    Zeros after that offset are not enough, because a damaged sector can read as zeros too. So the
    record that ends there must be intact as well. A file that ends at that offset proves nothing,
    because it may have been cut.
    """
    end = slot.sealed_end
    is_cut = len(data) < end + wal.ALIGNMENT  # Every record has its type in these bytes.
    if is_cut or first_nonzero(data, end) is not None or not any(data[end - wal.ALIGNMENT : end]):
        return False
    seed = wal.segment_seed(slot.sealed_segment, owner.dir_uuid)
    sector = (end - 1) // SECTOR_BYTES * SECTOR_BYTES
    first = max(sector - wal.RECORD_HEADER_BYTES + wal.ALIGNMENT, wal.SEGMENT_HEADER_BYTES)
    for offset in range(first, end - wal.RECORD_HEADER_BYTES + 1, wal.ALIGNMENT):
        header = wal.header_at(data, offset, seed)
        if header is not None and wal.record_end(header, offset) == end:
            return True
    return False


def rename_files(fs: GuardedFileSystem, number: int) -> None:
    """Rename all segments and snapshots. `number` makes the new names unique."""
    names = fs.listdir("")
    for directory, suffix in zip(_DIRECTORIES, (".wal", SUFFIX), strict=True):
        if directory not in names:
            fs.mkdir(directory)
            fs.fsync_dir("")
        for name in fs.listdir(directory):
            if name.endswith(suffix):
                fs.rename(f"{directory}/{name}", f"{directory}/{name}{ASIDE}-{number}")
        fs.fsync_dir(directory)


def rename_all_files(fs: GuardedFileSystem) -> None:
    """Rename the log, the snapshots, the IDENT file and the state slots of a directory that is so
    damaged that its owner is uncertain."""
    names = fs.listdir("")
    number = 1
    while f"{IDENT}{ASIDE}-{number}" in names or any(
        f"{name}{ASIDE}-{number}" in names for name in SLOT_NAMES
    ):
        number += 1
    rename_files(fs, number)
    for name in (*SLOT_NAMES, IDENT):
        if name in names:
            fs.rename(name, f"{name}{ASIDE}-{number}")
    fs.fsync_dir("")
