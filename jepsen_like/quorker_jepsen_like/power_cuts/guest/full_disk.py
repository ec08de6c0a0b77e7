"""Fills the member's disk to the last block, to test guarantee D5.

The member must refuse new jobs, finish the jobs that it has, and accept jobs again when there is
space. The power then fails on a full disk, so the next boot also starts on one.
"""

import errno
import math
import os
import sys
from contextlib import suppress
from typing import Final

import trio

from quorker_core.errors import OutOfSpace
from quorker_jepsen_like.power_cuts.events import Refused, report
from quorker_jepsen_like.power_cuts.guest.members import (
    FIRST_PORT,
    PATIENCE_SECONDS,
    MemberProcess,
    mount_point,
)
from quorker_jepsen_like.power_cuts.guest.workload import SETBACKS, Workload
from quorker_jepsen_like.power_cuts.plan import Round
from quorker_jepsen_like.waiting import poll

FILLER: Final = mount_point(1) / "filler"
FILLER_STEPS: Final = (16 << 20, 1 << 20, 64 << 10, 4096)
WAITING_JOBS: Final = 100  # Their results need further segments.
COPY_ON_WRITE_SECONDS: Final = 45.0  # D5 does not promise that a member works on such a disk.
REFUSAL_SECONDS: Final = 3.0  # An enqueue on a full disk retries until its timeout.
PAUSE_SECONDS: Final = 0.2


async def work_on_full_disk(plan: Round, workload: Workload) -> None:
    arguments = [workload.draw_argument() for _ in range(WAITING_JOBS)]
    async with workload.connected(workers=0):
        jobs = [await workload.enqueue(data) for data in arguments]
    _fill()
    with trio.move_on_after(COPY_ON_WRITE_SECONDS if plan.file_system.is_copy_on_write else math.inf):
        await _enqueue_until_refused(workload)
        async with workload.connected():
            for job, data in zip(jobs, arguments, strict=True):
                await workload.await_result(job, data)
    _free()
    async with workload.connected(workers=0):
        await workload.enqueue(b"")  # This waits until the member has noticed the space.
    _fill()


async def free_space_after_start(process: MemberProcess) -> None:
    """Wait until the member has started or given up on the full disk, and free the space."""

    async def has_tried() -> bool | None:
        with suppress(OSError):
            await (await trio.open_tcp_stream("127.0.0.1", FIRST_PORT + 1)).aclose()
            return True
        return process.has_exited or None

    await poll(has_tried, "the member starts or exits", PATIENCE_SECONDS)
    _free()


async def _enqueue_until_refused(workload: Workload) -> None:
    """Enqueue until the member has noticed the full disk."""
    while True:
        try:
            async with workload.connected(workers=0, timeout=REFUSAL_SECONDS):
                await workload.enqueue(b"")
        except OutOfSpace:
            return report(Refused())
        except SETBACKS:
            pass
        await trio.sleep(PAUSE_SECONDS)


def _fill() -> None:
    """Take all free space, as the runaway log of another program does."""
    with FILLER.open("ab") as file:
        for size in FILLER_STEPS:
            while _extend(file.fileno(), size):
                pass
    os.sync()


def _extend(handle: int, size: int) -> bool:
    assert sys.platform == "linux"
    try:
        os.posix_fallocate(handle, os.fstat(handle).st_size, size)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True


def _free() -> None:
    FILLER.unlink()
    os.sync()
