"""Lets two libraries that check and break stale locks see the simulated processes and files."""

from typing import Any, Final

from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.disk import files
from quorker_sim.programs.processes.process import current
from quorker_sim.programs.processes.process_ids import (
    FIRST_ID,
    INIT,
    ids_of_programs,
    is_alive,
    of_real_process,
    parent_of,
)

PSUTIL_WITH_ID: Final = (
    "proc_cpu_affinity_get proc_cpu_affinity_set proc_ioprio_get proc_ioprio_set proc_priority_get "
    "proc_priority_set"
)


def patch_psutil(module: Any, patches: Patches, _: object) -> None:
    """On Linux, psutil asks /proc and the kernel, which know only the ids of real processes."""

    def pid_exists(real: Any, pid: int) -> Any:
        return real(pid) if current() is None else is_alive(pid)

    def pids(real: Any) -> Any:
        return real() if current() is None else [INIT, *ids_of_programs()]

    def ppid(real: Any, process: Any) -> Any:
        found = real(process)  # It raises if the process has ended.
        return found if current() is None or process.pid < FIRST_ID else parent_of(process.pid)

    patches.wrap(module.Process, "ppid", ppid)
    patches.wrap(module, "pid_exists", pid_exists)
    patches.wrap(module, "pids", pids)
    patches.wrap(module.cext, PSUTIL_WITH_ID, of_real_process)


def patch_filelock(module: Any, patches: Patches, _: object) -> None:
    """filelock swaps the file of a dead owner away with ctypes, which sees only the real disk."""

    def exchange_names(real: Any, source: str, target: str) -> Any:
        return (
            real(source, target) if current() is None else files.swap(source, target) or real(source, target)
        )

    patches.wrap(module, "exchange_names", exchange_names)
