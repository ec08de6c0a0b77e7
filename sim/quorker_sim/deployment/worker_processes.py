"""Simulates the worker processes in which a worker runs its sync tasks [T3].

A worker process is no part of its worker, so it continues while the worker is frozen or blocked.
Its outcome then waits in its pipe. The worker kills the process at its timeout, and whenever it
stops the job. If the worker cannot, the watchdog does, at the last deadline that it was sent. The
death of the worker ends all its processes.

Production's `Watchdog` decides which deadlines are sent, and when. That matters, because a worker
can freeze after a renewal and before it has told the watchdog.
"""

# pyright: reportPrivateUsage=false

import math
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from unittest.mock import patch

import trio

from quorker.worker import watchdog
from quorker.worker.watchdog import KillReason, Watchdog
from quorker.worker.watchdog_process import IDLE, LEASE
from quorker_sim.stack_engine.process import Process
from quorker_transport.machine import REAL, running_on


def simulated_watchdog_clock() -> AbstractContextManager[object]:
    """Let each `Watchdog` read the simulated time during the block."""
    return patch.object(watchdog, "now", trio.current_time)


@dataclass(slots=True)
class _Child:
    token: int
    done_at: float
    on_end: Callable[[KillReason], None]
    life: trio.CancelScope = field(default_factory=trio.CancelScope)
    has_ended: trio.Event = field(default_factory=trio.Event)
    reason: KillReason = KillReason.TIMEOUT  # unless it ends before its worker stops waiting


class WorkerProcesses(Watchdog):
    """Runs the worker processes of one worker. `renew` must run beside them. The token of a job
    stands for the id of its process."""

    def __init__(self, worker: Process, lease_seconds: Callable[[], float]) -> None:
        super().__init__(lease_seconds)
        self.alive: dict[int, _Child] = {}
        self._worker = worker
        self._deadlines: dict[int, float] = {}  # as the watchdog process knows them

    async def run(
        self, token: int, seconds: float, timeout: float | None, on_end: Callable[[KillReason], None]
    ) -> KillReason:
        """Work for this long in a process, and return why it was killed, if it was. `on_end` gets
        that answer when the process ends, unless its worker kills it."""
        child = self.alive[token] = _Child(token, trio.current_time() + seconds, on_end)
        self.watch(token, timeout or math.inf)
        with running_on(REAL):  # The scheduler holds back the tasks of a frozen machine.
            self._worker.world.nursery.start_soon(self._live, child)
        try:
            with trio.move_on_after(timeout or math.inf):
                await child.has_ended.wait()
        finally:
            child.life.cancel()
            self.alive.pop(token, None)
            self.unwatch(token)
        return child.reason

    async def _live(self, child: _Child) -> None:
        with child.life:
            while child.token in self.alive and not self._worker.is_dead:
                now = trio.current_time()
                ends = {
                    KillReason.NONE: child.done_at,
                    KillReason.LEASE: self._deadlines[LEASE],
                    KillReason.TIMEOUT: self._deadlines[child.token],
                }
                reason = min(ends, key=ends.__getitem__)
                if now >= ends[reason]:
                    self._end(child, reason)
                else:
                    await trio.sleep_until(ends[reason])

    def _end(self, child: _Child, reason: KillReason) -> None:
        del self.alive[child.token]
        child.reason = reason
        with running_on(self._worker.machine), self._worker.judging():
            child.on_end(reason)
        child.has_ended.set()

    # ------------------------------------------------------------------ in place of the pipes

    def start(self) -> None:
        """Start no real process."""

    def _send(self, group: int, end: float) -> None:
        if group != LEASE and end == IDLE:
            del self._deadlines[group]
        else:
            self._deadlines[group] = end
