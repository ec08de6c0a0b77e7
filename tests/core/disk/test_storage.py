"""Batches, seals, snapshots and compaction of the storage, and what it refuses."""

import hashlib
from collections.abc import Callable

import pytest

from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import LogStorage, StorageSettings
from quorker_core.errors import (
    ConfigurationError,
    IdentityMismatch,
    InvalidInput,
    ProtocolError,
    StorageError,
)
from quorker_core.raft.config import DurableState
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, Entry, EntryKind, HardState, SnapshotMeta
from quorker_sim.disks.crash_states import ForgetfulFileSystem
from quorker_sim.disks.storage_ledger import held_by
from tests.core.disk.witness import Witness

Opener = Callable[[ForgetfulFileSystem], LogStorage]
MEMBERS = ConfState((1, 2, 3), (4,), (1, 2), (5,), auto_leave=True)


class Calls:
    """Records the calls of the file system."""

    def __init__(self, fs: ForgetfulFileSystem) -> None:
        self.seen: list[str] = []
        fs.before = lambda operation, _: self.seen.append(operation)

    def taken(self) -> list[str]:
        seen, self.seen = self.seen, []
        return seen


@pytest.fixture
def calls(fs: ForgetfulFileSystem, witness: Witness) -> Calls:
    assert witness.storage.failure == ""
    return Calls(fs)


def restarted(fs: ForgetfulFileSystem, opener: Opener) -> LogStorage:
    return opener(ForgetfulFileSystem(fs.image()))


# Opening


def test_new_directory_is_empty_and_is_reported_as_fresh(fs: ForgetfulFileSystem, opener: Opener) -> None:
    storage = opener(fs)
    assert storage.fresh
    assert storage.durable == DurableState()
    assert storage.identity.incarnation == 1


def test_created_but_unused_directory_is_reported_as_fresh_after_a_restart(
    fs: ForgetfulFileSystem, opener: Opener
) -> None:
    opener(fs)
    assert restarted(fs, opener).fresh


