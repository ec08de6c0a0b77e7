"""Builds the errors for a data directory that cannot be used, with its full path and advice.

Mistakes of the operator become a `ConfigurationError`, and errors of the device a `StorageFailed`.
A full disk is an error only during the start, because a running member handles it itself.
"""

import errno
import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final

from quorker_core.disk.state_slots import SLOT_NAMES
from quorker_core.errors import (
    ConfigurationError,
    CorruptionError,
    IdentityMismatch,
    NotUnderstood,
    QuorkerError,
    StorageError,
    StorageFailed,
)

NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_DAMAGED: Final[int] = getattr(errno, "EUCLEAN", errno.EIO)  # Only Linux has this code.
# ENOTCONN comes from a FUSE file system whose process has died.
DEVICE_FAILED: Final = frozenset(
    {
        errno.EIO,
        errno.ENXIO,
        errno.ENODEV,
        _DAMAGED,
        errno.EBADMSG,
        errno.ESTALE,
        errno.ETIMEDOUT,
        errno.ENOTCONN,
    }
)
_NO_LOCKS: Final = frozenset({errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP})
_REPAIR: Final = (
    "In a cluster of at least three members, start once with --members and --rejoin, also if you put "
    "an older copy back. Otherwise restore a backup with `quorker restore FILE NEW_DIRECTORY`, which "
    "lacks all later jobs"
)


@contextmanager
def errors_naming(root: str, needed_bytes: int = 0) -> Generator[None]:
    """Add the directory to errors that name only paths inside it."""
    try:
        yield
    except CorruptionError as error:
        kind = NotUnderstood if isinstance(error, NotUnderstood) else CorruptionError
        raise kind(f"{root}/{error.path}", error.offset, error.why) from error
    except IdentityMismatch as error:
        raise IdentityMismatch(f"{root}: {error}") from error
    except ConfigurationError as error:
        raise ConfigurationError(f"{root}: {error}") from error
    except (StorageError, OSError) as error:
        raise explained(root, error, needed_bytes) from error


@contextmanager
def advising() -> Generator[None]:
    """Add advice to errors about damage that the member cannot repair itself."""
    try:
        yield
    except NotUnderstood:
        raise
    except CorruptionError as error:
        raise CorruptionError(error.path, error.offset, f"{error.why}. {_REPAIR}") from error


def lost_file(root: str, path: str) -> OSError:
    """Return the error for a file that was deleted or replaced while the member had it open."""
    advice = "Start the member again, which replaces one lost state file" if path in SLOT_NAMES else _REPAIR
    return OSError(
        f"{root}/{path} was deleted, moved or replaced while the member was writing to it. If the original "
        "still exists, put it back and start the member again, because a copy lacks the newest jobs. Copy a "
        f"data directory only while its member is stopped. If the original is gone: {advice}"
    )


def overwritten_file(root: str, path: str) -> OSError:
    """Return the error for a segment whose contents another program has replaced."""
    return OSError(
        f"{root}/{path} was overwritten while the member was writing to it. Copy files into a data "
        f"directory only while its member is stopped. {_REPAIR}"
    )


def has_no_inodes(root: str) -> bool:
    """Return whether all inodes of a file system are in use. Btrfs has no fixed number, and reports
    0 of 0 as free."""
    found = os.statvfs(root)
    return found.f_files > 0 and found.f_favail == 0


def explained(root: str, error: StorageError | OSError, needed_bytes: int = 0) -> QuorkerError:
    """Return a `ConfigurationError` if the operator can fix the cause, or `StorageFailed` if the
    device has failed."""
    cause = _cause(error)
    if cause is None or cause.errno is None or cause.errno in DEVICE_FAILED:
        return StorageFailed(f"data directory {root}: {error}")
    path = cause.filename or root
    if isinstance(cause, FileExistsError | NotADirectoryError):
        why = f"{path} is a file, or lies below one: move the file away, or choose another directory"
    else:
        why = f"{path}: {cause.strerror}{_advice(root, path, cause.errno, needed_bytes)}"
    return ConfigurationError(f"data directory {root} cannot be used: {why}")


def _cause(error: BaseException | None) -> OSError | None:
    """Return the first `OSError` in the chain of causes, or None."""
    while error is not None and not isinstance(error, OSError):
        error = error.__cause__
    return error


def _advice(root: str, path: str, code: int, needed_bytes: int) -> str:
    if code in NO_SPACE:
        return f"{_space(root, needed_bytes)}: make room there, or choose another directory"
    if code in _NO_LOCKS:
        return ": locks do not work there: choose a directory on a disk of this machine"
    if code in (errno.EMFILE, errno.ENFILE):
        return ": close some, or raise the limit with `ulimit -n`"
    if code in (errno.EACCES, errno.EPERM):
        return _permission(root, path)
    return ""


def _space(root: str, needed_bytes: int) -> str:
    with suppress(OSError):
        if has_no_inodes(root):
            return ", because no inode is free for a further file"
        found = os.statvfs(root)
        if needed_bytes:
            return f", {found.f_bavail * found.f_frsize} bytes are free and a start may need {needed_bytes}"
    return ""


def _permission(root: str, path: str) -> str:
    user = os.geteuid()
    with suppress(OSError):  # this user may not be allowed to read the parent directory
        owner = os.stat(path).st_uid
        if owner != user:
            return f": it belongs to user {owner}, not to {user}: chown -R {user} {root}"
    return f": user {user} must be able to read and write there"
