"""Locks an open file against other processes, until it is closed."""

import errno
import os
lazy import fcntl  # Windows lacks this module.

from quorker_transport.systems import IS_WINDOWS


def lock_file(handle: int, *, wait: bool = False) -> None:
    """Take the lock. Raises `BlockingIOError` if another process has it and `wait` is false, and
    another `OSError` if the system has no such locks."""
    if IS_WINDOWS:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))
    fcntl.flock(handle, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
