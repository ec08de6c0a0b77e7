"""Implements the event queue of a simulated world: simpy's, with cheaper events.

Time is true time in nanoseconds. Frequent events, such as deliveries and timers, are slotted `Call`
objects. Rare ones can be simpy processes.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from inspect import unwrap
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import simpy

US: Final = 1_000
MS: Final = 1_000_000
SECOND: Final = 1_000_000_000


class Call:
    """Represents an event that calls `function(call)`. It carries `payload`."""

    __slots__ = ("callbacks", "payload")

    _ok: Final = True  # what simpy looks for in an event that it has processed

    def __init__(self, function: Callable[[Any], None], payload: object) -> None:
        self.callbacks = (function,)
        self.payload: Any = payload


class Timeline(simpy.Environment):
    """Extends simpy's environment to keep the time in the attribute `now`, which is faster than a
    property."""

    # simpy allows floats; only integers are ever scheduled here
    now: int  # pyright: ignore[reportIncompatibleMethodOverride]  # simpy's is a property, a call each time
    if not TYPE_CHECKING:
        now = 0
        _now = property(attrgetter("now"), lambda self, now: setattr(self, "now", now))


class Kernel(Timeline):
    """Holds the true time and all future events. Simultaneous events run by `rank`, and then in the
    order of scheduling."""

    _queue: list[Any]  # of (when, rank, serial number, event), as simpy keeps it

    def __init__(self) -> None:
        super().__init__(0)
        self._stopped = False

    def after(
        self, delay_ns: int, function: Callable[[Call], None], payload: object = None, rank: int = 1
    ) -> None:
        heappush(self._queue, (self.now + delay_ns, rank, next(self._eid), Call(function, payload)))

    def latest(self, *functions: Callable[[Call], None]) -> int:
        """Return when the last scheduled call of these functions runs, or now."""
        # A story wraps whatever is planned.
        planned = [
            at
            for at, _, _, event in self._queue
            if type(event) is Call and unwrap(event.callbacks[0]) in functions
        ]
        return max(planned, default=self.now)

    def reschedule(self, planned_ns: int, at_ns: int) -> None:
        """Move all events that are planned for `planned_ns` to the time `at_ns`."""
        self._queue[:] = [(at_ns, *each[1:]) if each[0] == planned_ns else each for each in self._queue]
        heapify(self._queue)

    def run_until_stopped(self, events_max: int) -> bool:
        """Run events until one calls `stop`. Return False if that did not happen within
        `events_max` events."""
        self._stopped = False
        queue = self._queue
        for _ in range(events_max):
            event = queue[0][3]
            if type(event) is Call:
                self.now = heappop(queue)[0]
                event.callbacks[0](event)
            else:
                self.step()
            if self._stopped:
                return True
        return False

    def stop(self) -> None:
        """Ends `run_until_stopped` after this event."""
        self._stopped = True
