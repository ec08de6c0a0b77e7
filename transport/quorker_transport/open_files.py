"""Reads and raises the number of files that this process may open."""

from contextlib import suppress
from typing import Final
lazy import resource  # Windows lacks this module.

from quorker_transport.systems import IS_WINDOWS

FILES_WANTED: Final = 65_536
FILES_ON_MACOS: Final = 10_240
"""macOS begins with 256 files. It may refuse more than this number, although it reports no hard
limit (`OPEN_MAX` in its manual page setrlimit(2))."""


def file_limit_max() -> int:
    """Return how many files the system lets this process ask for, up to `FILES_WANTED`."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return FILES_WANTED if hard == resource.RLIM_INFINITY else min(FILES_WANTED, hard)


def raise_file_limit() -> None:
    """Let this process open as many files as the system allows it, up to `FILES_WANTED`."""
    if IS_WINDOWS:  # Only simulated members run there.
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (file_limit_max(), FILES_ON_MACOS):
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return
