"""Measures the memory that a process uses."""

import os
from pathlib import Path


def resident_mib(pid: int) -> float:
    """Return the memory that a process uses; 0 if the system does not say."""
    try:
        pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    except OSError, IndexError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20
