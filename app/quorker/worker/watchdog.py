"""The node's side of the watchdog: which worker processes run jobs, their deadlines, and which were
killed."""

from __future__ import annotations

import math
import os
import subprocess
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum
from typing import Final

import trio

from quorker.worker import watchdog_process
from quorker.worker.interpreter import python_executable
from quorker.worker.watchdog_process import IDLE, LEASE, ORDER, VERDICT, now

NODE_FIRST_SECONDS: Final = 0.1  # a responsive node stops the job itself before this
TELL_SECONDS: Final = 1.0
TELL_SECONDS_MIN: Final = 0.02
SAME_SECONDS: Final = 0.002  # the clock of leases counts in milliseconds
READ_BYTES: Final = 4096 * VERDICT.size


class LeaseOver(Exception):
    """The lease was not renewed in time, so the worker process of the job was killed. The job
    itself did not fail."""


class KillReason(Enum):
    """Why the watchdog killed a worker process, if it did."""

    NONE = "none"
    LEASE = "lease"
    TIMEOUT = "timeout"


@dataclass(slots=True)
class Watched:
    """One job in a worker process. `verdict` is known when it is no longer watched."""

    verdict: KillReason = KillReason.NONE


class Watchdog:
    """Watches all worker processes of one pool. `lease_seconds`: the minimum remaining time of the
    leases of their jobs."""

    def __init__(self, lease_seconds: Callable[[], float]) -> None:
        self._lease_seconds = lease_seconds
        self._lease_told = 0.0
        self._ends: dict[int, float] = {}
        self._verdicts: dict[int, KillReason] = {}
        self._process: subprocess.Popen[bytes] | None = None
        self._has_work = trio.Event()

    def start(self) -> None:
        """Start the process unless it runs. Raises `OSError`."""
        if self._process is not None and self._process.poll() is None:
            return
        self.close()
        self._process = process = subprocess.Popen(
            [python_executable(), "-I", "-S", watchdog_process.__file__],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,  # signals of the terminal to the node do not reach it
        )
        for pipe in (process.stdin, process.stdout):
            assert pipe is not None
            os.set_blocking(pipe.fileno(), False)
        self._lease_told = 0.0
        self._tell_lease()
        for group, end in self._ends.items():
            self._tell(group, end)

    def close(self) -> None:
        """End the process. No job may be watched any more."""
        process, self._process = self._process, None
        if process is not None:
            with process:  # closes its pipes and waits for it
                process.kill()

    @contextmanager
    def watching(self, group: int, timeout: float | None) -> Generator[Watched]:
        """Kill this process group after `timeout` seconds or when the lease ends, while the block
        runs.

        The block must not wait for the leader of the group: its number could be reused.
        """
        watched = Watched()
        end = math.inf if timeout is None else now() + timeout + NODE_FIRST_SECONDS
        self._verdicts.pop(group, None)
        self._ends[group] = end
        self._tell_lease()
        self._tell(group, end)
        self._has_work.set()
        try:
            yield watched
        finally:
            del self._ends[group]
            self._tell(group, IDLE)
            self._read_verdicts()
            watched.verdict = self._verdicts.pop(group, KillReason.NONE)

    async def renew(self) -> None:
        """Send the end of the leases to the process while a job runs, more often when little time
        is left."""
        while True:
            if not self._ends:
                self._has_work = trio.Event()
            await self._has_work.wait()
            with suppress(OSError):  # the next job reports it, and this tries again
                self.start()
            self._tell_lease()
            left = self._lease_told - now()
            await trio.sleep(min(TELL_SECONDS, max(TELL_SECONDS_MIN, left / 4)))

    def _tell_lease(self) -> None:
        end = now() + self._lease_seconds()  # reading the clock first never gives too late an instant
        if abs(end - self._lease_told) > SAME_SECONDS:
            self._lease_told = end
            self._tell(LEASE, end)

    def _tell(self, group: int, end: float) -> None:
        if self._process is None:
            return  # it could not be started, and `renew` tries again
        assert self._process.stdin is not None
        try:
            os.write(self._process.stdin.fileno(), ORDER.pack(group, end))
        except OSError:  # it is dead or stuck: `start` makes another one
            self._process.kill()

    def _read_verdicts(self) -> None:
        if self._process is None:
            return
        assert self._process.stdout is not None
        with suppress(BlockingIOError):
            for group, is_lease in VERDICT.iter_unpack(os.read(self._process.stdout.fileno(), READ_BYTES)):
                self._verdicts[group] = KillReason.LEASE if is_lease else KillReason.TIMEOUT
