"""Refusals of `quorker backup` and `quorker restore`. tests/e2e/cluster/test_backup.py tests the
rest."""

import io
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from quorker.cli import main
from quorker_core.errors import EXIT_CORRUPT, EXIT_INTERRUPTED, EXIT_OK, EXIT_REFUSED, EXIT_USAGE
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import BackupEncoder, Origin
from quorker_core.member.restore import CLOCK_ORIGIN_WT
from quorker_transport.directory.disk import DirectoryInUse, lock_directory
from quorker_transport.member.backup import new_file, open_stopped_member
from quorker_transport.member.unfinished_restore import UNFINISHED, is_unfinished, restoring
from tests.support.calls import enqueue
from tests.support.local_cluster import local_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def file(tmp_path):
    encoder = BackupEncoder(Origin("shop", 0))
    chunks = map(encoder.chunk, JobStore().snapshot().chunks())
    path = tmp_path / "shop.backup"
    path.write_bytes(b"".join([encoder.header, *chunks, encoder.footer()]))
    return path


def test_restore_from_a_pipe_that_breaks_off_counts_as_interrupted(file, tmp_path, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(file.read_bytes()[:-1])))
    assert main(["restore", "-", str(tmp_path / "n1")]) == EXIT_CORRUPT
    assert [each.name for each in (tmp_path / "n1").iterdir()] == ["unfinished-restore"]
    assert main(["restore", str(file), str(tmp_path / "n1")]) == 0


def test_damaged_file_is_refused_with_its_location(file, tmp_path, capsys):
    data = file.read_bytes()
    file.write_bytes(data[:-1])
    for command in (["backup", "show", str(file)], ["restore", str(file), str(tmp_path / "n1")]):
        assert main(command) == EXIT_CORRUPT
        assert f"{file} is damaged at byte " in capsys.readouterr().err
    assert not (tmp_path / "n1").exists()


@pytest.mark.parametrize(
    ("options", "told"),
    [
        (("--id", "4", "--members", "1=10.0.0.1:7701"), "does not name member 4"),
        (("--members", "1=nowhere"), "nowhere"),
        (("--epoch", "0"), "give 1 to 255"),
        (("--id", "0"), "node id 0"),
    ],
)
def test_restore_with_invalid_options_creates_no_data_directory(options, told, file, tmp_path, capsys):
    assert main(["restore", str(file), str(tmp_path / "n1"), *options]) == EXIT_USAGE
    assert told in capsys.readouterr().err
    assert not (tmp_path / "n1").exists()


def test_error_names_a_missing_backup_file(tmp_path, capsys):
    assert main(["backup", "show", str(tmp_path / "none")]) == EXIT_REFUSED
    assert "none" in capsys.readouterr().err


