"""Lets two libraries that check and break stale locks see the simulated processes and files."""

from __future__ import annotations

from typing import Any

from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.disk import files
from quorker_sim.programs.processes.process import current
from quorker_sim.programs.processes.process_ids import is_alive


def patch_psutil(module: Any, patches: Patches, _: object) -> None:
    """On Linux, psutil compares the id with the one in /proc, which is that of the real process."""

    def pid_exists(real: Any, pid: int) -> Any:
        return real(pid) if current() is None else is_alive(pid)

    patches.wrap(module, "pid_exists", pid_exists)


def patch_filelock(module: Any, patches: Patches, _: object) -> None:
    """filelock swaps the file of a dead owner away with ctypes, which sees only the real disk."""

    def exchange_names(real: Any, source: str, target: str) -> Any:
        return (
            real(source, target) if current() is None else files.swap(source, target) or real(source, target)
        )

    patches.wrap(module, "exchange_names", exchange_names)