def test_directory_with_log_entries_is_not_reported_as_fresh(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    witness.append(1, b"x")
    assert not restarted(fs, opener).fresh


def test_directory_with_a_stored_vote_is_not_reported_as_fresh(
    fs: ForgetfulFileSystem, opener: Opener
) -> None:
    opener(fs).write([Persist(1, HardState(1, 2))])
    again = restarted(fs, opener)
    assert not again.fresh
    assert again.durable == DurableState(HardState(1, 2))


def test_every_opening_gets_a_new_incarnation_number(fs: ForgetfulFileSystem, opener: Opener) -> None:
    seen: list[int] = []
    for _ in range(4):
        storage = opener(fs)
        seen.append(storage.identity.incarnation)
        fs = ForgetfulFileSystem(next(fs.crash_images(1)))
    assert seen == [1, 2, 3, 4]


def test_directory_without_data_is_refused_if_the_create_option_is_false(
    fs: ForgetfulFileSystem, identity: Identity, settings: StorageSettings
) -> None:
    with pytest.raises(ConfigurationError, match="holds no data"):
        LogStorage(fs, identity, settings, create=False)
    assert fs.image() == {}


@pytest.mark.parametrize(
    ("other", "why"),
    [
        (Identity(b"another cluster!", 1), "belongs to cluster"),
        (Identity(b"the cluster's id", 2), "belongs to node 1, but this is node 2"),
    ],
)
def test_directory_with_another_identity_is_refused_and_left_unchanged(
    fs: ForgetfulFileSystem, witness: Witness, settings: StorageSettings, other: Identity, why: str
) -> None:
    witness.storage.close()
    before = fs.image()
    with pytest.raises(IdentityMismatch, match=why):
        LogStorage(fs, other, settings)
    assert fs.image() == before


def test_directory_keeps_its_first_identity(fs: ForgetfulFileSystem, settings: StorageSettings) -> None:
    LogStorage(fs, Identity(b"the cluster's id", 1, b"made on a monday", 0, 7), settings)
    again = LogStorage(ForgetfulFileSystem(fs.image()), Identity(b"the cluster's id", 1), settings)
    assert again.identity == Identity(b"the cluster's id", 1, b"made on a monday", 2, 7)


def test_invalid_settings_are_reported(fs: ForgetfulFileSystem, identity: Identity) -> None:
    with pytest.raises(ConfigurationError, match="segment_bytes 1000"):
        LogStorage(fs, identity, StorageSettings(segment_bytes=1000))
    with pytest.raises(ConfigurationError, match="reserve_bytes"):
        LogStorage(fs, identity, StorageSettings(reserve_bytes=-1))


def test_bootstrap_is_refused_if_the_directory_already_has_data(
    witness: Witness, fs: ForgetfulFileSystem, opener: Opener, first_snapshot: SnapshotMeta
) -> None:
    """A bootstrap never overwrites data."""
    with pytest.raises(ConfigurationError, match="in use already"):
        witness.storage.bootstrap(first_snapshot)
    with pytest.raises(ConfigurationError, match="in use already"):
        restarted(fs, opener).bootstrap(first_snapshot)


def test_restart_finds_the_bootstrapped_state(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener, first_snapshot: SnapshotMeta
) -> None:
    expected = DurableState(HardState(1, 0, 1), first_snapshot)
    assert witness.storage.durable == expected
    assert restarted(fs, opener).durable == expected


# The log


def test_one_batch_is_one_write_and_one_sync(witness: Witness, calls: Calls) -> None:
    witness.write(
        Persist(1, HardState(2, 1, 1), entries=(Entry(2, 2, b"a" * 100), Entry(2, 3, b"b"))),
        Persist(2, HardState(3, 2, 1), 3, (Entry(3, 3, b"c"),)),
    )
    assert calls.taken() == ["pwrite", "fdatasync"]


def test_vote_is_one_write_and_one_sync(witness: Witness, calls: Calls) -> None:
    witness.write(Persist(1, HardState(5, 2, 1)))
    assert calls.taken() == ["pwrite", "fdatasync"]


def test_commit_index_alone_is_not_written(witness: Witness, calls: Calls) -> None:
    witness.write(Persist(1, HardState(1, 0, 1), must_sync=False), Persist(2))
    assert calls.taken() == []


def test_commit_index_is_written_with_the_next_batch(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    witness.append(1, b"two", b"three")
    witness.write(Persist(1, HardState(1, 0, 3), must_sync=False))
    assert restarted(fs, opener).durable.hard_state.commit_index == 1
    witness.append(1, b"four")
    assert restarted(fs, opener).durable.hard_state.commit_index == 3


def test_commit_index_is_never_ahead_of_the_log(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    """The leader's commit index may be beyond what this member has."""
    witness.write(Persist(1, HardState(1, 0, 50), entries=(Entry(1, 2),)))
    assert restarted(fs, opener).durable.hard_state.commit_index == 2


def test_entries_of_all_kinds_and_sizes_are_read_back(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    for size in range(40):
        kind = EntryKind(size % 3)
        witness.write(Persist(0, entries=(Entry(1 + size // 7, size + 2, bytes([size]) * size, kind),)))
    witness.append(9, b"\0" * 5000)
    assert held_by(restarted(fs, opener)) == witness.acknowledged.held()


def test_overlapping_entries_replace_old_ones(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    witness.append(1, b"two", b"three", b"four")
    witness.write(Persist(1, entries=(Entry(2, 3, b"other"),)))
    assert witness.storage.last_index == 3
    assert held_by(restarted(fs, opener)) == witness.acknowledged.held()


def test_gap_is_refused_before_anything_is_written(witness: Witness, calls: Calls) -> None:
    with pytest.raises(StorageError, match="entry 5 cannot follow entry 1"):
        witness.storage.write([Persist(1, entries=(Entry(1, 5),))])
    assert calls.taken() == []
    witness.append(1, b"two")


def test_first_write_frees_the_memory_of_the_entries_that_were_read_at_startup(witness: Witness) -> None:
    witness.append(1, b"x")
    with pytest.raises(StorageError, match="given up"):
        _ = witness.storage.durable


def test_write_allocates_no_disk_space_if_the_next_segment_was_prepared(
    witness: Witness, calls: Calls
) -> None:
    while not witness.storage.wants_prepare:
        witness.append(1, b"x" * 100)
    witness.storage.prepare()
    assert not witness.storage.wants_prepare
    calls.taken()
    segment = witness.storage.log_bytes // 2048
    while witness.storage.log_bytes // 2048 == segment:
        witness.append(1, b"x" * 100)
    assert "allocate" not in calls.taken()


def test_sealing_an_already_sealed_log_writes_nothing(witness: Witness, calls: Calls) -> None:
    witness.append(1, b"x")
    assert witness.storage.needs_seal
    witness.storage.seal()
    assert not witness.storage.needs_seal
    calls.taken()
    witness.storage.seal()
    assert calls.taken() == []


def test_clean_restart_continues_in_the_same_segment(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    witness.append(1, b"x")
    witness.storage.close()
    names = fs.listdir("wal")
    again = opener(fs)
    again.write([Persist(1, entries=(Entry(1, 3, b"y"),))])
    assert fs.listdir("wal") == names
    assert [entry.data for entry in restarted(fs, opener).durable.entries] == [b"x", b"y"]


def test_unclean_restart_rewrites_the_last_batch(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    """After a failed fsync a disk may return data that it did not store."""
    witness.append(1, b"x")
    names = fs.listdir("wal")
    opener(fs)
    newer = [name for name in fs.listdir("wal") if name not in names]
    assert len(newer) == 1
    opener(fs)  # now the rewritten batch is known to be durable
    assert fs.listdir("wal") == [*names, *newer]


def test_restarts_without_writes_add_no_log_segments(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    witness.append(1, b"x")
    opener(fs)
    used = len(fs.listdir("wal"))
    for _ in range(5):
        opener(fs)
    assert len(fs.listdir("wal")) == used


# Snapshots


def some_entries(witness: Witness, count: int) -> None:
    for number in range(count):
        witness.append(1, bytes([number % 256]) * 100)


def test_snapshot_is_read_back_with_its_members(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    some_entries(witness, 10)
    meta = SnapshotMeta(7, 1, MEMBERS)
    witness.save(meta, [b"one", b"", b"three" * 1000])
    again = restarted(fs, opener)
    assert again.durable.snapshot == meta
    assert list(again.open_snapshot(meta)) == [b"one", b"", b"three" * 1000]
    assert again.snapshots[-1].sha256 == hashlib.sha256(b"one" + b"three" * 1000).digest()
    assert again.snapshots[-1].size == 5003
    assert held_by(again) == witness.acknowledged.held()


def test_entries_can_be_written_during_a_snapshot(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    some_entries(witness, 5)
    meta = SnapshotMeta(5, 1, MEMBERS)
    writer = witness.storage.snapshot_writer(meta)
    for number in range(10):
        writer.add(bytes([number]))
        witness.append(1, b"meanwhile")
    assert writer.finish()
    assert restarted(fs, opener).durable.entries[-1].data == b"meanwhile"
    assert b"".join(restarted(fs, opener).open_snapshot(meta)) == bytes(range(10))


def test_compaction_keeps_two_snapshots_and_their_log(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    some_entries(witness, 60)
    for index in (20, 30, 40):
        witness.save(SnapshotMeta(index, 1, MEMBERS), [str(index).encode()])
        witness.storage.compact(index + 1)
    assert [record.meta.index for record in witness.storage.snapshots] == [30, 40]
    assert len(fs.listdir("snap")) == 2
    assert 1 < witness.storage.first_index <= 31
    assert restarted(fs, opener).first_index == witness.storage.first_index
    assert held_by(restarted(fs, opener)) == witness.acknowledged.held()


def test_compaction_removes_no_entries_while_there_is_no_snapshot(
    witness: Witness, fs: ForgetfulFileSystem
) -> None:
    some_entries(witness, 60)
    names = fs.listdir("wal")
    witness.storage.compact(50)
    assert fs.listdir("wal") == names


def test_snapshot_older_than_the_newest_is_not_kept(witness: Witness, fs: ForgetfulFileSystem) -> None:
    """A late snapshot never replaces a newer one."""
    some_entries(witness, 10)
    witness.save(SnapshotMeta(8, 1, MEMBERS), [b"new"])
    names = fs.listdir("snap")
    assert not witness.storage.save_snapshot(SnapshotMeta(6, 1, MEMBERS), [b"old"])
    late = witness.storage.receive_snapshot(SnapshotMeta(8, 1, MEMBERS))
    assert not late.finish()
    assert fs.listdir("snap") == names


def test_received_snapshot_is_used_only_after_a_log_write_refers_to_it(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    some_entries(witness, 5)
    before = witness.acknowledged.held()
    meta = SnapshotMeta(90, 4, MEMBERS)
    witness.receive(meta, [b"from the leader"])
    assert held_by(restarted(fs, opener)) == before
    witness.write(Persist(1, HardState(4, 0, 90), snapshot=meta, truncate_from=2))
    assert held_by(restarted(fs, opener)) == witness.acknowledged.held()
    assert witness.storage.first_index == 91
    assert b"".join(witness.storage.open_snapshot(meta)) == b"from the leader"


def test_two_received_snapshots_can_both_be_installed_in_one_write(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    """The Persist that names the first may still wait, for space on a full disk or for its turn.
    The second took its place in memory, so that write failed and the node ended."""
    first, second = SnapshotMeta(50, 3, ConfState((1, 2))), SnapshotMeta(60, 3, ConfState((1, 2)))
    witness.receive(first, [b"first"])
    witness.receive(second, [b"second"])
    witness.write(
        Persist(1, HardState(3, 0, 50), snapshot=first), Persist(2, HardState(3, 0, 60), snapshot=second)
    )
    assert held_by(opener(ForgetfulFileSystem(fs.image()))) == witness.acknowledged.held()


def test_installed_snapshot_keeps_a_matching_log(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    some_entries(witness, 9)
    meta = SnapshotMeta(6, 1, MEMBERS)
    witness.receive(meta, [b"state"])
    witness.write(Persist(1, snapshot=meta))
    again = restarted(fs, opener)
    assert held_by(again) == witness.acknowledged.held()
    assert again.last_index == 10


def test_installed_snapshot_replaces_a_conflicting_log(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    """An entry of another term at the snapshot's index is removed with all later ones."""
    some_entries(witness, 9)
    meta = SnapshotMeta(6, 2, MEMBERS)
    witness.receive(meta, [b"state"])
    witness.write(Persist(1, snapshot=meta))
    assert restarted(fs, opener).last_index == 6
    witness.append(2, b"seven")
    assert held_by(restarted(fs, opener)) == witness.acknowledged.held()


@pytest.mark.parametrize("term", [1, 2], ids=["log kept", "log replaced"])
@pytest.mark.parametrize("then", ["nothing", "append", "overwrite", "snapshot"])
def test_installed_snapshot_is_recovered_without_the_segment_of_its_entry(fs, witness, opener, term, then):
    for _ in range(3):
        witness.append(1, bytes(1100))  # Each entry takes a segment.
    witness.append(1, b"five", b"six")
    meta, newer = SnapshotMeta(3, term, MEMBERS), SnapshotMeta(5, term, MEMBERS)
    following = {
        "nothing": Persist(2),
        "append": Persist(2, entries=(Entry(2, 7 if term == 1 else 4, b"new"),)),
        "overwrite": Persist(2, entries=(Entry(2, 5 if term == 1 else 4, b"new"),)),
        "snapshot": Persist(2, snapshot=newer),
    }[then]
    witness.save(SnapshotMeta(2, 1, MEMBERS), [b"own"])
    witness.receive(meta, [b"state"])
    witness.receive(newer, [b"newer"])
    witness.write(Persist(1, snapshot=meta), following)
    if then != "snapshot":
        witness.append(2, b"last")
        witness.save(SnapshotMeta(4, term, MEMBERS), [b"own"])
    witness.storage.compact(4)
    assert witness.storage.first_index >= 4
    assert held_by(restarted(fs, opener)) == witness.acknowledged.held()


def test_snapshot_never_received_cannot_be_installed(witness: Witness, calls: Calls) -> None:
    with pytest.raises(StorageError, match="never received"):
        witness.storage.write([Persist(1, snapshot=SnapshotMeta(90, 4, MEMBERS))])
    assert calls.taken() == []


def test_snapshot_with_a_wrong_digest_is_discarded(witness: Witness, fs: ForgetfulFileSystem) -> None:
    names = fs.listdir("snap")
    writer = witness.storage.receive_snapshot(SnapshotMeta(90, 4, MEMBERS))
    writer.add(b"some bytes")
    with pytest.raises(ProtocolError, match="does not match"):
        writer.finish(hashlib.sha256(b"other bytes").digest())
    assert fs.listdir("snap") == names


def test_snapshot_with_the_right_digest_is_accepted(witness: Witness) -> None:
    writer = witness.storage.receive_snapshot(SnapshotMeta(90, 4, MEMBERS))
    writer.add(b"some ")
    writer.add(b"bytes")
    assert writer.finish(hashlib.sha256(b"some bytes").digest())


def test_aborted_snapshot_leaves_no_file(witness: Witness, fs: ForgetfulFileSystem) -> None:
    names = fs.listdir("snap")
    writer = witness.storage.snapshot_writer(SnapshotMeta(90, 4, MEMBERS))
    writer.add(b"some bytes")
    writer.abort()
    writer.abort()
    assert fs.listdir("snap") == names
    with pytest.raises(StorageError, match="already finished or aborted"):
        writer.add(b"more")


def test_missing_snapshot_cannot_be_read(witness: Witness) -> None:
    with pytest.raises(InvalidInput, match="is not here"):
        witness.storage.open_snapshot(SnapshotMeta(90, 4, MEMBERS))


def test_chunk_over_the_limit_is_refused(witness: Witness) -> None:
    writer = witness.storage.snapshot_writer(SnapshotMeta(90, 4, MEMBERS))
    with pytest.raises(InvalidInput, match="at most"):
        writer.add(bytes((4 << 20) + 1))


def test_open_snapshot_can_still_be_read_after_its_file_is_removed(witness: Witness) -> None:
    some_entries(witness, 60)
    metas = [SnapshotMeta(index, 1, MEMBERS) for index in (20, 30, 40)]
    witness.save(metas[0], [b"a", b"b"])
    reader = witness.storage.open_snapshot(metas[0])
    assert next(reader) == b"a"
    for meta in metas[1:]:
        witness.save(meta, [b"x"])
    witness.storage.compact(41)
    assert list(reader) == [b"b"]


def test_leftovers_of_a_killed_process_are_removed(
    fs: ForgetfulFileSystem, witness: Witness, opener: Opener
) -> None:
    witness.storage.snapshot_writer(SnapshotMeta(90, 4, MEMBERS)).add(b"never finished")
    witness.storage.prepare()
    assert [path for path in fs.image() if path.endswith(".tmp")]
    opener(fs)
    assert not [path for path in fs.image() if path.endswith(".tmp")]
