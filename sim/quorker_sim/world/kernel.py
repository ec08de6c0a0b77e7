"""Provides the simpy environment of a simulated world. Time is true time, in whole nanoseconds.

Whatever proceeds in steps of its own is an ordinary simpy process: each phase of a run, each fault
and each operation. Add yours with `kernel.process(generator)`.

Messages, timers and disk writes are nearly all events of a run, and each is a single call. They use
`SimKernel.after`, which puts a slotted `Callback` directly into simpy's queue. That needs simpy's
private `_queue`, `_eid`, `_now` and `_ok`, and so does looking into the queue, for which simpy has
no interface. No other module touches them, and this module refuses to load if they have changed.
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from inspect import unwrap
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, cast

from quorker_core.errors import ConfigurationError
from quorker_core.optional import installed_by

with installed_by("quorker[sim]"):
    import simpy
    from simpy.core import SimTime
    from simpy.events import NORMAL, EventPriority

BEFORE_ALL: Final = EventPriority(-1)


class Callback:
    """Represents a scheduled event that calls `function` with the event itself, which carries
    `payload`."""

    __slots__ = ("callbacks", "payload")

    _ok: Final = True  # simpy reads this from every event that it has processed

    def __init__(self, function: Callable[[Callback], None], payload: object) -> None:
        self.callbacks = (function,)
        self.payload: Any = payload


class SimKernel(simpy.Environment):
    """Holds the true time and all future events. Simultaneous events run by `rank`, which is
    simpy's priority, and then in the order of scheduling."""

    _queue: list[Any]  # simpy's heap of (time, priority, serial number, event)

    # The time is read several times for each event, so it is an attribute instead of a property.
    now: int  # pyright: ignore[reportIncompatibleMethodOverride]
    if not TYPE_CHECKING:
        now = 0
        _now = property(attrgetter("now"), lambda self, now: setattr(self, "now", now))

    def until(self, at_ns: int) -> simpy.Timeout:
        """Return an event that happens at the time `at_ns`, or now if that has passed."""
        return self.timeout(max(0, at_ns - self.now))

    def schedule(self, event: simpy.Event, priority: EventPriority = NORMAL, delay: SimTime = 0) -> None:
        """Schedule an event. The failure of a process comes before all other events, so that a run
        ends exactly where a guarantee breaks."""
        has_failed = isinstance(event, simpy.Process) and not event.ok
        super().schedule(event, BEFORE_ALL if has_failed else priority, round(delay))

    def after(
        self, delay_ns: int, function: Callable[[Callback], None], payload: object = None, rank: int = 1
    ) -> None:
        """Call `function` after a delay, like a cheap `timeout` for which nothing can wait."""
        heappush(self._queue, (self.now + delay_ns, rank, next(self._eid), Callback(function, payload)))

    def latest(self, *functions: Callable[[Callback], None]) -> int:
        """Return when the last scheduled call of these functions runs, or now."""
        # A run that records its events wraps each scheduled function, so compare the unwrapped
        # ones.
        planned = [
            at
            for at, _, _, event in self._queue
            if type(event) is Callback and unwrap(event.callbacks[0]) in functions
        ]
        return max(planned, default=self.now)

    def reschedule(self, planned_ns: int, at_ns: int) -> None:
        """Move all events that are planned for `planned_ns` to the time `at_ns`."""
        self._queue[:] = [(at_ns, *each[1:]) if each[0] == planned_ns else each for each in self._queue]
        heapify(self._queue)

    def finish(self, process: simpy.Process, events_max: int) -> bool:
        """Run events until `process` returns. Return False if that takes over `events_max` events.

        Unlike `run`, this processes no other event of the last instant.
        """
        queue = self._queue
        for _ in range(events_max):
            event = queue[0][3]
            if type(event) is Callback:
                self.now = heappop(queue)[0]  # pyright: ignore[reportIncompatibleMethodOverride]
                event.callbacks[0](event)
                continue
            self.step()
            if process.triggered and process.ok:
                return True
        return False

    def step(self) -> None:
        """Process the next event. If a process has failed, raise its error instead of a copy."""
        event = self._queue[0][3] if self._queue else None
        try:
            super().step()
        except Exception:
            if not isinstance(event, simpy.Event) or event.ok or event.defused:
                raise
            error = _original(cast("BaseException", event.value))
            raise error from error.__cause__


def when_processed(event: simpy.Event, act: Callable[[], None]) -> None:
    """Call `act` when the event is processed, before any process that waits for it continues."""
    event.callbacks.insert(0, lambda _: act())  # pyright: ignore[reportUnknownMemberType, reportUnknownLambdaType]


def ignore(*_: object) -> None:
    """Do nothing. This is the default for callbacks."""


def _original(error: BaseException) -> BaseException:
    """Return the error as it was first raised. simpy gives a copy to each process that waits."""
    cause = error.__cause__
    return _original(cause) if isinstance(cause, type(error)) and cause.args == error.args else error


def require_known_simpy() -> None:
    """Raise `ConfigurationError` unless simpy orders and runs events as the kernel assumes. This is
    no `assumption`, because the playground has no `quorker_transport`."""
    try:
        is_known = _events_of_a_trial() == [("urgent", 5), ("timeout", 5), ("later", 5), ("last", 7)]
    except Exception:  # noqa: BLE001  # A changed private API may raise anything.
        is_known = False
    if not is_known:
        raise ConfigurationError(
            f"a simulation cannot run, because its events could happen in a wrong order: quorker relies on "
            f"simpy's queue of events, which works differently in simpy {simpy.__version__}. Upgrade quorker, "
            f"or return to the previous version of simpy"
        )


def _events_of_a_trial() -> list[tuple[str, int]]:
    kernel = SimKernel()
    happened: list[tuple[str, int]] = []

    def note(event: Callback) -> None:
        happened.append((event.payload, kernel.now))

    kernel.after(7, note, "last")
    when_processed(kernel.timeout(5), lambda: happened.append(("timeout", kernel.now)))
    kernel.after(5, note, "later")
    kernel.after(5, note, "urgent", rank=0)
    for _ in range(4):
        kernel.step()
    return happened


require_known_simpy()
