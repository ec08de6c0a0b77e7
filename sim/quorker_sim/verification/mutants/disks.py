"""Defines mutants of durable data: writes of Raft, and the code that stores logs and
snapshots.

Bugs of the storage code need runs whose disks are files.
"""

# pyright: reportPrivateUsage=false
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final
from zlib import crc32

from quorker_core.disk import recovery, storage_open, wal
from quorker_core.disk.filesystem import DiskFull, GuardedFileSystem
from quorker_core.disk.recovery import RecoveredLog, Torn
from quorker_core.disk.segments import SegmentWriter
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY, SnapshotWriter, snapshot_path
from quorker_core.disk.state_slots import StateSlots
from quorker_core.disk.storage import LogStorage
from quorker_core.errors import CorruptionError
from quorker_core.raft import persistence
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import NOBODY, DataLoss, HardState
from quorker_core.raft.persistence import PersistenceLane
from quorker_sim.core_engine.members.driver import SimMember
from quorker_sim.disks.record_disk import DurableLog, SimDisk
from quorker_sim.oracles import raft_checks
from quorker_sim.verification.mutants import cases, staged
from quorker_sim.verification.mutants.mutant import (
    Argument,
    Original,
    after,
    always,
    around,
    before,
    bug,
    instead,
    keeping,
)
from quorker_sim.workloads.bare_raft.node import SimNode
from quorker_sim.world.kernel import Callback

# ---------------------------------------------------------------------- the disk as Raft sees it


def _keep_no_vote(log: DurableLog, hard_state: HardState, _: bool) -> None:
    log.hard_state = replace(hard_state, voted_for=NOBODY)
    log.commit_synced = hard_state.commit_index
    log.votes[hard_state.term] = hard_state.voted_for


def _forget_uncommitted(disk: SimDisk) -> None:
    log = disk.durable
    del log.entries[max(0, log.hard_state.commit_index - log.snapshot.index) :]


def _forget_all_if_torn(cut_power: Callable[[SimDisk], int], disk: SimDisk) -> int:
    torn = disk.oldest_issued_ms is not None
    survived = cut_power(disk)
    if torn:
        disk.durable.entries.clear()
    return survived


def _retry_failed_flush(complete: Original, disk: SimDisk, call: Callback) -> None:
    if call.payload != disk._flush_id or disk.stalled or not disk.failing:
        complete(disk, call)
        return
    disk.failing = False
    lost = [disk._lane.popleft()[0] for _ in range(disk._flushing)]
    disk._flushing = 0
    for record in lost:
        disk.on_durable(record, "")
    disk.on_flushed(lost[-1].seq)
    if disk._lane and not disk._flushing:
        disk._flush()


def _leave_writes_whole(clip: Original, lane: PersistenceLane, index: int) -> None:
    proven = [write.last_index for write in lane.in_flight]
    clip(lane, index)
    for write, last_index in zip(lane.in_flight, proven, strict=True):
        write.last_index = last_index


def _write_no_cut(
    write: Callable[..., Persist | None], lane: PersistenceLane, *args: object
) -> Persist | None:
    record = write(lane, *args)
    return record and replace(record, truncate_from=None)


FORGOTTEN: Final = (
    "commit on durable majority", "leader completeness", "state-machine safety", "durability", "log matching",
    "election safety", "undamaged disks lose nothing", "fatal",
)  # fmt: skip

