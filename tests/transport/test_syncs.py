"""On macOS, a sync flushes the cache of the drive, and is never repeated after a failure."""

import errno
import fcntl
import os
from types import SimpleNamespace

import pytest

from quorker_transport import syncs
from quorker_transport.history.sqlite import SqliteDatabase


@pytest.fixture
def macos(monkeypatch):
    system = SimpleNamespace(calls=[], error=0)

    def control(handle, command):
        system.calls.append((handle, command))
        if system.error:
            raise OSError(system.error, os.strerror(system.error))

    monkeypatch.setattr(syncs, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", "full", raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda handle: system.calls.append((handle, "plain")))
    return system


@pytest.mark.parametrize("sync", [syncs.sync_file, syncs.sync_data])
def test_sync_on_macos_is_a_full_sync(macos, sync):
    sync(7)
    assert macos.calls == [(7, "full")]


@pytest.mark.parametrize("error", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
def test_file_system_without_full_sync_gets_a_plain_one(macos, error):
    macos.error = error
    syncs.sync_file(7)
    assert macos.calls == [(7, "full"), (7, "plain")]


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_failed_full_sync_is_not_hidden_by_a_plain_one(macos, error):
    macos.error = error
    with pytest.raises(OSError, match=os.strerror(error)):
        syncs.sync_file(7)
    assert macos.calls == [(7, "full")]


def test_history_asks_sqlite_for_full_syncs(tmp_path):
    database = SqliteDatabase(tmp_path / "jobs.sqlite")
    try:
        database.write((), (), ())
        assert database._rows("PRAGMA fullfsync") == [(1,)]
    finally:
        database.close()