def test_wal_command_shows_the_restore_epoch_of_a_restored_directory(file, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("quorker.cli.backups.wall_ms", lambda: CLOCK_ORIGIN_WT)
    assert main(["restore", str(file), str(tmp_path / "n1"), "--epoch", "70"]) == EXIT_OK
    assert main(["wal", str(tmp_path / "n1")]) == EXIT_OK
    told = capsys.readouterr().out
    assert "restore epoch 70, level " in told
    assert "entries 4 to 3" in told


@pytest.fixture
def stopped(tmp_path):
    """The directory of a stopped member, with one job in a snapshot and two in the log after it."""

    async def fill():
        async with local_cluster(tmp_path, 1, cluster="shop") as cluster:
            node = await cluster.wait_leader()
            await enqueue(node)
            node.replica.request_snapshot()
            await enqueue(node, 2)
            await cluster.wait_compacted()

    trio.run(fill)
    return tmp_path / "n1"


def test_backup_of_a_stopped_member_does_not_change_its_data_directory(stopped, tmp_path, capsys):
    def contents():
        return {path: path.read_bytes() for path in stopped.rglob("*") if path.is_file()}

    before = contents()
    assert main(["wal", str(stopped)]) == EXIT_OK
    assert main(["backup", str(tmp_path / "copy"), "--data", str(stopped)]) == EXIT_OK
    for source in (tmp_path / "copy", stopped):
        assert main(["backup", "show", str(source)]) == EXIT_OK
        assert "3 enqueued" in capsys.readouterr().out
    assert contents() == before


def test_backup_of_a_directory_without_its_lock_file_needs_the_name_of_the_cluster(stopped, tmp_path, capsys):
    (stopped / "LOCK").unlink()
    command = ["backup", str(tmp_path / "copy"), "--data", str(stopped)]
    for options in ([], ["--cluster", "other"]):
        assert main([*command, *options]) == EXIT_USAGE
        assert "--cluster NAME" in capsys.readouterr().err
    assert main([*command, "--cluster", "shop"]) == EXIT_OK


def test_directory_without_data_is_refused(tmp_path, capsys):
    assert main(["restore", str(tmp_path), str(tmp_path / "new")]) == EXIT_USAGE
    assert "is not a data directory" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


INTERRUPTED = """
import pathlib, signal, sys
from quorker_transport.member.backup import new_file
with new_file(pathlib.Path(sys.argv[1])) as write:
    write(bytes(1 << 20))
    signal.raise_signal(int(sys.argv[2]))
"""


@pytest.mark.parametrize(("number", "left"), [(signal.SIGTERM, 0), (signal.SIGKILL, 1)])
def test_partial_backup_file_is_removed_unless_it_is_still_being_written(tmp_path, number, left):
    ran = subprocess.run(
        [sys.executable, "-c", INTERRUPTED, tmp_path / "monday", str(int(number))], check=False
    )
    assert (ran.returncode, len(list(tmp_path.iterdir()))) == (-number, left)
    with new_file(tmp_path / "tuesday") as write:
        write(bytes(1 << 20))
        with new_file(tmp_path / "wednesday"):
            pass
    assert sorted(path.name for path in tmp_path.iterdir()) == ["tuesday", "wednesday"]


@pytest.mark.parametrize("moves", range(7))
def test_restore_that_ends_between_any_two_files_is_repeated(file, tmp_path, monkeypatch, moves):
    data, rename, left = tmp_path / "n1", Path.rename, iter(range(moves))
    command = ["restore", str(file), str(data), "--members", "1=127.0.0.1:1"]

    def interrupted(path, target):
        if next(left, None) is None:
            raise KeyboardInterrupt
        rename(path, target)

    with monkeypatch.context() as keyboard:
        keyboard.setattr(Path, "rename", interrupted)
        with pytest.raises(SystemExit, match=str(EXIT_INTERRUPTED)):
            main(command)
    assert main(["restore", str(tmp_path / "none"), str(data)]) == EXIT_REFUSED
    assert is_unfinished(os.listdir(data)), "an error keeps the mark of the interrupted restore"
    assert main(command) == EXIT_OK
    assert UNFINISHED not in os.listdir(data)
    assert main(["wal", str(data)]) == EXIT_OK


@pytest.mark.parametrize(
    "names", [["notes"], ["STATE.0"], ["STATE.0", f"{UNFINISHED}/STATE.0", f"{UNFINISHED}/IDENT"]]
)
def test_repeated_restore_removes_no_file_that_it_has_not_written(file, tmp_path, names):
    (tmp_path / "n1" / UNFINISHED).mkdir(parents=True)
    for name in names:
        (tmp_path / "n1" / name).touch()
    assert main(["restore", str(file), str(tmp_path / "n1")]) == EXIT_USAGE
    assert all((tmp_path / "n1" / name).exists() for name in names)


def test_restore_refuses_the_directory_of_a_running_restore(file, tmp_path, capsys):
    with suppress(KeyboardInterrupt), restoring(tmp_path / "n1"):
        assert main(["restore", str(file), str(tmp_path / "n1")]) == EXIT_USAGE
        raise KeyboardInterrupt
    assert "another restore uses" in capsys.readouterr().err


def test_restore_refuses_a_marked_directory_that_a_member_has_locked(file, tmp_path, capsys):
    files = lock_directory(str(tmp_path / "n1"))
    try:
        files.mkdir(UNFINISHED)
        assert main(["restore", str(file), files.root]) == EXIT_USAGE
    finally:
        files.shutdown()
    assert "a member or another restore uses" in capsys.readouterr().err


def test_restore_is_complete_once_its_identity_file_has_moved():
    assert not is_unfinished([UNFINISHED, "IDENT"])


def test_restore_that_ends_while_it_clears_an_earlier_one_is_repeated(tmp_path, monkeypatch):
    (tmp_path / UNFINISHED).mkdir()
    (tmp_path / UNFINISHED / "IDENT").touch()
    (tmp_path / "wal").mkdir()
    with monkeypatch.context() as keyboard:
        keyboard.setattr("shutil.rmtree", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt), restoring(tmp_path):
            pass
    with restoring(tmp_path) as aside:
        (aside / "IDENT").touch()
    assert {*os.listdir(tmp_path)} == {".gitignore", "IDENT"}


def test_directory_that_waits_for_the_restored_jobs_is_not_backed_up(file, tmp_path, capsys):
    data, members = str(tmp_path / "n2"), "1=127.0.0.1:1,2=127.0.0.1:2"
    assert main(["restore", str(file), data, "--id", "2", "--members", members]) == EXIT_OK
    assert main(["backup", str(tmp_path / "copy"), "--data", data, "--cluster", "shop"]) == EXIT_USAGE
    assert "has not received any data" in capsys.readouterr().err


def test_member_cannot_start_while_its_directory_is_backed_up(stopped):
    with open_stopped_member(stopped), pytest.raises(DirectoryInUse):
        lock_directory(str(stopped))


def test_backup_of_a_stopped_member_has_the_finished_jobs_that_are_only_in_its_log(stopped, monkeypatch):
    records = [Record(1, 0, "7")]
    monkeypatch.setattr("quorker_transport.member.backup.apply_log_tail", lambda *_: records)
    with open_stopped_member(stopped) as backup:
        assert [record for part in backup.parts() for record in part.records] == records
