"""A member whose files are deleted, or whose file system fails, stops and names the first cause."""

import errno
import os
import shutil
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from itertools import count
from unittest.mock import Mock

import pytest
import trio

from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import NotApplied, StorageFailed, Unknown
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, Entry, SnapshotMeta
from quorker_jepsen_like.waiting import PATIENCE_SECONDS, wait_until
from quorker_transport.client.client import open_client
from quorker_transport.directory.disk import Disk, RealFileSystem
from quorker_transport.member.start import open_node
from tests.support.calls import enqueue
from tests.support.local_cluster import QUICK, local_cluster

pytestmark = pytest.mark.slow

DYING_MEMBER = """
import builtins, errno, io, os, sys
from quorker.cli import main

data, code, syncs_left = os.path.abspath("data"), getattr(errno, sys.argv[1]), int(sys.argv[2])

def is_on_disk(target):
    if isinstance(target, int):
        target = os.readlink(f"/proc/self/fd/{target}")
    return os.path.abspath(os.fsdecode(target)).startswith(data)

def failing(call):
    def wrapped(target, *more, **options):
        global syncs_left
        if call.__name__ == "fdatasync" and os.access(f"{data}/quorker.sock", os.F_OK):
            syncs_left -= 1
        if syncs_left > 0 or not is_on_disk(target):
            return call(target, *more, **options)
        if call.__name__ == "close":
            call(target)
        raise OSError(code, f"{call.__name__} is dead")
    return wrapped

CALLS = "close fdatasync fstat fsync ftruncate listdir lstat mkdir open pread pwrite rename replace stat statvfs unlink"
for name in CALLS.split():
    setattr(os, name, failing(getattr(os, name)))
builtins.open = io.open = failing(io.open)
sys.exit(main(["node", "--cluster", "test", "--data", data, "--listen", "127.0.0.1:0"]))
"""


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr("quorker_transport.member.driver.CHECKS_MS", 20)


@pytest.fixture
def disk(tmp_path):
    disk = Disk.open(tmp_path, Identity(bytes(16), 1), StorageSettings(4096, 0))
    disk.bootstrap(SnapshotMeta(1, 1, ConfState((1,))))
    yield disk
    disk.close()


def newest_segment(directory):
    return max(directory.glob("wal/*.wal"))


def replace_by_copy(path):
    shutil.copy(path, path.with_name("copy")).replace(path)


def delete_all(directory):
    subprocess.run(["rm", "-r", *directory.iterdir()], check=True)


@pytest.mark.parametrize(
    "lose",
    [
        lambda path: path.unlink(),
        lambda path: path.rename(path.with_name("moved")),
        lambda path: (os.link(path, path.with_name("link")), path.unlink()),
        replace_by_copy,
        lambda path: shutil.copy(path.rename(path.with_name("moved")), path),
    ],
    ids=["deleted", "moved", "deleted with another link", "replaced", "replaced but kept"],
)
@pytest.mark.parametrize("name", ["wal/*.wal", "STATE.0", "STATE.1"])
def test_lost_file_is_named_and_ends_all_writes(tmp_path, disk, name, lose):
    (path,) = tmp_path.glob(name)
    lose(path)
    with pytest.raises(StorageFailed, match=f"{path} was deleted"):
        disk.check_files()
    with pytest.raises(StorageFailed, match=f"{path} was deleted"):
        disk.write([Persist(1, entries=(Entry(1, 2, b"job"),))])


@pytest.mark.parametrize("misreported", [{"st_nlink": 0}, {"st_ino": 0}])
def test_file_system_without_link_counts_or_stable_inode_numbers_loses_no_file(
    disk, monkeypatch, misreported
):
    fstat = os.fstat

    def misreport(handle):
        true = {name: getattr(fstat(handle), name) for name in ("st_nlink", "st_ino", "st_dev")}
        return Mock(**true | misreported)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", misreport)
        disk.check_files()
    assert not disk.failure


def test_inode_numbers_that_never_agreed_prove_nothing(tmp_path, monkeypatch):
    stat, numbers = os.stat, count(1 << 40)

    def misreport(path, **options):
        found = stat(path, **options)
        return os.stat_result((found.st_mode, next(numbers), *found[2:]))

    monkeypatch.setattr(os, "stat", misreport)
    with closing(Disk.open(tmp_path, Identity(bytes(16), 1), StorageSettings(4096, 0))) as disk:
        disk.bootstrap(SnapshotMeta(1, 1, ConfState((1,))))
        disk.write([Persist(1, entries=(Entry(1, 2, b"job"),))])
        disk.check_files()
        replace_by_copy(newest_segment(tmp_path))
        with pytest.raises(StorageFailed, match="replaced"):
            disk.check_files()