PERSISTENCE: Final = (
    bug("vote-not-persisted", "The term is written, the vote is not.",
        instead(DurableLog, "_keep", _keep_no_vote),
        oracles=("one vote", "election safety"), budget=30, case=cases.colliding,
        known="PySyncObj 84 and 201, cornerstone 65"),
    bug("hard-state-not-persisted", "Neither term nor vote is written.",
        instead(DurableLog, "_keep", always(None)),
        instead(raft_checks, "PROMISES", {}), oracles=("durability",), budget=60, known="PySyncObj 202"),
    bug("uncommitted-entries-are-forgotten", "A restart loses acknowledged entries that are uncommitted.",
        after(SimDisk, "crash", _forget_uncommitted),
        oracles=FORGOTTEN, budget=1_000, known="the write-ahead log of DotNext"),
    bug("the-log-is-not-flushed", "The log is never flushed: a power cut takes the newest entries.",
        after(SimDisk, "crash", lambda disk: disk.durable.entries.__delitem__(slice(-2, None))),
        oracles=FORGOTTEN, budget=30, known="NATS 7564, PySyncObj"),
    bug("a-torn-tail-costs-the-log", "After a torn write, the whole log behind the snapshot is discarded.",
        around(SimDisk, "crash", _forget_all_if_torn),
        oracles=FORGOTTEN, budget=60, known="pebble 453, samyama 1335"),
    bug("failed-fsyncs-are-retried", "A failed fsync is retried and believed, although its pages are gone.",
        around(SimDisk, "_completed", _retry_failed_flush),
        oracles=("durable before sent", "persist lane", *FORGOTTEN), budget=60,
        known="PostgreSQL in 2018, CockroachDB 37102, rostam 94"),
    bug("completions-are-not-numbered", "One completion of the disk confirms every write handed to it.",
        around(PersistenceLane, "acknowledge", lambda confirm, lane, _: confirm(lane, lane.seq)),
        oracles=("commit on durable majority", "apply only durable", "invariant"), budget=30,
        known="etcd-io/raft before completions were numbered"),
    bug("late-write-confirms-what-was-cut", "A late write still proves entries that were cut meanwhile.",
        around(PersistenceLane, "cut", _leave_writes_whole),
        oracles=("apply only durable", "invariant"), budget=10, case=staged.overwritten,
        known="rabbitmq/ra 476, 516 and 637; the ABA race of etcd-io/raft"),
    bug("durable-entries-stay-durable-when-cut", "What was durable before a cut counts as durable after it.",
        keeping(PersistenceLane, "cut", "stable"),
        oracles=("apply only durable", "commit on durable majority", "invariant"), budget=1_000,
        known="rabbitmq/ra 516"),
    bug("cuts-are-not-written", "The log is cut in memory, and not on the disk.",
        around(PersistenceLane, "next_write", _write_no_cut),
        oracles=("persist lane",), budget=60, known="amelie 17"),
    bug("acknowledgements-outlive-their-entries", "A waiting acknowledgement outlives its entries.",
        instead(persistence, "_speaks_for", always(False)),
        oracles=("durable before sent",), budget=10, case=staged.waking,
        known="etcd-io/raft, completions of an overwritten suffix"),
    bug("applied-before-durable", "Committed entries are applied before they are on this member's own disk.",
        around(SimMember, "raft_config", lambda config, member: replace(config(member), apply_unstable=True)),
        oracles=("apply only durable",), budget=30, known="etcd 14370"),
    bug("snapshots-are-newer-than-their-names", "A snapshot holds entries that came while it was written.",
        around(SimNode, "_snapshot_saved", lambda save, node, meta, _: save(node, meta, node.state)),
        oracles=("replicas are equal",), budget=60, known="etcd 13766 and 14685"),
)  # fmt: skip

# ---------------------------------------------------------------------- files


def _ignore_error(fs: GuardedFileSystem, handle: int) -> None:
    try:
        fs._inner.fdatasync(handle)
    except OSError:
        return


def _fail_if_full(allocate: Original, fs: GuardedFileSystem, handle: int, size: int) -> None:
    try:
        allocate(fs, handle, size)
    except DiskFull as error:
        fs.fail("allocating a file", error)


def _ignore_full_disk(write: Original, *args: object) -> None:
    with suppress(DiskFull):
        write(*args)


def _drop_torn_segment(log: RecoveredLog, *_: object) -> None:
    if log.torn is not None:
        log.shape.truncate(log.shape.first_index)
        log.entries.clear()


