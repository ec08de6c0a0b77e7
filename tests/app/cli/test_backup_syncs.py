"""`backup` and `restore` sync and rename in an order that is safe at a power cut."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from quorker.cli.backup_streams import DASH, open_output
from quorker_core.disk.identity import IDENT
from quorker_core.errors import CorruptionError
from quorker_transport import syncs
from quorker_transport.history.backup import new_database
from quorker_transport.history.sqlite import SqliteDatabase
from quorker_transport.member.unfinished_restore import UNFINISHED, restoring

pytestmark = pytest.mark.linux  # /proc gives the path of a descriptor.


@pytest.fixture
def synced(monkeypatch):
    """Record each fsync as a path, with the bytes of that file or the names in that directory."""
    calls = []

    def record(handle):
        path = Path(f"/proc/self/fd/{handle}").readlink()
        calls.append((path, {*os.listdir(path)} if path.is_dir() else path.read_bytes()))

    monkeypatch.setattr(os, "fsync", record)
    return calls


def restore_into(directory):
    with restoring(directory) as aside:
        (aside / IDENT).touch()
        (aside / "STATE.0").touch()


def test_backup_is_synced_before_it_gets_its_name_and_the_name_afterwards(tmp_path, synced):
    with open_output(tmp_path / "backup") as draft:
        draft(b"jobs")
        written = draft.path.stat()
    assert synced == [(draft.path, b"jobs"), (tmp_path, {"backup"})]
    assert os.path.samestat(written, (tmp_path / "backup").stat())


def test_redirected_backup_is_complete_and_synced_despite_short_writes(tmp_path, synced, monkeypatch):
    write = os.write
    with (tmp_path / "backup").open("w") as file, monkeypatch.context() as patch:
        patch.setattr("sys.stdout", file)
        patch.setattr(os, "write", lambda handle, data: write(handle, data[:3]))
        with open_output(DASH) as send:
            send(b"jobs")
    assert synced == [(tmp_path / "backup", b"jobs")]


def test_history_is_synced_before_it_gets_its_name_and_the_name_afterwards(tmp_path, synced, monkeypatch):
    """Closing the database syncs it too, but reports no error."""
    monkeypatch.setattr(SqliteDatabase, "sync", lambda database: synced.append(database.path.exists()))
    with new_database(tmp_path / "history"):
        pass
    assert synced[-2:] == [True, (tmp_path, {"history"})]


@pytest.mark.parametrize("write", [open_output, new_database, restoring])
def test_failed_clean_up_does_not_replace_the_error_of_a_backup_or_restore(tmp_path, monkeypatch, write):
    def fail(patch):
        for call in ("unlink", "rmdir"):
            patch.setattr(os, call, Mock(side_effect=OSError(errno.EIO, "the disk has failed")))
        raise CorruptionError("backup", 0, "is damaged")

    with monkeypatch.context() as patch, pytest.raises(CorruptionError), write(tmp_path / "new"):
        fail(patch)


def test_restore_syncs_its_mark_then_the_data_and_then_the_identity(tmp_path, synced):
    restore_into(tmp_path)
    assert [names for path, names in synced if path == tmp_path] == [
        {UNFINISHED},
        {UNFINISHED, "STATE.0"},
        {UNFINISHED, "STATE.0", IDENT},
    ]


def test_restore_syncs_the_name_of_each_directory_that_it_creates(tmp_path, synced):
    restore_into(tmp_path / "new/shop/n1")
    for parent, name in (("", "new"), ("new", "shop"), ("new/shop", "n1")):
        assert (tmp_path / parent, {name}) in synced


@pytest.mark.parametrize("failing", ["", "n1"])
def test_restore_fails_if_one_sync_of_a_directory_fails(tmp_path, monkeypatch, failing):
    errors = [OSError(errno.EIO, "the disk has failed")]

    def fail_once(handle):
        if errors and (tmp_path / failing).samefile(f"/proc/self/fd/{handle}"):
            raise errors.pop()

    monkeypatch.setattr(os, "fsync", fail_once)
    with pytest.raises(OSError, match="the disk has failed") as raised:
        restore_into(tmp_path / "n1")
    assert (tmp_path / failing).samefile(raised.value.filename)
    restore_into(tmp_path / "n1")


@pytest.mark.parametrize("code", [errno.EACCES, errno.ENOTSUP])
def test_restore_accepts_a_parent_directory_that_it_cannot_sync(tmp_path, monkeypatch, code):
    opened_directory = syncs.opened_directory

    def refuse_parent(path):
        if tmp_path.samefile(path):
            raise OSError(code, os.strerror(code))
        return opened_directory(path)

    monkeypatch.setattr(syncs, "opened_directory", refuse_parent)
    restore_into(tmp_path / "n1")
    assert (tmp_path / "n1" / IDENT).exists()