def swap_for_a_copy(directory):
    """Return the original, which has been moved away."""
    original = directory.rename(directory.with_name("original"))
    shutil.copytree(original, directory, ignore=shutil.ignore_patterns("*.sock"))
    return original


@pytest.mark.parametrize("size", [10, 4000], ids=["in the segment", "in a new segment"])
def test_first_write_into_a_replaced_directory_fails(tmp_path, size):
    with closing(Disk.open(tmp_path / "data", Identity(bytes(16), 1), StorageSettings(4096, 0))) as disk:
        disk.bootstrap(SnapshotMeta(1, 1, ConfState((1,))))
        disk.prepare()
        swap_for_a_copy(tmp_path / "data")
        with pytest.raises(StorageFailed, match="If the original still exists, put it back"):
            disk.write([Persist(1, entries=(Entry(1, 2, bytes(size)),))])


def write_job(disk, index):
    disk.write([Persist(index, entries=(Entry(1, index, b"job"),))])


@pytest.mark.parametrize(
    "later",
    [(write_job,), (write_job, lambda disk, _: disk.seal()), (lambda disk, _: disk.seal(),)],
    ids=["a batch", "a sealed batch", "a seal"],
)
def test_first_write_into_a_log_that_an_older_copy_has_overwritten_fails(tmp_path, disk, later):
    write_job(disk, 2)
    path = newest_segment(tmp_path)
    copy = path.read_bytes()
    for step in later:
        step(disk, 3)
    path.write_bytes(copy)
    with pytest.raises(StorageFailed, match=f"{path} was overwritten"):
        write_job(disk, disk.last_index + 1)


def test_log_that_is_overwritten_with_the_same_bytes_stays_in_use(tmp_path, disk):
    write_job(disk, 2)
    disk.seal()
    path = newest_segment(tmp_path)
    path.write_bytes(path.read_bytes())
    write_job(disk, 3)
    assert not disk.failure


def test_write_waits_for_a_path_that_is_gone_only_between_two_commands(tmp_path, monkeypatch):
    folder = tmp_path / "current"
    with closing(Disk.open(folder / "data", Identity(bytes(16), 1), StorageSettings(4096, 0))) as disk:
        disk.bootstrap(SnapshotMeta(1, 1, ConfState((1,))))
        write_job(disk, 2)
        moved = folder.rename(tmp_path / "moved")
        monkeypatch.setattr("time.sleep", lambda _: folder.symlink_to(moved))
        write_job(disk, 3)
        assert folder.is_symlink()
        assert not disk.failure


@pytest.mark.trio
async def test_member_acknowledges_nothing_in_a_replaced_directory_and_starts_again_as_advised(
    tmp_path, monkeypatch
):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        (job_id,) = await enqueue(client)
        monkeypatch.setattr(cluster[1], "check", Mock())
        data = cluster.configs[1].data_dir
        original = swap_for_a_copy(data)
        with pytest.raises((Unknown, NotApplied)):
            await enqueue(client, timeout=0.5)
        assert "put it back" in str(await cluster.wait_failed(1))
        shutil.rmtree(data)
        original.rename(data)
        await cluster.start(1)
        assert job_id in (await cluster.elect(1)).replica.store.jobs


@pytest.mark.parametrize("name", ["IDENT", "snap/*", "wal/*.wal"])
def test_deleted_file_that_only_a_start_reads_is_missed_and_stops_nothing(tmp_path, disk, name):
    for index in (2, 3):
        disk.write([Persist(index, entries=(Entry(1, index, bytes(4000)),))])
    assert disk.missing_files() == []
    path = min(tmp_path.glob(name))
    path.unlink()
    assert disk.missing_files() == [str(path.relative_to(tmp_path))]
    disk.write([Persist(4, entries=(Entry(1, 4, b"job"),))])


@pytest.mark.parametrize("compacts", [False, True])
def test_segment_that_another_thread_closes_or_removes_during_the_check_is_not_lost(
    tmp_path, disk, monkeypatch, compacts
):
    first, is_lost = newest_segment(tmp_path), RealFileSystem.is_lost

    def write_first(files, file):
        monkeypatch.setattr(RealFileSystem, "is_lost", is_lost)
        for index in (2, 3):
            disk.write([Persist(index, entries=(Entry(1, index, bytes(4000)),))])
            disk.save_snapshot(SnapshotMeta(index, 1, ConfState((1,))), [b"state"])
        if compacts:
            disk.compact(4)
        return is_lost(files, file)

    monkeypatch.setattr(RealFileSystem, "is_lost", write_first)
    disk.check_files()
    assert newest_segment(tmp_path) != first
    assert first.exists() != compacts