def _take_damage_for_torn(judge: Original, *args: Argument) -> object:
    _, _, _, scan, _, path = args
    try:
        return judge(*args)
    except CorruptionError as error:
        if scan.last_batch is None:
            raise
        return Torn(path, scan.end.offset, b"", error.why)


def _read_unchecked(data: bytes, offset: int, header: wal.RecordHeader, _: int) -> bytes | None:
    payload = data[offset + wal.RECORD_HEADER_BYTES :][: header.length]
    return payload if len(payload) == header.length else None


def _crc_of_beginning(data: bytes, seed: int = 0) -> int:
    """Checksum only the beginning of each part of a payload. An entry has two parts, its term and
    its data."""
    return crc32(data[:32], seed)


def _check_beginning(
    check: Original, data: bytes, offset: int, header: wal.RecordHeader, chain: int
) -> object:
    if header.type != wal.ENTRY:
        return check(data, offset, header, chain)
    payload = _read_unchecked(data, offset, header, chain)
    found = payload and _crc_of_beginning(payload[8:], _crc_of_beginning(payload[:8], chain))
    return payload if found == header.payload_crc else None


def _delete_damaged(read: Original, fs: GuardedFileSystem, *rest: object) -> object:
    try:
        return read(fs, *rest)
    except CorruptionError as error:
        if error.path.startswith("wal/"):
            fs.unlink(error.path)
        raise


def _publish_unflushed(writer: SnapshotWriter) -> None:
    writer._write(writer._encoder.footer())
    handle = writer._open_handle()
    writer._handle = None
    writer._fs.close(handle)
    writer._fs.rename(writer._temporary, snapshot_path(writer.meta))
    writer._fs.fsync_dir(SNAPSHOT_DIRECTORY)


def _adopt_unpublished(
    adopt: Original, storage: LogStorage, record: Persist, publish: Callable[[], None]
) -> object:
    adopted = adopt(storage, record, lambda: None)
    publish()
    return adopted


def _write_entries_only(write: Original, storage: LogStorage, batch: Sequence[Persist]) -> None:
    if any(record.entries or record.snapshot for record in batch):
        write(storage, batch)


LOST: Final = ("acknowledged writes survive",)
LOST_OR_REFUSED: Final = (*LOST, "intact disks are read")
SERVED: Final = ("corruption is never served",)

