"""Real data directories: one process at a time, private files, clear errors."""

import errno
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from itertools import groupby
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from quorker_core.disk.filesystem import DiskFull
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import ConfigurationError, CorruptionError, IdentityMismatch, StorageFailed
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from quorker_sim.disks.storage_ledger import held_by
from quorker_transport.directory.disk import LARGE_BYTES, SYNCED_BYTES, Disk, lock_directory
from tests.core.disk.witness import Witness

pytestmark = pytest.mark.slow

MEMBERS = ConfState((1, 2, 3))
SMALL = StorageSettings(segment_bytes=65536, reserve_bytes=65536)
HOLDER = """
import os, sys
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_transport.directory.disk import Disk
disk = Disk.open(sys.argv[1], Identity(b"the cluster's id", 1), StorageSettings(65536, 0))
print(os.getpid(), flush=True)
if "fork" in sys.argv and not os.fork():
    print(os.getpid(), flush=True)
sys.stdin.read()
"""


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def reopen(data_dir: Path, identity: Identity) -> Callable[[], Disk]:
    return lambda: Disk.open(data_dir, identity, SMALL)


@contextmanager
def holder(data_dir: Path, *flags: str) -> Generator[tuple[subprocess.Popen[str], list[int]]]:
    """Another process that has the directory open: (process, its pid and that of its forked
    child)."""
    process = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(data_dir), *flags],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdin is not None
    try:
        yield process, [int(process.stdout.readline()) for _ in ("itself", *flags)]
    finally:
        process.kill()
        process.stdin.close()  # a forked child ends when nobody can write to it any more
        process.wait()
        process.stdout.close()


