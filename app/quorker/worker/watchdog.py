"""Implements the worker's side of the watchdog: it sends deadlines to the watchdog process, and
reads which worker processes the watchdog has killed."""

import os
import subprocess
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Final

import trio

from quorker.runtime.interpreter import python_executable
from quorker.worker import watchdog_process
from quorker.worker.watchdog_process import IDLE, LEASE, ORDER, VERDICT, now

# The watchdog waits this long after a job's timeout, so that the worker can kill the process first.
WORKER_FIRST_SECONDS: Final = 0.1
RENEW_SECONDS: Final = 1.0
RENEW_SECONDS_MIN: Final = 0.02
SAME_SECONDS: Final = 0.002  # Smaller changes of a lease's end are only rounding.
READ_BYTES: Final = 4096 * VERDICT.size
LEASE_OVER: Final = "its lease was not renewed in time, and its worker process was ended"


class LeaseOver(Exception):
    """The lease was not renewed in time, so the worker process of the job was killed. The job
    itself did not fail."""


class KillReason(Enum):
    """Why the watchdog killed a worker process, if it did."""

    NONE = "none"
    LEASE = "lease"
    TIMEOUT = "timeout"


class Watchdog:
    """Controls the watchdog process for the worker processes of one pool. `lease_seconds` returns
    for how long the leases of their jobs are certain to last."""

    def __init__(self, lease_seconds: Callable[[], float]) -> None:
        self._lease_seconds = lease_seconds
        self._lease_sent = 0.0
        self._ends: dict[int, float] = {}
        self._verdicts: dict[int, KillReason] = {}
        self._process: subprocess.Popen[bytes] | None = None
        self._has_work = trio.Event()

    def start(self) -> None:
        """Start the watchdog process unless it is running. Raises `OSError`."""
        if self._process is not None and self._process.poll() is None:
            return
        self.close()
        self._process = process = subprocess.Popen(
            [python_executable(), "-I", "-S", watchdog_process.__file__],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,  # signals of the terminal to the worker do not reach it
        )
        for pipe in (process.stdin, process.stdout):
            assert pipe is not None
            os.set_blocking(pipe.fileno(), False)
        self._lease_sent = 0.0
        self._send_lease()
        for group, end in self._ends.items():
            self._send(group, end)

    def close(self) -> None:
        """End the watchdog process. Call this only when no job is being watched."""
        process, self._process = self._process, None
        if process is not None:
            with process:  # closes its pipes and waits for it
                process.kill()

    def watch(self, group: int, timeout: float) -> None:
        """Have this process group killed after `timeout` seconds or when the lease ends.

        Call `unwatch` before waiting for the leader of the group, as its process id could then be
        reused.
        """
        end = self._ends[group] = now() + timeout + WORKER_FIRST_SECONDS
        self._verdicts.pop(group, None)
        self._send_lease()
        self._send(group, end)
        self._has_work.set()

    def unwatch(self, group: int) -> None:
        if self._ends.pop(group, None) is not None:
            self._send(group, IDLE)

    def kill_reason(self, group: int) -> KillReason:
        """Return why the watchdog has killed this process group."""
        self._read_verdicts()
        return self._verdicts.pop(group, KillReason.NONE)

    async def renew(self) -> None:
        """Keep sending the watchdog the time at which the leases end while a job runs, more often
        when little time is left."""
        while True:
            if not self._ends:
                self._has_work = trio.Event()
            await self._has_work.wait()
            # If the watchdog cannot start, the next job reports the error, and this loop tries
            # again.
            with suppress(OSError):
                self.start()
            self._send_lease()
            self._read_verdicts()  # A full pipe would block the watchdog.
            left = self._lease_sent - now()
            await trio.sleep(min(RENEW_SECONDS, max(RENEW_SECONDS_MIN, left / 4)))

    def _send_lease(self) -> None:
        # Read the clock first, so that a delay between the two calls can only make the end of the
        # lease earlier, which is safe.
        end = now() + self._lease_seconds()
        if abs(end - self._lease_sent) > SAME_SECONDS:
            self._lease_sent = end
            self._send(LEASE, end)

    def _send(self, group: int, end: float) -> None:
        if self._process is None:
            return  # The watchdog could not be started, and `renew` tries again.
        assert self._process.stdin is not None
        try:
            os.write(self._process.stdin.fileno(), ORDER.pack(group, end))
        except OSError:  # The watchdog is dead or stuck, and `start` replaces it.
            self._process.kill()

    def _read_verdicts(self) -> None:
        if self._process is None:
            return
        assert self._process.stdout is not None
        with suppress(BlockingIOError):
            for group, is_lease in VERDICT.iter_unpack(os.read(self._process.stdout.fileno(), READ_BYTES)):
                self._verdicts[group] = KillReason.LEASE if is_lease else KillReason.TIMEOUT
