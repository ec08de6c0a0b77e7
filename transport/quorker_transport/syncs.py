"""Makes files and their names survive a power cut.

On macOS, `fsync` only hands the data to the drive, which may keep it in its cache and write it in
any order. `F_FULLFSYNC` also flushes that cache (see Apple's manual pages fsync(2) and fcntl(2)).
"""

import errno
import os
import stat
import sys
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final
lazy import fcntl  # Windows lacks this module.

from quorker_transport.systems import IS_WINDOWS

_NO_FULL_SYNC: Final = frozenset({errno.ENOTSUP, errno.ENOTTY, errno.EINVAL})
"""File systems without `F_FULLFSYNC`, such as SMB and WebDAV, answer with one of these errors."""
_NOT_OURS_TO_SYNC: Final = frozenset({errno.EACCES, errno.EPERM, errno.EINVAL, errno.ENOTSUP, errno.EROFS})
"""These errors mean that this user may not read a parent directory, or that it cannot be synced."""
_HAS_DATA_SYNC: Final = hasattr(os, "fdatasync")


def sync_file(handle: int) -> None:
    """Make the contents and the metadata of an open file or directory durable."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _NO_FULL_SYNC:
                raise  # After a failed sync, another one could succeed although the data is lost.
    os.fsync(handle)


def sync_data(handle: int) -> None:
    """Make the contents and the size of an open file durable, but perhaps not its times."""
    if sys.platform != "darwin" and _HAS_DATA_SYNC:
        os.fdatasync(handle)
    else:
        sync_file(handle)


def sync_directory(path: str) -> None:
    """Make the names in a directory durable. Windows has no call for that."""
    if not IS_WINDOWS:
        with opened_directory(path) as handle:
            sync_file(handle)


def sync_parent(path: str) -> None:
    """Make the name of a directory durable, unless this user cannot sync its parent."""
    parent = os.path.dirname(os.path.realpath(path))
    try:
        sync_directory(parent)
    except OSError as error:
        if error.errno not in _NOT_OURS_TO_SYNC:
            error.filename = parent
            raise


def make_directories(path: str, mode: int = 0o777) -> None:
    """Create the directory at this absolute path and its missing parents, with durable names. Only
    the directory itself gets `mode`.

    The deepest directory that exists is synced too, because the process that has created it may not
    have got that far. Its parents need no sync, as each was synced before it got a child.
    """
    parent = os.path.dirname(path)
    if parent != path and not _is_directory(path):
        make_directories(parent)
        os.scandir(parent).close()  # Create nothing in a parent that this user cannot open to sync it.
        try:
            os.mkdir(path, mode)
        except FileExistsError:
            if not _is_directory(path):  # Otherwise another process has just created it.
                raise
    sync_parent(path)


def _is_directory(path: str) -> bool:
    """Like `os.path.isdir`, but raise errors such as that of a failed device."""
    try:
        return stat.S_ISDIR(os.stat(path).st_mode)
    except FileNotFoundError, NotADirectoryError:
        return False


@contextmanager
def opened_directory(path: str) -> Generator[int]:
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield handle
    finally:
        os.close(handle)
