"""Calls that a member's storage gets rarely or never: repeated, overtaken or without effect."""

from dataclasses import replace

import pytest

from quorker_core.disk.filesystem import DiskFull
from quorker_core.disk.segments import RESERVE
from quorker_core.disk.storage import LogStorage
from quorker_core.errors import StorageError
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_sim.disks.crash_states import UNLIMITED, ForgetfulFileSystem

META = SnapshotMeta(2, 1, ConfState((1, 2, 3)))


def test_calls_that_change_nothing_write_nothing(fs, witness, first_snapshot) -> None:
    before = fs.image()
    witness.storage.write([Persist(0, truncate_from=9), Persist(0, snapshot=first_snapshot)])
    witness.storage.need_level(1)
    assert fs.image() == before


def test_storage_can_be_closed_twice(fs, witness) -> None:
    for _ in range(2):
        witness.storage.close()
    assert not fs.open_paths


def test_received_snapshot_can_be_read_before_it_is_installed(witness) -> None:
    witness.receive(META, [b"state"])
    assert [*witness.storage.open_snapshot(META)] == [b"state"]


def test_received_snapshot_cannot_be_installed_with_other_members(witness) -> None:
    witness.receive(META, [b"state"])
    with pytest.raises(StorageError, match="never received"):
        witness.storage.write([Persist(0, snapshot=replace(META, conf_state=ConfState((1,))))])


def test_received_snapshot_survives_a_failed_save_of_the_same_snapshot(fs, witness) -> None:
    witness.write(Persist(0, entries=(Entry(1, 2, bytes(1_400)),)))  # fills the segment
    witness.receive(META, [b"state"])
    fs.capacity = fs.used_bytes + 500
    with pytest.raises(DiskFull):
        witness.storage.save_snapshot(META, [b"state"])
    fs.capacity = UNLIMITED
    assert [*witness.storage.open_snapshot(META)] == [b"state"]


def test_snapshot_of_term_0_is_recovered(fs, opener) -> None:
    storage, meta = opener(fs), SnapshotMeta(3, 0)
    storage.receive_snapshot(meta).finish()
    storage.write([Persist(0, HardState(), snapshot=meta)])
    assert opener(fs).durable.snapshot == meta


def test_reserve_file_is_not_created_on_a_nearly_full_disk(identity, settings) -> None:
    fs = ForgetfulFileSystem(capacity=30_000)
    LogStorage(fs, identity, replace(settings, reserve_bytes=10_000))
    assert RESERVE not in fs.image()
