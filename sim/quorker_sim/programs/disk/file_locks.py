"""Implements `flock` and `lockf` for the threads and processes of one host."""

import errno
import math
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from quorker_sim.programs.disk.overlay import Inode
from quorker_sim.programs.network.tcp import error_of
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.threading.switching import wait_until, wake

SHARED: Final = 1  # These are as in the module `fcntl`, which Windows lacks.
NOT_WAITING: Final = 4
UNLOCK: Final = 8


@dataclass(frozen=True, slots=True)
class FileLock:
    """Describes a lock on a range of bytes. Its owner is a descriptor for `flock`, and the process
    for `lockf`. As on Linux, the two kinds ignore each other."""

    call: str
    process: ProgramProcess
    owner: object
    operation: int
    start: float = 0
    end: float = math.inf

    def excludes(self, other: FileLock) -> bool:
        are_rivals = self.call == other.call and self.owner is not other.owner and not self.process.is_dead
        overlap = self.start < other.end and other.start < self.end
        return are_rivals and overlap and not self.operation & other.operation & SHARED


def apply(inode: Inode, lock: FileLock) -> None:
    """Take or release a lock. It replaces what its owner has held in that range."""

    def is_free() -> bool:
        rivals = [each for each in inode.locks if each.excludes(lock)]
        for rival in rivals:
            if may_wait and rival.process is not lock.process:
                rival.process.at_end.append(partial(wake, inode))
        return not rivals

    may_wait = not lock.operation & NOT_WAITING
    takes = not lock.operation & UNLOCK
    if takes and not wait_until(is_free, inode, lock.call, None if may_wait else 0):
        raise error_of(errno.EAGAIN)
    own = [each for each in inode.locks if each.owner is lock.owner]
    kept = [each for each in inode.locks if each.owner is not lock.owner]
    kept += [replace(each, end=min(each.end, lock.start)) for each in own if each.start < lock.start]
    kept += [replace(each, start=max(each.start, lock.end)) for each in own if each.end > lock.end]
    inode.locks = [*kept, lock] if takes else kept
    wake(inode)


def release(inode: Inode, *owners: object) -> None:
    inode.locks = [each for each in inode.locks if each.owner not in owners]
    wake(inode)
