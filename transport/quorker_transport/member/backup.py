"""Writes backup files atomically, and restores them into an empty directory."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final, TypeAlias

from quorker_core.disk.identity import IDENT, Identity
from quorker_core.disk.snapshot_files import SYNC_BYTES
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import InvalidInput
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_core.member.restore import first_configuration
from quorker_core.raft.messages import NodeId, SnapshotMeta
from quorker_core.wire.handshake import cluster_id_of
from quorker_transport.directory.disk import DIRECTORY_MODE, Disk, fsync_directory
from quorker_transport.network.address_book import AddressBook

FIRST_TERM: Final = 1
UNFINISHED: Final = "unfinished-restore"
Write: TypeAlias = Callable[[bytes], object]


@contextmanager
def new_file(path: Path) -> Generator[Write]:
    """Write a file that gets its name when it is durable, at the end. An error leaves none.

    If `path` is a symbolic link, the link stays and its target is replaced.
    """
    target = Path(os.path.realpath(path))
    if path.exists() and not target.is_file():
        raise InvalidInput(f"{path} is not a regular file: name one or a pipe, or give - for standard output")
    with NamedTemporaryFile(dir=target.parent, prefix=f".{target.name}-", delete=False) as file:
        unsynced = 0

        def write(data: bytes) -> None:
            nonlocal unsynced
            file.write(data)
            unsynced += len(data)
            if unsynced >= SYNC_BYTES:
                file.flush()
                os.fsync(file.fileno())
                unsynced = 0

        try:
            yield write
            file.flush()
            os.fsync(file.fileno())
            os.replace(file.name, target)
        except BaseException:
            with suppress(FileNotFoundError):
                os.unlink(file.name)
            raise
    fsync_directory(str(target.parent))


def write_directory(
    directory: Path, cluster: str, node_id: NodeId, members: Mapping[NodeId, str], store: JobStore
) -> None:
    """Create the data directory of a member whose cluster begins with this state.

    Raises `InvalidInput` unless the directory is empty or new.
    """
    identity = Identity(cluster_id_of(cluster), node_id, restore_epoch=store.epoch)
    directory.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise InvalidInput(f"{directory} is not empty: restore into a new directory")
    aside = directory / UNFINISHED
    try:
        settings = StorageSettings(reserve_bytes=0, level=store.level, supports=NEWEST)
        disk = Disk.open(aside, identity, settings)
        try:
            configuration = first_configuration(store, node_id, members)
            disk.bootstrap(
                SnapshotMeta(store.applied_index, FIRST_TERM, configuration), store.snapshot().chunks()
            )
        finally:
            disk.close()
        AddressBook(aside, members).save(members)
        for name in (*{*os.listdir(aside)} - {IDENT}, IDENT):  # last: it makes the rest a member's
            (aside / name).rename(directory / name)
        fsync_directory(str(directory))
    finally:
        with suppress(FileNotFoundError):
            shutil.rmtree(aside)
