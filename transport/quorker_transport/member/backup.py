"""Writes backup files atomically, reads the data of a stopped member, and restores directories."""

import os
import signal
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Final, TypeAlias

from quorker_core.disk.filesystem import GuardedFileSystem
from quorker_core.disk.identity import IDENT, Identity
from quorker_core.disk.snapshot_files import SYNC_BYTES, SnapshotStore
from quorker_core.disk.storage import StorageSettings
from quorker_core.disk.storage_open import read_directory, read_identity, require_known_level
from quorker_core.errors import InvalidInput
from quorker_core.history.archive import Archive
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import Backup, Origin, apply_log_tail, log_tail_chunks
from quorker_core.member.machine_store import backup_store_type
from quorker_core.member.restore import first_configuration, is_placeholder
from quorker_core.raft.messages import NodeId, SnapshotMeta
from quorker_core.wire.handshake import cluster_id_of
from quorker_transport.directory.disk import DIRECTORY_MODE, DirectoryInUse, Disk, lock_directory
from quorker_transport.directory.errors import errors_naming
from quorker_transport.directory.snapshots import BOOTSTRAP_INDEX
from quorker_transport.file_locks import lock_file
from quorker_transport.history.backup import new_database, read_member_history
from quorker_transport.history.sqlite import FILE
from quorker_transport.member.sharing_terms import last_cluster
from quorker_transport.network.address_book import AddressBook
from quorker_transport.syncs import sync_directory, sync_file
from quorker_transport.systems import IS_WINDOWS, refuse_windows

FIRST_TERM: Final = 1
PARTIAL_PREFIX: Final = ".quorker-partial-"
Write: TypeAlias = Callable[[bytes], object]


class Draft:
    """Writes to a temporary file when it is called. After `sync`, `path` has all the data."""

    def __init__(self, file: IO[bytes]) -> None:
        self.path = Path(file.name)
        self._file = file
        self._unsynced = 0

    def __call__(self, data: bytes) -> None:
        self._file.write(data)
        self._unsynced += len(data)
        if self._unsynced >= SYNC_BYTES:
            self.sync()

    def sync(self) -> None:
        self._file.flush()
        sync_file(self._file.fileno())
        self._unsynced = 0


@contextmanager
def new_file(path: Path) -> Generator[Draft]:
    """Yield a temporary file. At the end of the block, the file is synced and renamed to `path`.
    After an error, it is deleted.

    If `path` is a symbolic link, the link stays and its target is replaced.
    """
    target = Path(os.path.realpath(path))
    if path.exists() and not target.is_file():
        raise InvalidInput(f"{path} is not a regular file: name one or a pipe, or give - for standard output")
    _remove_partial_files(target.parent)
    with (
        NamedTemporaryFile(dir=target.parent, prefix=PARTIAL_PREFIX, delete=False) as file,
        _removed_at_sigterm(file.name),
    ):
        # Failing to lock is harmless: `_remove_partial_files` removes only files that it can lock.
        with suppress(OSError):
            lock_file(file.fileno(), wait=True)
        draft = Draft(file)
        try:
            with closing(file) if IS_WINDOWS else nullcontext():  # Windows renames no open file.
                yield draft
                draft.sync()
            os.replace(file.name, target)
        except BaseException:
            with suppress(OSError):  # This writes the rest of the buffer, which may fail too.
                file.close()
            with suppress(OSError):
                os.unlink(file.name)
            raise
    sync_directory(str(target.parent))


@contextmanager
def _removed_at_sigterm(path: str) -> Generator[None]:
    """Remove the file if SIGTERM ends the process in this block, as `timeout` and systemd do."""

    def remove_and_end(number: int, _: object) -> None:
        Path(path).unlink(missing_ok=True)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGTERM) != signal.SIG_DFL:
        yield
        return
    signal.signal(signal.SIGTERM, remove_and_end)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _remove_partial_files(directory: Path) -> None:
    """Remove the temporary files of backups that were killed. The file of a running backup stays,
    because it is locked before anything is written to it."""
    for path in directory.glob(f"{PARTIAL_PREFIX}*"):
        with suppress(OSError), path.open("r+b") as file:
            lock_file(file.fileno())
            if path.stat().st_size:
                path.unlink()


