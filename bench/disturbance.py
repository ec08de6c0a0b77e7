"""Notices measurements that something else on the machine has disturbed.

There are two signs. Other processes, or other guests of the same host, used CPU time meanwhile. Or
a system was far slower than in its best round, which also reveals causes that no counter shows,
such as a busy disk.
"""

import os
import time
from collections.abc import Container, Iterator
from contextlib import suppress
from typing import Final

import psutil
from report import SPREAD_MAX, is_rate
from rounds import Round
from servers import with_descendants

FOREIGN_CORES_MAX: Final = 0.1
KERNEL_THREADS: Final = 2  # the pid of kthreadd; its kernel threads do the benchmark's own I/O


class ForeignLoad:
    """Measures the CPU time that is used outside this process and its descendants."""

    def __init__(self) -> None:
        self._began, self._before = time.monotonic(), _foreign_seconds()

    def cores(self) -> float:
        """Return the average number of cores that others have used since this object was made."""
        used = sum(seconds - self._before.get(pid, 0) for pid, seconds in _foreign_seconds().items())
        return used / (time.monotonic() - self._began)


def _foreign_seconds() -> dict[int, float]:
    """Return the CPU time by process id. The id 0 stands for the time that the host withheld.

    A process that has ended counts for its parent, so that a short command is noticed too.
    Zombies are left out: the children of a killed worker are no longer our descendants."""
    own = {each.pid for each in with_descendants(os.getpid())}
    found = {0: psutil.cpu_times().steal}
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            is_foreign = process.pid not in own and process.ppid() not in (0, KERNEL_THREADS)
            if is_foreign and process.status() != psutil.STATUS_ZOMBIE:
                used = process.cpu_times()
                found[process.pid] = used.user + used.system + used.children_user + used.children_system
    return found


def disturbed(rounds: list[Round], systems: Container[str]) -> Iterator[tuple[int, str, str, str]]:
    """Yield the index of the round, the system, the workload and the reason for each disturbed
    measurement."""
    for index, found in enumerate(rounds):
        measured = [(system, workload) for system in found if system in systems for workload in found[system]]
        for system, workload in measured:
            if reason := _reason(found[system][workload], [each[system][workload] for each in rounds]):
                yield index, system, workload, reason


def _reason(own: Round, all_rounds: list[Round]) -> str:
    if (cores := own["foreign_cores"]) > FOREIGN_CORES_MAX:
        return f"other processes used {cores:.2f} cores"
    for figure in filter(is_rate, own):
        best = max(each.get(figure, 0) for each in all_rounds)
        if own[figure] * SPREAD_MAX < best:
            return f"it reached {own[figure]:,.0f} a second, and {best:,.0f} in another round"
    return ""
