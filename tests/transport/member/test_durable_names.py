"""What a power cut must find of the history, and of directories that are made outside the log."""

import errno
import os
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from quorker.admin import history, reads
from quorker.values import folders
from quorker_core.disk.snapshot_files import SnapshotWriter
from quorker_core.history.database import HistoryUnavailable
from quorker_core.history.ranges import without
from quorker_jepsen_like.waiting import PATIENCE_SECONDS
from quorker_transport.history.sqlite import FILE, SqliteDatabase
from quorker_transport.member.start import open_node
from tests.core.disk.test_directory import synced as synced  # noqa: PLC0414  # a fixture
from tests.support.calls import QUEUE, enqueue, ignore_cancel, receive
from tests.support.local_cluster import QUICK

pytestmark = [pytest.mark.slow, pytest.mark.linux]


def test_directory_of_the_history_is_synced_before_the_first_record(tmp_path, synced):
    with closing(SqliteDatabase(tmp_path / FILE)) as database:
        database.write((), (), ())
    assert synced == [f"{tmp_path}: history"]


def test_failed_sync_of_that_directory_only_delays_the_history(tmp_path, synced, monkeypatch):
    with closing(SqliteDatabase(tmp_path / FILE)) as database:
        with monkeypatch.context() as patch:
            patch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "the disk has failed")))
            with pytest.raises(HistoryUnavailable):
                database.write((), (), ())
        database.write((), (), ())
    assert synced == [f"{tmp_path}: history"]


@pytest.mark.parametrize("scheme", ["", "file://"])
def test_each_new_directory_of_a_large_value_is_synced_into_its_parent(tmp_path, synced, scheme):
    folders.write(f"{scheme}{tmp_path}/new/values", "shop/day/file", b"large")
    names = ["new", "values", "shop", "day", "file"]
    for depth, name in enumerate(names):
        assert f"{Path(tmp_path, *names[:depth])}: {name}" in synced


@pytest.mark.parametrize("left", ["new", "new/values"])
def test_directory_that_a_killed_writer_has_left_is_synced_too(tmp_path, synced, left):
    directory = tmp_path / left
    directory.mkdir(parents=True)
    folders.write(f"{tmp_path}/new/values", "file", b"large")
    assert f"{directory.parent}: {directory.name}" in synced


def test_name_of_the_folder_is_synced_again_only_if_it_was_deleted(tmp_path, synced):
    name = f"{tmp_path}: values"
    folders.write(f"{tmp_path}/values", "first", b"large")
    folders.write(f"{tmp_path}/values", "second", b"large")
    assert synced.count(name) == 1
    shutil.rmtree(tmp_path / "values")
    folders.write(f"{tmp_path}/values", "third", b"large")
    assert synced.count(name) == 2


@pytest.mark.trio
async def test_history_is_durable_before_the_snapshot_that_no_longer_has_its_jobs(tmp_path, monkeypatch):
    """A restart replays only the log after the snapshot, so it cannot write those records again.
    SQLite does not sync its own log, so the power cut here keeps only the main file."""
    data, cuts, last_records = tmp_path / "data", [], {}
    finish = SnapshotWriter.finish

    def cut_power(writer):
        if last := last_records.get(writer.meta.index):
            copy = tmp_path / f"cut-{len(cuts)}"
            with closing(SqliteDatabase(shutil.copy(data / FILE, copy))) as left:
                cuts.append(without([(1, last + 1)], left.covered()))
        return finish(writer)

    async def work_until_three_cuts():
        while len(cuts) < 3:
            await enqueue(node)
            worker.complete_nowait(*await receive(worker, 1), b"")

    async with open_node(replace(QUICK, data_dir=data, snapshot_after_entries=20)) as node:
        await reads.run(node, history.set_limits("test", memory_jobs=1))
        on_begun = node.replica.snapshots.on_begun

        def note_records(index):
            last_records[index] = node.replica.store.history.last
            on_begun(index)

        monkeypatch.setattr(node.replica.snapshots, "on_begun", note_records)
        monkeypatch.setattr(SnapshotWriter, "finish", cut_power)
        async with node.worker((QUEUE,), 1, ignore_cancel) as worker:
            with trio.fail_after(PATIENCE_SECONDS):
                await work_until_three_cuts()
    assert not any(cuts), "these records were lost"
