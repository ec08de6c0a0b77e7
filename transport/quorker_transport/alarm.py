"""Lets a task sleep until a deadline that other tasks can bring forward."""

import trio

from quorker_core.timing import NEVER
from quorker_transport.clock import monotonic_ms


class Alarm:
    """Wakes one task at the earliest time that was set since it last rang.

    Setting a later time has no effect. Most deadlines are postponed again and again, such as the
    election timeout by each heartbeat, so it is cheaper to wake once at the old time and set the
    new time then.
    """

    def __init__(self) -> None:
        self.at_ms = NEVER  # on the monotonic clock
        self._sleep: trio.CancelScope | None = None

    def set(self, at_ms: int) -> None:
        """Ring at this time at the latest."""
        if at_ms < self.at_ms:
            self._schedule(at_ms)

    def _schedule(self, at_ms: int) -> None:
        now_ms = monotonic_ms()
        self.at_ms = max(at_ms, now_ms + 1)  # A deadline in the past must not cause a busy loop.
        if self._sleep is not None:
            deadline = trio.current_time() + (self.at_ms - now_ms) / 1000
            self._sleep.deadline = min(self._sleep.deadline, deadline)

    async def wait(self) -> int:
        """Wait until the alarm rings, and return by how many milliseconds this task is late."""
        with trio.CancelScope() as self._sleep:
            if self.at_ms != NEVER:
                self._schedule(self.at_ms)
            await trio.sleep_forever()
        due_ms, self.at_ms = self.at_ms, NEVER
        self._sleep = None
        return max(0, monotonic_ms() - due_ms)
