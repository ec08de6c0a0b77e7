"""The watchdog process, which kills worker processes at the timeout of their job and at the end of
its lease, even if the worker is frozen or its event loop is blocked (guarantee T3).

The worker starts this file as a script that needs only the standard library, so it starts in
milliseconds. A thread or timer in the worker processes would not do: C code can block the
interpreter, and tasks may use the timer themselves.
"""

import math
import os
import select
import signal
import struct
import time
from contextlib import suppress
from typing import Final

ORDER: Final = struct.Struct("=qd")
"""The worker sends a process group and its deadline, in seconds of `now`. The deadline `IDLE` stops
watching the group. The group `LEASE` sets a deadline for all groups."""
VERDICT: Final = struct.Struct("=q?")
"""The watchdog reports a killed process group, with True if the lease ended and False if the job
timed out."""
LEASE: Final = 0
IDLE: Final = 0.0
STEP_SECONDS: Final = 0.05
_SEARCHES_MAX: Final = 100  # A process that cannot be stopped may start new processes forever.
_READ_BYTES: Final = 4096 * ORDER.size
_CLOCK: Final[int] = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", 0))  # unused on Windows


def now() -> float:
    """Return the seconds on the clock of leases, which all processes of a machine share."""
    return time.clock_gettime(_CLOCK)


def watch(orders: int, verdicts: int) -> None:
    """Serve the worker through these pipes until it closes the first one. Then kill all groups,
    because their worker is gone."""
    ends: dict[int, float] = {}
    lease = math.inf
    arrived: list[tuple[int, float]] | None = []
    while (arrived := _wait_orders(orders, is_idle=not ends and not arrived)) is not None:
        for group, end in arrived:
            if group == LEASE:
                lease = end
            elif end == IDLE:
                ends.pop(group, None)
            else:
                ends[group] = end
        instant = now()
        for group in [group for group, end in ends.items() if instant >= min(end, lease)]:
            del ends[group]
            with suppress(OSError):  # the worker may have died just now
                os.write(verdicts, VERDICT.pack(group, instant >= lease))
            kill_with_descendants(group)
    for group in ends:
        kill_with_descendants(group)


def _wait_orders(orders: int, *, is_idle: bool) -> list[tuple[int, float]] | None:
    """Return all orders that have arrived, or None when the pipe is closed. They are read together,
    so that a later order can cancel an earlier one.

    While jobs run, orders are read at intervals: short jobs do not wake this process, and it
    notices when the machine was suspended.
    """
    if is_idle:
        select.select([orders], [], [])
    else:
        time.sleep(STEP_SECONDS)
    found = b""
    while True:
        try:
            data = os.read(orders, _READ_BYTES)
        except BlockingIOError:
            return [(group, end) for group, end in ORDER.iter_unpack(found)]
        if not data:
            return None
        found += data


def kill_with_descendants(leader: int) -> None:
    """Kill a worker process and the programs that its tasks have started. The process may be the
    caller.

    The worker process leads a process group and a session. A program may have left both, so on
    Linux the descendants are looked up in /proc. Each is stopped when it is found, so that it
    cannot start another program, and its children keep their parent until all are known.

    This also works after the leader has exited: the remaining processes keep its process id in use,
    and a free id is not reused at once, because ids are assigned in sequence.
    """
    if leader != os.getpid():
        _signal(-leader, signal.SIGSTOP)
    found = {leader}
    for _ in range(_SEARCHES_MAX):
        new = _started_by(found) - found
        if not new:
            break
        found |= new
        for process in new:
            _signal(process, signal.SIGSTOP)
    for process in found - {leader}:
        _signal(process, signal.SIGKILL)
    _signal(-leader, signal.SIGKILL)


def _started_by(known: set[int]) -> set[int]:
    """Return the processes whose parent, or the leader of whose session, is one of the known
    ones."""
    if not os.path.exists("/proc/self/stat"):
        return set()
    found: set[int] = set()
    for name in os.listdir("/proc"):
        with suppress(OSError, ValueError), open(f"/proc/{int(name)}/stat", "rb") as status:
            _, parent, _, session = status.read().rpartition(b")")[2].split()[:4]
            if int(parent) in known or int(session) in known:
                found.add(int(name))
    return found


def _signal(target: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.kill(target, number)


if __name__ == "__main__":
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.SIG_IGN)  # Only the worker acts on stop signals.
    os.set_blocking(0, False)
    watch(0, 1)