STORAGE: Final = (
    bug("fsync-skipped", "What is written is not flushed.",
        instead(GuardedFileSystem, "fdatasync", always(None)),
        oracles=LOST_OR_REFUSED, budget=10, case=cases.on_files, known="NATS 7564, PySyncObj"),
    bug("directory-not-synced", "A new or renamed file is not flushed into its directory.",
        instead(GuardedFileSystem, "fsync_dir", always(None)),
        oracles=LOST_OR_REFUSED, budget=10, case=cases.on_files, known="etcd 6368"),
    bug("fsync-error-swallowed", "A failed flush is taken for a good one.",
        instead(GuardedFileSystem, "fdatasync", _ignore_error),
        oracles=("a failed fsync is final [D4]",), budget=60, case=cases.on_files,
        known="PostgreSQL in 2018, CockroachDB 37102"),
    bug("full-disk-error-swallowed", "A write that finds no room is taken for a good one.",
        around(GuardedFileSystem, "pwrite", _ignore_full_disk), around(GuardedFileSystem, "allocate", _ignore_full_disk),
        oracles=LOST_OR_REFUSED, budget=150, case=cases.on_files),
    bug("full-disk-is-fatal", "A member stops if it finds no room for a new file.",
        around(GuardedFileSystem, "allocate", _fail_if_full),
        oracles=("a full disk is not fatal [D5]",), budget=150, case=cases.on_files),
    bug("whole-segment-dropped-on-a-torn-tail", "After a torn write, the whole newest segment is discarded.",
        after(recovery, "_replay_newest", _drop_torn_segment),
        oracles=LOST, budget=60, case=cases.dying, known="pebble 453"),
    bug("any-damage-passes-for-a-torn-tail", "Any damage is cut off as if it had been torn.",
        around(recovery, "judge_end", _take_damage_for_torn),
        oracles=LOST, budget=30, case=cases.damaging, known="camunda 6098, vibesql 5357"),
    bug("slots-are-not-asked", "Whether a damaged batch had been proven is not looked up.",
        around(recovery, "judge_end", lambda judge, data, seed, segment, scan, slot, path:
            judge(data, seed, segment, scan, replace(slot, sealed_batch=0, sealed_end=0), path)),
        instead(recovery, "_check_hard_state", always(None)),
        oracles=LOST, budget=30, case=cases.damaging, known="mysticeti 219"),
    bug("payloads-are-not-checked", "Entries are read without checking their checksum.",
        instead(wal, "payload_of", _read_unchecked),
        oracles=SERVED, budget=60, case=cases.damaging, known="PySyncObj, DotNext"),
    bug("checksums-cover-only-the-beginning", "The checksum of an entry covers its first bytes only.",
        instead(wal, "crc32", _crc_of_beginning),
        around(wal, "payload_of", _check_beginning), oracles=SERVED, budget=30, case=cases.damaging),
    bug("unproven-tail-is-believed", "What was not proven to be whole is believed.",
        instead(recovery, "_proven_end", lambda scan, _, __: scan.end),
        oracles=LOST_OR_REFUSED, budget=30, case=cases.dying, known="samyama 1335"),
    bug("damaged-files-are-cleaned-up", "A file that cannot be read is deleted.",
        around(storage_open, "read_directory", _delete_damaged),
        oracles=("damage is left as it is",), budget=30, case=cases.damaging, known="NATS 7549 and 7556"),
    bug("snapshot-renamed-without-fsync", "A snapshot gets its name before its bytes are flushed.",
        instead(SnapshotWriter, "_publish", _publish_unflushed),
        oracles=LOST_OR_REFUSED, budget=30, case=cases.saving, known="etcd 6368"),
    bug("snapshot-named-before-it-is-durable", "The state names a snapshot that is not there yet.",
        around(LogStorage, "_adopt_own", _adopt_unpublished),
        oracles=LOST_OR_REFUSED, budget=30, case=cases.saving, known="redisraft 43"),
    bug("log-trimmed-before-the-snapshot-is-durable", "The log is trimmed before the snapshot is durable.",
        before(LogStorage, "save_snapshot", lambda storage, meta, chunks: storage._segments.drop_before(meta.index + 1)),
        oracles=LOST_OR_REFUSED, budget=30, case=cases.saving, known="hashicorp/raft 85, camunda 3573"),
    bug("segment-named-before-its-first-batch", "A new segment is used before its first batch is flushed.",
        around(SegmentWriter, "_write_through", lambda write, lane, handle, data, offset:
            write(lane, handle, data, offset) if offset else lane._fs.pwrite(handle, data, 0)),
        oracles=LOST_OR_REFUSED, budget=60, case=cases.on_files, known="amelie 17, acoustid 157"),
    bug("votes-are-not-written-alone", "A vote waits for the next entry before it is written.",
        around(LogStorage, "write", _write_entries_only),
        oracles=LOST_OR_REFUSED, budget=30, case=cases.on_files, known="PySyncObj 84"),
    bug("openings-are-not-counted", "How often a directory was opened is counted in memory, and not written.",
        around(StateSlots, "write", lambda write, slots, slot:
            write(slots, replace(slot, incarnation=slots.newest.incarnation))),
        oracles=("incarnations grow",), budget=10, case=cases.on_files),
    bug("marks-are-not-written", "A second crash hides that a member may have forgotten its vote.",
        around(StateSlots, "write", lambda write, slots, slot:
            write(slots, replace(slot, hard_state=replace(slot.hard_state, forgotten=DataLoss.NOTHING)))),
        oracles=("the mark survives",), budget=10, case=cases.wiped),
)  # fmt: skip
