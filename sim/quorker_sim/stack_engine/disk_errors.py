"""Makes the next sync or write of a process fail, for `fsync-error` and `file-error`."""

import errno
from typing import Final

from quorker_sim.cases.faults import FaultKind
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.repairs import RESTART_SECONDS

OPERATIONS: Final = {FaultKind.FSYNC_ERROR: "fdatasync", FaultKind.FILE_ERROR: "pwrite"}


def fail_next(process: Process, kind: FaultKind) -> None:
    world = process.world
    is_sync = kind is FaultKind.FSYNC_ERROR

    def fail() -> None:
        if not world.is_calm:
            process.has_disk_error = True
            process.restart_seconds = RESTART_SECONDS
            world.note("fsync failed" if is_sync else "write failed")
            if is_sync and world.settings.tests_disks:
                world.note("fsync of a file failed")
            raise OSError(errno.EIO, "Input/output error")

    process.before_call[OPERATIONS[kind]] = fail
