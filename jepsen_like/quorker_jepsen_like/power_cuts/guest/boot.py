"""Mounts each state that the host loads into the drives, and carries out the host's order."""

import gc
import os
import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial

import trio

from quorker_jepsen_like.power_cuts.events import Done, Drained, Entered, NeedsState, Order, report
from quorker_jepsen_like.power_cuts.guest import copies, full_disk
from quorker_jepsen_like.power_cuts.guest.members import (
    MemberProcess,
    members_in_this_process,
    mount_point,
    use_sizes_of,
)
from quorker_jepsen_like.power_cuts.guest.survey import report_jobs
from quorker_jepsen_like.power_cuts.guest.workload import Workload
from quorker_jepsen_like.power_cuts.plan import Phase, Round, Trouble
from quorker_jepsen_like.waiting import until


def follow_orders(plan: Round, boot: int) -> None:
    use_sizes_of(plan)
    gc.freeze()
    while (order := _next_order()) is Order.CHECK:
        with _mounted(plan):
            copies.report_copies()
            trio.run(_check, plan)
    if boot == 0:
        _make_file_systems(plan)
    with _mounted(plan):
        copies.report_copies()
        report(Entered(Phase.START))
        trio.run(_go_on, plan, boot, order)


def _next_order() -> Order:
    report(NeedsState())
    return Order(input())


async def _check(plan: Round) -> None:
    async with members_in_this_process(plan):
        await report_jobs(plan)


async def _go_on(plan: Round, boot: int, order: Order) -> None:
    """Check the state of the real cut, and work. Only the loss of power ends this function."""
    process = MemberProcess()
    workload = Workload(plan, boot, process)
    async with members_in_this_process(plan) if plan.trouble is None else process.running():
        if plan.trouble is Trouble.FULL_DISK and order is Order.FINISH:
            await full_disk.free_space_after_start(process)
        await report_jobs(plan)
        report(Entered(Phase.WORK))
        if order is Order.FINISH:
            await workload.finish_all_jobs()
            report(Drained())
            await report_jobs(plan)
        elif plan.trouble is Trouble.FULL_DISK:
            await full_disk.work_on_full_disk(plan, workload)
        else:
            await workload.run_forever()
        report(Done())
        await trio.sleep_forever()


def _device(drive: int) -> str:
    return f"/dev/vd{chr(ord('a') + drive)}"


def _make_file_systems(plan: Round) -> None:
    command = [f"mkfs.{plan.file_system.kind}", "-q", *plan.file_system.mkfs_options.split()]
    for drive in range(plan.drives):
        subprocess.run([*command, _device(drive)], stdout=subprocess.DEVNULL, check=True)
    os.sync()


@contextmanager
def _mounted(plan: Round) -> Generator[None]:
    options = ["-t", plan.file_system.kind, "-o", plan.file_system.mount_options or "defaults"]
    for drive in range(plan.drives):
        mount_point(drive).mkdir(exist_ok=True)
        subprocess.run(["busybox", "mount", *options, _device(drive), mount_point(drive)], check=True)
    yield
    for drive in range(plan.drives):
        until(partial(_unmount, drive), f"all files of drive {drive} are closed")


def _unmount(drive: int) -> bool:
    """Return False while a file is open, for example in a thread of a member that has stopped."""
    gc.collect()  # This closes files that only garbage refers to.
    return subprocess.run(["busybox", "umount", mount_point(drive)], check=False).returncode == 0