def test_real_files_survive_a_restart(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    disk = reopen()
    witness = Witness(disk)
    witness.bootstrap(SnapshotMeta(1, 1, MEMBERS))
    for number in range(60):
        witness.append(2, bytes([number]) * 5000)
    witness.save(SnapshotMeta(20, 2, MEMBERS), [b"state" * 1000])
    witness.save(SnapshotMeta(40, 2, MEMBERS), [b"newer" * 1000])
    disk.compact(41)
    disk.prepare()
    assert disk.free_bytes > 0
    disk.close()
    again = reopen()
    assert held_by(again) == witness.acknowledged.held()
    assert not again.fresh
    assert again.identity.incarnation == 2
    again.close()
    assert sorted(path.name for path in data_dir.iterdir()) == [
        "IDENT", "LOCK", "RESERVE", "STATE.0", "STATE.1", "snap", "wal",
    ]  # fmt: skip


def test_files_are_readable_only_by_their_owner(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    disk = reopen()
    disk.bootstrap(SnapshotMeta(1, 1, MEMBERS))
    disk.close()
    for path in (data_dir, *data_dir.rglob("*")):
        assert path.stat().st_mode & 0o777 == (0o700 if path.is_dir() else 0o600), path


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The synced directories in order, each with its entries at that time: "path: names"."""
    real, seen = os.fsync, list[str]()

    def fsync(handle: int) -> None:
        path = os.readlink(f"/proc/self/fd/{handle}")
        if os.path.isdir(path):
            seen.append(f"{path}: {' '.join(sorted(os.listdir(path)))}")
        real(handle)

    monkeypatch.setattr(os, "fsync", fsync)
    return seen


@pytest.mark.linux
def test_new_directories_are_synced_so_that_they_survive_a_power_cut(
    tmp_path: Path, identity: Identity, synced: list[str]
) -> None:
    Disk.open(tmp_path / "a" / "b" / "data", identity, SMALL).close()
    assert synced[1:4] == [f"{tmp_path}: a", f"{tmp_path}/a: b", f"{tmp_path}/a/b: data"]


@pytest.mark.linux
def test_parent_of_an_existing_data_directory_is_synced_at_each_start(
    tmp_path: Path, identity: Identity, synced: list[str]
) -> None:
    """An earlier start may have been killed before the sync. For a link, its target's name is
    synced."""
    (tmp_path / "parent" / "data").mkdir(parents=True, mode=0o700)
    (tmp_path / "link").symlink_to(tmp_path / "parent" / "data")
    for path in ("parent/data", "link"):
        synced.clear()
        Disk.open(tmp_path / path, identity, SMALL).close()
        assert synced[0] == f"{tmp_path}/parent: data"


def test_two_processes_can_create_the_directory(
    reopen: Callable[[], Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.mkdir

    def slower(path: str, mode: int) -> None:
        monkeypatch.undo()
        real(path, mode)  # another process creates the directory first
        real(path, mode)

    monkeypatch.setattr(os, "mkdir", slower)
    reopen().close()


@pytest.mark.parametrize("code", [errno.EACCES, errno.EINVAL])
def test_existing_data_directory_opens_even_if_its_parent_is_unreadable(
    code: int, data_dir: Path, reopen: Callable[[], Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service may lack read access to the parent of its directory."""
    data_dir.mkdir(mode=0o700)

    def unreadable(real, path, *rest):
        if path == str(data_dir.parent):
            raise OSError(code, os.strerror(code), path)
        return real(path, *rest)

    monkeypatch.setattr(os, "open", partial(unreadable, os.open))
    monkeypatch.setattr(os, "scandir", partial(unreadable, os.scandir))
    reopen().close()
    data_dir.rename(data_dir.with_name("away"))
    with pytest.raises(ConfigurationError, match=f"{data_dir.parent}: {os.strerror(code)}"):
        reopen()
    assert not data_dir.exists(), "nothing is made where it could vanish"


@pytest.mark.parametrize("mode", [0o770, 0o702])
def test_directory_writable_by_others_is_refused(
    mode: int, data_dir: Path, reopen: Callable[[], Disk]
) -> None:
    data_dir.mkdir()
    data_dir.chmod(mode)
    with pytest.raises(ConfigurationError, match=r"can be changed by others.*chmod 700"):
        reopen()
    assert list(data_dir.iterdir()) == []


def test_group_permissions_that_a_volume_mount_added_to_the_directory_are_removed(
    data_dir: Path, reopen: Callable[[], Disk]
) -> None:
    reopen().close()
    data_dir.chmod(0o2770)
    disk = reopen()
    assert any("fsGroup" in note for note in disk.notes)
    assert data_dir.stat().st_mode & 0o777 == 0o700
    disk.close()


def test_write_that_is_cut_from_the_log_is_reported(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    reopen().close()
    with max(data_dir.glob("wal/*.wal")).open("r+b") as segment:
        segment.seek(30_000)
        segment.write(b"torn")
    disk = reopen()
    (kept,) = data_dir.glob("wal/*.torn")
    assert any(note.endswith(f"was moved to wal/{kept.name}") for note in disk.notes)
    disk.close()


def test_directory_readable_by_others_is_reported(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    data_dir.mkdir(mode=0o755)
    data_dir.chmod(0o755)
    disk = reopen()
    assert any("can be read by others" in note for note in disk.notes)
    disk.close()


def test_error_names_a_data_directory_that_is_a_file(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    data_dir.write_text("a file")
    with pytest.raises(ConfigurationError, match=f"data directory {data_dir} cannot be used"):
        reopen()


Fail = Callable[..., None]


@pytest.fixture
def fail(monkeypatch: pytest.MonkeyPatch) -> Fail:
    """Make a call of `os` fail for paths with this ending. Permissions would not stop root."""

    def arrange(call: str, code: int, ending: str) -> None:
        real = getattr(os, call)

        def failing(path: str, *more: int) -> object:
            if str(path).endswith(ending):
                raise OSError(code, os.strerror(code), path)
            return real(path, *more)

        monkeypatch.setattr(os, call, failing)

    return arrange


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")
def test_error_names_an_unreadable_file_and_its_owner(
    data_dir: Path, reopen: Callable[[], Disk], fail: Fail
) -> None:
    """This happens after the member was once started by another user."""
    reopen().close()
    (segment,) = (data_dir / "wal").iterdir()
    os.chown(segment, 4321, -1)
    fail("open", errno.EACCES, segment.name)
    user = os.geteuid()
    with pytest.raises(ConfigurationError) as caught:
        reopen()
    assert str(caught.value) == (
        f"data directory {data_dir} cannot be used: {segment}: Permission denied: "
        f"it belongs to user 4321, not to {user}: chown -R {user} {data_dir}"
    )


def test_error_names_an_unwritable_directory(data_dir: Path, reopen: Callable[[], Disk], fail: Fail) -> None:
    fail("open", errno.EACCES, "LOCK")
    with pytest.raises(
        ConfigurationError, match=f"{data_dir}/LOCK: Permission denied: user .* must be able to"
    ):
        reopen()


@pytest.mark.parametrize("name", ["wal", "snap"])
def test_error_names_a_file_that_is_in_the_place_of_a_subdirectory(
    name: str, data_dir: Path, reopen: Callable[[], Disk]
) -> None:
    data_dir.mkdir(mode=0o700)
    (data_dir / name).write_text("a file")
    with pytest.raises(ConfigurationError, match=f"cannot be used: {data_dir}/{name} is a file, .* move the"):
        reopen()


def test_errors_name_the_absolute_path(
    data_dir: Path, identity: Identity, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(data_dir.parent)
    data_dir.mkdir(mode=0o700)
    (data_dir / "wal").write_text("a file")
    with pytest.raises(ConfigurationError, match=f"data directory {data_dir} cannot be used"):
        Disk.open(data_dir.name, identity, SMALL)


@pytest.mark.parametrize("call", ["open", "listdir"])
def test_device_error_while_opening_raises_storage_failed(
    call: str, data_dir: Path, reopen: Callable[[], Disk], fail: Fail
) -> None:
    fail(call, errno.EIO, "LOCK" if call == "open" else "wal")
    with pytest.raises(StorageFailed, match=f"data directory {data_dir}: .*Input/output error"):
        reopen()


@pytest.mark.parametrize("call", ["posix_fallocate", "ftruncate"])
@pytest.mark.linux
def test_error_says_that_the_disk_has_too_little_space_for_the_first_start(
    call: str, data_dir: Path, reopen: Callable[[], Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The space may be too little for the log, or already for the very first file."""

    def no_room(*_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, call, no_room)
        with pytest.raises(
            ConfigurationError, match=f"{data_dir}: No space left on device.*: make room"
        ) as caught:
            reopen()
    assert ("a start may need 65536" in str(caught.value)) == (call == "posix_fallocate")
    reopen().close()


def test_error_says_that_the_disk_has_too_little_space_for_the_first_snapshot(
    data_dir: Path, reopen: Callable[[], Disk], fail: Fail
) -> None:
    disk = reopen()
    fail("open", errno.ENOSPC, ".tmp")
    with pytest.raises(ConfigurationError, match=f"data directory {data_dir} .*No space left.*: make room"):
        disk.bootstrap(SnapshotMeta(1, 1, MEMBERS))
    disk.close()


def test_file_system_without_locks_is_reported(
    data_dir: Path, reopen: Callable[[], Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_locks(_: int, __: int) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", no_locks)
    with pytest.raises(
        ConfigurationError, match=f"{data_dir}: No locks available: .* a disk of this machine"
    ):
        reopen()


def test_second_process_is_refused_and_error_names_the_first(
    data_dir: Path, reopen: Callable[[], Disk]
) -> None:
    with holder(data_dir) as (process, _):
        who = f"in use by process {process.pid} on "
        with pytest.raises(ConfigurationError, match=who):
            reopen()


def test_second_opening_in_one_process_is_refused(reopen: Callable[[], Disk]) -> None:
    disk = reopen()
    with pytest.raises(ConfigurationError, match=f"in use by process {os.getpid()} on "):
        reopen()
    disk.close()
    reopen().close()


def test_directory_lock_is_released_when_its_process_ends(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    with holder(data_dir) as (process, _):
        process.kill()
        process.wait()
        reopen().close()


def test_forked_child_does_not_keep_the_lock(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    """A child may outlive the member. Its copy of the lock must not refuse the next one."""
    with holder(data_dir, "fork") as (process, pids):
        process.kill()
        process.wait()
        os.kill(pids[1], 0)  # raises if the child process has ended
        reopen().close()


def test_forked_child_does_not_release_the_lock(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    with holder(data_dir, "fork") as (_, pids):
        os.kill(pids[1], signal.SIGKILL)
        with pytest.raises(ConfigurationError, match="in use by process"):
            reopen()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # pytest-xdist has a thread.
def test_forked_child_cannot_write(reopen: Callable[[], Disk]) -> None:
    disk = reopen()
    child = os.fork()
    if child == 0:
        code = 1
        try:
            disk.write([Persist(1, HardState(5, 1))])
        except StorageFailed:
            code = 0
        finally:
            os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    disk.write([Persist(1, HardState(4, 1))])
    disk.close()
    again = reopen()
    assert again.durable.hard_state == HardState(4, 1)
    again.close()


def test_closed_disk_refuses_writes(reopen: Callable[[], Disk]) -> None:
    disk = reopen()
    disk.close()
    with pytest.raises(StorageFailed):
        disk.write([Persist(1, HardState(5, 1))])


@pytest.mark.parametrize(
    "other", [Identity(b"another cluster!", 1), Identity(b"the cluster's id", 2)], ids=["cluster", "node"]
)
def test_opening_with_the_wrong_identity_leaves_the_directory_unlocked(
    other: Identity, data_dir: Path, reopen: Callable[[], Disk]
) -> None:
    reopen().close()
    with pytest.raises(IdentityMismatch, match=str(data_dir)):
        Disk.open(data_dir, other, SMALL)
    reopen().close()


def test_wiped_directory_gets_a_new_id(
    data_dir: Path, reopen: Callable[[], Disk], identity: Identity
) -> None:
    """The disk reports a fresh directory; the caller decides whether that is an error."""
    disk = Disk.open(data_dir, Identity(identity.cluster_id, 1), SMALL)
    disk.bootstrap(SnapshotMeta(1, 1, MEMBERS))
    first = disk.identity.dir_uuid
    disk.close()
    data_dir.rename(data_dir.with_name("away"))
    with pytest.raises(ConfigurationError, match="should have some"):
        Disk.open(data_dir, identity, SMALL, create=False)
    disk = Disk.open(data_dir, Identity(identity.cluster_id, 1), SMALL)
    assert disk.fresh
    assert disk.identity.dir_uuid != first
    disk.close()


def test_corruption_error_names_the_full_path_of_the_file(data_dir: Path, reopen: Callable[[], Disk]) -> None:
    reopen().close()
    (segment,) = (data_dir / "wal").iterdir()
    content = bytearray(segment.read_bytes())
    content[40] ^= 1
    segment.write_bytes(content)
    with pytest.raises(CorruptionError, match=f"^{segment} is damaged at byte 0: ") as caught:
        reopen()
    assert caught.value.exit_code == 3


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.linux
def test_full_device_or_quota_raises_disk_full(
    code: int, reopen: Callable[[], Disk], data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed reservation leaves the file extended and the disk full: it is removed at once."""
    disk = reopen()
    names = sorted(path.name for path in (data_dir / "wal").iterdir())

    def no_room(*_: int) -> None:
        raise OSError(code, "no room")

    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", no_room)
        with pytest.raises(DiskFull):
            disk.prepare()
    assert sorted(path.name for path in (data_dir / "wal").iterdir()) == names
    disk.prepare()
    disk.close()


def test_write_error_of_the_device_is_not_taken_for_a_full_disk(reopen, monkeypatch):
    """A write that finds the disk full is tried again."""
    disk = reopen()
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", Mock(side_effect=OSError(errno.EIO, "injected")))
        with pytest.raises(StorageFailed):
            disk.prepare()
    disk.close()


def test_free_space_leaves_out_the_blocks_that_are_reserved_for_root(reopen, monkeypatch):
    disk = reopen()
    monkeypatch.setattr(os, "statvfs", lambda _: Mock(f_bavail=1, f_bfree=1 << 30, f_frsize=4096))
    assert disk.is_low
    disk.close()


def test_closing_a_directory_seals_its_log(reopen, monkeypatch):
    disk = reopen()
    monkeypatch.setattr(Disk, "seal", seal := Mock())
    disk.close()
    seal.assert_called_once()


@pytest.mark.linux
def test_name_of_a_new_log_file_is_synced(data_dir, reopen, synced):
    reopen().close()
    (segment,) = (data_dir / "wal").iterdir()
    assert f"{data_dir}/wal: {segment.name}" in synced


@pytest.mark.linux
def test_failed_fdatasync_refuses_all_later_calls(
    reopen: Callable[[], Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = reopen()

    def failing(_: int) -> None:
        raise OSError(errno.EIO, "injected")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", failing)
        with pytest.raises(StorageFailed, match="fdatasync"):
            disk.write([Persist(1, HardState(2, 1))])
    with pytest.raises(StorageFailed, match="must end"):
        disk.write([Persist(1, HardState(2, 1))])
    disk.close()
    reopen().close()


def test_short_writes_and_reads_are_completed(
    reopen: Callable[[], Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = reopen()
    real_write, real_read = os.pwrite, os.pread

    def short_write(handle: int, data: bytes, offset: int) -> int:
        return real_write(handle, data[:100], offset)

    def short_read(handle: int, size: int, offset: int) -> bytes:
        return real_read(handle, min(size, 1000), offset)

    monkeypatch.setattr(os, "pwrite", short_write)
    disk.write([Persist(1, HardState(2, 1), entries=(Entry(2, 1, b"x" * 1000),))])
    disk.close()
    monkeypatch.undo()
    monkeypatch.setattr(os, "pread", short_read)
    again = reopen()
    assert again.durable.entries == (Entry(2, 1, b"x" * 1000),)
    again.close()


def test_a_new_file_is_synced_in_chunks(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An fsync of the log would wait for all of the next segment."""
    files, calls = lock_directory(str(data_dir)), []
    monkeypatch.setattr(files, "pwrite", lambda _, data, offset: calls.append(len(data)))
    monkeypatch.setattr(files, "fdatasync", lambda _: calls.append(0))
    files.allocate(files.create("next"), 16 << 20)
    files.shutdown()
    assert sum(calls) == 16 << 20
    assert max(sum(run) for _, run in groupby(calls, bool)) < 2 * SYNCED_BYTES


@pytest.mark.parametrize("other_use", [None, "reader", "name"])
def test_a_large_file_is_freed_in_chunks_unless_it_is_in_use(data_dir: Path, monkeypatch, other_use) -> None:
    """An fsync of the log would wait until the disk has discarded all of it."""
    files, calls, old = lock_directory(str(data_dir)), [], data_dir / "old"
    old.write_bytes(bytes(LARGE_BYTES))
    if other_use == "reader":
        files.open("old")
    if other_use == "name":
        os.link(old, data_dir / "kept")
    with old.open("rb") as watched:
        monkeypatch.setattr(files, "fsync_dir", calls.append)
        monkeypatch.setattr(os, "fsync", lambda _: calls.append(os.fstat(watched.fileno()).st_size))
        monkeypatch.setattr(trio.lowlevel, "start_thread_soon", lambda work, *_: work())
        files.unlink("old")
    files.shutdown()
    assert not old.exists()
    assert calls == ["", *([] if other_use else range(0, LARGE_BYTES, SYNCED_BYTES)[::-1])]