@contextmanager
def open_stopped_member(directory: Path, cluster: str | None = None) -> Generator[Backup]:
    """Yield a backup of a stopped member with its whole log applied, and leave its files unchanged.
    The member cannot start during the block.

    Like a stale backup, the state includes entries that the member does not know to be committed.
    `cluster` is needed only if the lock file of the directory no longer has the cluster's name.
    """
    refuse_windows("reading a data directory")
    if not (directory / IDENT).is_file():
        raise InvalidInput(f"{directory} is not a data directory: give the --data of a stopped member")
    cluster = cluster or last_cluster(directory)
    try:
        files = lock_directory(os.fspath(directory))
    except DirectoryInUse as error:
        raise InvalidInput(f"{error}: stop that member, or use `quorker backup FILE --stale`") from error
    try:
        with errors_naming(files.root):
            store, replayed = _read_store(GuardedFileSystem(files), cluster, directory)
        if store.applied_index <= BOOTSTRAP_INDEX or is_placeholder(store):
            raise InvalidInput(f"the member in {directory} has not received any data: use another member")
        saved = read_member_history(directory / FILE)
        yield Backup(Origin(cluster, store.wt), store, saved, store.history.last, replayed)
    finally:
        files.leave_as_found()


def _read_store(fs: GuardedFileSystem, cluster: str, directory: Path) -> tuple[JobStore, list[Record]]:
    require_known_level(fs, NEWEST)
    identity = read_identity(fs)
    if identity.cluster_id != cluster_id_of(cluster):
        problem = f"does not belong to cluster {cluster!r}" if cluster else "does not name its cluster"
        raise InvalidInput(
            f"{directory} {problem}: run `quorker backup FILE --data {directory} --cluster NAME`, and restore FILE"
        )
    found = read_directory(fs, identity)
    store = backup_store_type(cluster)()
    if found.snapshot is not None and found.snapshot.meta.index > BOOTSTRAP_INDEX:
        store = type(store).restore(SnapshotStore(fs, identity.cluster_id).chunks(found.snapshot))
    store.epoch = max(store.epoch, identity.restore_epoch)
    return store, apply_log_tail(store, log_tail_chunks(found.durable.entries), str(directory))


def write_directory(
    directory: Path,
    cluster: str,
    node_id: NodeId,
    members: Mapping[NodeId, str],
    store: JobStore,
    fill_history: Callable[[Archive], None] | None = None,
) -> None:
    """Write the files of a member whose cluster begins with this state into a new directory. This
    is not atomic, so `quorker restore` does it inside `unfinished_restore.restoring`."""
    identity = Identity(cluster_id_of(cluster), node_id, restore_epoch=store.epoch)
    settings = StorageSettings(reserve_bytes=0, level=store.level, supports=NEWEST)
    write_first_state(directory, identity, members, store, settings)
    if fill_history is not None:
        (directory / FILE).parent.mkdir(DIRECTORY_MODE)
        with new_database(directory / FILE) as database:
            fill_history(Archive(database))


def write_first_state(
    directory: Path,
    identity: Identity,
    members: Mapping[NodeId, str],
    store: JobStore,
    settings: StorageSettings,
) -> None:
    """Write the files of a restored member into a new directory. This is not atomic."""
    disk = Disk.open(directory, identity, settings)
    with disk.closed_after_error():
        configuration = first_configuration(store, identity.node_id, members)
        disk.bootstrap(
            SnapshotMeta(store.applied_index, FIRST_TERM, configuration), store.snapshot().chunks()
        )
    disk.close()
    AddressBook(directory, members).save(members)
