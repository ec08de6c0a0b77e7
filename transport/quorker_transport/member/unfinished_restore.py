"""Marks a data directory while a restore runs, so that an interrupted restore is recognized.

The mark is the subdirectory `UNFINISHED`. It is made before the backup is read, and the restore
writes its files there. They then move up one by one, the identity file last. So a directory with
the mark and without an identity file is incomplete: no cluster may begin there, and the next
restore clears it.
"""

import os
import shutil
from collections.abc import Collection, Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from quorker_core.disk.identity import IDENT
from quorker_core.disk.recovery import WAL_DIRECTORY
from quorker_core.disk.snapshot_files import SNAPSHOT_DIRECTORY
from quorker_core.disk.state_slots import SLOT_NAMES
from quorker_core.errors import CorruptionError, InvalidInput
from quorker_transport.directory.disk import DIRECTORY_MODE, LOCK, hide_from_git
from quorker_transport.file_locks import lock_file
from quorker_transport.history.sqlite import FILE
from quorker_transport.network.address_book import PEERS
from quorker_transport.network.local_secret import LOCAL_SECRET
from quorker_transport.syncs import sync_directory, sync_parent
from quorker_transport.systems import refuse_windows

UNFINISHED: Final = "unfinished-restore"
LOST_AND_FOUND: Final = "lost+found"  # a new ext4 volume has this directory
_RESTORED: Final = {*SLOT_NAMES, WAL_DIRECTORY, SNAPSHOT_DIRECTORY, Path(FILE).parts[0], PEERS}


def is_unfinished(names: Collection[str]) -> bool:
    """Return whether a directory with these entries holds an incomplete restore."""
    return UNFINISHED in names and IDENT not in names


@contextmanager
def restoring(directory: Path, *, is_piped: bool = False) -> Generator[Path]:
    """Yield the place in which to write the files of a member. They move into `directory` at the
    end of the block. After an error, the mark is as it was before. After Ctrl-C, it stays. It also
    stays if a backup that `is_piped` is damaged, because its sender was probably interrupted.

    Raises `InvalidInput` unless the directory is new, is empty, or holds an incomplete restore.
    """
    refuse_windows("a restore")
    is_new = not directory.exists()
    aside = directory / UNFINISHED
    new_parents = [parent for parent in directory.parents if not parent.exists()]
    directory.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
    with ExitStack() as locks:
        locks.enter_context(_locked(directory, directory))
        leftovers = _leftovers(directory)
        was_marked = aside.exists()
        if (directory / LOCK).exists():
            locks.enter_context(_locked(directory / LOCK, directory))
        aside.mkdir(DIRECTORY_MODE, exist_ok=True)
        for path in (aside, directory, *new_parents):
            sync_parent(str(path))
        _remove(*leftovers, *aside.iterdir())
        try:
            yield aside
        except Exception as error:
            keeps_mark = was_marked or (is_piped and isinstance(error, CorruptionError))
            _clean_up(directory, is_new=is_new, keeps_mark=keeps_mark)
            raise
        for names in ({*os.listdir(aside)} - {IDENT}, {IDENT}):
            for name in names:
                (aside / name).rename(directory / name)
            sync_directory(str(directory))
        aside.rmdir()
        hide_from_git(directory)


def _clean_up(directory: Path, *, is_new: bool, keeps_mark: bool) -> None:
    """Remove the files of a failed restore, as far as possible. The next restore removes the
    rest."""
    aside = directory / UNFINISHED
    with suppress(OSError):
        _remove(*(aside.iterdir() if keeps_mark else [aside]))
        if is_new and not keeps_mark:
            directory.rmdir()


def _leftovers(directory: Path) -> list[Path]:
    """Return the files that an interrupted restore has already moved. Raises `InvalidInput` if
    there is anything else."""
    names = {*os.listdir(directory)} - {LOST_AND_FOUND}
    moved = set[str]()
    if is_unfinished(names):
        names -= {UNFINISHED, LOCK, LOCAL_SECRET}  # A member that has not started may leave its files.
        written = {*os.listdir(directory / UNFINISHED)}
        moved = _RESTORED - written if IDENT in written else moved
    if not names <= moved:
        raise InvalidInput(f"{directory} is not empty: restore into a new directory")
    return [directory / name for name in names]


@contextmanager
def _locked(path: Path, directory: Path) -> Generator[None]:
    """Keep other processes out, unless the file system has no locks."""
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        try:
            lock_file(handle)
        except BlockingIOError:
            raise InvalidInput(f"a member or another restore uses {directory}: stop it first") from None
        except OSError:
            pass
        yield
    finally:
        os.close(handle)


def _remove(*paths: Path) -> None:
    for path in paths:
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