@pytest.mark.trio
async def test_member_without_its_log_stops_and_rejoins_as_advised(tmp_path):
    async with local_cluster(tmp_path) as cluster:
        await enqueue(await cluster.elect(1))
        await cluster.wait_equal()
        delete_all(cluster.configs[1].data_dir)
        error = await cluster.wait_failed(1)
        assert error.exit_code == 6
        assert "start once with --members and --rejoin" in str(error)
        await cluster.wait_leader(1)
        cluster.configs[1] = replace(cluster.configs[1], rejoin=True)
        await cluster.start(1)
        await cluster.wait_equal()
        assert len(cluster[1].replica.store.jobs) == 1


@pytest.mark.trio
async def test_member_without_a_state_file_stops_and_starts_again_as_advised(tmp_path):
    async with local_cluster(tmp_path, 1) as cluster:
        (job_id,) = await enqueue(await cluster.elect(1))
        (cluster.configs[1].data_dir / "STATE.0").unlink()
        assert "Start the member again" in str(await cluster.wait_failed(1))
        await cluster.start(1)
        assert job_id in (await cluster.elect(1)).replica.store.jobs


@pytest.mark.trio
async def test_member_continues_without_its_history_and_its_own_old_segments(tmp_path, monkeypatch, caplog):
    config = replace(QUICK, data_dir=tmp_path, segment_bytes=4096, snapshot_after_entries=5, keep_entries=0)
    async with open_node(config) as node:
        first, database = newest_segment(tmp_path), node.job_history.archive.database
        database.write((), (), ())
        shutil.rmtree(database.path.parent)
        with trio.fail_after(PATIENCE_SECONDS):
            while first.exists():
                await enqueue(node, args=bytes(2000))
        monkeypatch.setattr(node, "on_check", checked := Mock())
        await wait_until(lambda: checked.called, "the files were checked")
        assert await enqueue(node)
    database.close()
    assert "files_missing" not in caplog.text


@pytest.mark.trio
async def test_write_checks_only_the_file_that_it_has_changed(tmp_path, monkeypatch):
    async with open_node(replace(QUICK, data_dir=tmp_path)) as node:
        await enqueue(node)
        monkeypatch.setattr(node, "check", Mock())
        monkeypatch.setattr(RealFileSystem, "is_lost", is_lost := Mock(return_value=False))
        await enqueue(node)
        assert {call.args[0] for call in is_lost.call_args_list} == {node.disk.open_files[0]}


@pytest.mark.linux
@pytest.mark.parametrize(
    ("code", "syncs", "first"),
    [("EIO", 0, "stat"), ("ENOTCONN", 0, "stat"), ("EIO", 1, "fdatasync"), ("EIO", 4, "fdatasync")],
)
def test_file_system_that_fails_every_call_gives_exit_code_6_and_the_first_error(
    tmp_path, code, syncs, first
):
    command = [sys.executable, "-c", DYING_MEMBER, code, str(syncs)]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert ran.returncode == 6, ran.stderr
    assert ran.stderr.endswith(f"] {first} is dead\n"), ran.stderr
    assert "Traceback" not in ran.stderr


def test_later_error_of_the_disk_names_the_first_one(disk, monkeypatch):
    writer = disk.snapshot_writer(SnapshotMeta(2, 1, ConfState((1,))))
    monkeypatch.setattr(RealFileSystem, "pwrite", Mock(side_effect=OSError(errno.EIO, "first")))
    monkeypatch.setattr(RealFileSystem, "free_bytes", Mock(side_effect=OSError(errno.EIO, "second")))
    with pytest.raises(StorageFailed, match="first"):
        writer.add(b"state")
    writer.abort()
    with pytest.raises(StorageFailed, match="first"):
        assert disk.free_bytes


@pytest.mark.trio
@pytest.mark.parametrize(("first", "raised"), [(ValueError, ValueError), (SystemExit, StorageFailed)])
async def test_failure_at_the_close_replaces_a_wish_to_stop_but_no_error(
    tmp_path, monkeypatch, caplog, first, raised
):
    close = Disk.close

    def fail_to_close(disk):
        close(disk)
        raise StorageFailed("the last seal failed")

    monkeypatch.setattr(Disk, "close", fail_to_close)
    with pytest.raises(raised):
        async with open_node(replace(QUICK, data_dir=tmp_path)):
            raise first
    assert ("the last seal failed" in caplog.text) == (raised is first)


@pytest.mark.trio
async def test_failed_request_for_the_cause_does_not_replace_the_error_of_a_call(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 1) as cluster, open_client([cluster[1].address]) as client:
        await enqueue(client)
        with monkeypatch.context() as patch:
            patch.setattr(cluster[1], "submit_group", Mock())
            patch.setattr("quorker_transport.client.client.status_in", Mock(side_effect=StorageFailed))
            with pytest.raises(Unknown):
                await enqueue(client, timeout=0.1)
