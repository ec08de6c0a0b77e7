"""Gives each process its own signal handlers and timers, which follow the simulated clock.

The real timers are never set or cancelled, because they belong to the test: pytest-timeout uses the
alarm, and pytest uses the watchdog of `faulthandler`. A timer is a task of its process, so it is
late while the process is paused, and it dies with the process.
"""

import errno
import math
import operator
import os
import signal
import threading
from collections.abc import Callable, Iterable
from contextvars import Context
from functools import partial
from typing import Any, Final

import trio

from quorker_sim.programs.network.sockets import waitable_of
from quorker_sim.programs.processes.process import ProgramProcess, here
from quorker_sim.programs.threading.switching import wait_until, wake
from quorker_sim.programs.time.timeouts import duration_of
from quorker_sim.stack_engine.threads import in_loop, is_simulated_thread
from quorker_sim.stories.events import EventKind

ITIMER_REAL: Final = 0  # These are as in the module `signal`, which lacks them on Windows.
CPU_TIMERS: Final = {1: "ITIMER_VIRTUAL", 2: "ITIMER_PROF"}
ALARM = "alarm"
WATCHDOG = "watchdog"


class _Timer:
    """Calls `ring` after `seconds`, and then after each `interval` unless that is 0."""

    def __init__(self, seconds: float, interval: float, ring: Callable[[], None]) -> None:
        self._now = here().world.seconds
        self._interval = interval
        self._ring = ring
        self._due = self._now() + duration_of(seconds)
        self.scope = trio.CancelScope()

    async def run(self) -> None:
        with self.scope:
            while self._due < math.inf:
                await trio.sleep_until(self._due)
                await trio.lowlevel.checkpoint_if_cancelled()
                self._due = self._now() + duration_of(self._interval or None)
                self._ring()

    def reading(self) -> tuple[float, float]:
        """Return the seconds that are left, in whole microseconds as on Linux, and the interval."""
        left = 0.0 if self._due == math.inf else max(round(self._due - self._now(), 6), 1e-6)
        return left, float(self._interval)


def _set_timer(name: str, timer: _Timer | None) -> None:
    process = here()
    if before := process.timers.pop(name, None):
        in_loop(before.scope.cancel)
    if timer is not None:
        process.timers[name] = timer
        in_loop(lambda: Context().run(process.spawn, timer.run))


def _getitimer(which: int, /) -> tuple[float, float]:
    if which != ITIMER_REAL and which not in CPU_TIMERS:
        raise signal.ItimerError(errno.EINVAL, os.strerror(errno.EINVAL))
    timer: _Timer | None = here().timers.get(ALARM) if which == ITIMER_REAL else None
    return (0.0, 0.0) if timer is None else timer.reading()


def _setitimer(which: int, seconds: float, interval: float = 0.0, /) -> tuple[float, float]:
    process = here()
    before = _getitimer(which)
    if not (seconds >= 0 and interval >= 0):
        raise signal.ItimerError(errno.EINVAL, os.strerror(errno.EINVAL))
    if which == ITIMER_REAL:
        if seconds and process.is_client and is_simulated_thread():  # A call is its own main thread.
            process.main_thread.thread = threading.current_thread()
        _set_timer(ALARM, _Timer(seconds, interval, partial(_on_alarm, process)) if seconds else None)
    elif seconds:
        process.errors.evidence.suspicions.setdefault(
            "timer of CPU time",
            f"{process.name} sets the timer {CPU_TIMERS[which]}, which never expires, because simulated "
            "code takes no CPU time: to test its handler, use ITIMER_REAL",
        )
    return before


def _alarm(seconds: int, /) -> int:
    left, _ = _setitimer(ITIMER_REAL, max(operator.index(seconds), 0))
    return max(int(left + 0.5), 1) if left else 0


def _on_alarm(process: ProgramProcess) -> None:
    number = signal.SIGALRM
    if process.is_dead:
        return
    if not callable(process.handlers.get(number)):
        process.on_signal(number)
    else:
        process.send_signal(number)


def _dump_traceback_later(timeout: float, repeat: bool = False, file: Any = None, exit: bool = False) -> None:  # noqa: A002  # the names of the standard library
    process = here()
    if timeout <= 0:
        raise ValueError("timeout must be greater than 0")

    def ring() -> None:
        process.note(EventKind.NOTE, f"reaches the timeout of faulthandler after {timeout:g} s")
        if exit:
            process.on_uncaught(SystemExit(1))

    _set_timer(WATCHDOG, _Timer(timeout, timeout if repeat else 0, ring))


def _wait_for_signal(what: str, accepted: Iterable[int], timeout: float | None) -> int | None:
    """Return a signal of `accepted`, which then has no other effect. If `accepted` is empty, return
    any signal after its handler has run."""
    numbers = frozenset(accepted)
    waiters = here().signal_waiters
    arrived = list[int]()

    def on_signal(number: int) -> None:
        arrived.append(number)
        wake(on_signal)

    waiters[on_signal] = numbers
    try:
        return arrived[0] if wait_until(lambda: bool(arrived), on_signal, what, timeout) else None
    finally:
        del waiters[on_signal]


def _pause() -> None:
    _wait_for_signal("signal.pause", (), None)


def _sigwait(numbers: Iterable[int], /) -> int | None:
    return _wait_for_signal("signal.sigwait", numbers, None)


def _sigtimedwait(numbers: Iterable[int], timeout: float | None = None, /) -> object:
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be non-negative")
    number = _wait_for_signal("signal.sigtimedwait", numbers, timeout)
    return None if number is None else vars(signal)["struct_siginfo"]((number, 0, 0, 0, 0, 0, 0))


def _set_handler(number: int, handler: object) -> object:
    before = _get_handler(number)
    here().handlers[number] = handler
    return before


def _get_handler(number: int) -> object:
    return here().handlers.get(number, signal.SIG_DFL)


def _set_wakeup_descriptor(number: int, /, **_: object) -> int:
    process = here()
    if number != -1 and waitable_of(process, number).getblocking():
        raise ValueError(f"the fd {number} must be in non-blocking mode")
    before = process.wakeup_descriptor
    process.wakeup_descriptor = number
    return before


SIGNALS: Final[dict[str, Callable[..., Any]]] = {
    "signal:signal": _set_handler,
    "signal:getsignal": _get_handler,
    "signal:set_wakeup_fd": _set_wakeup_descriptor,
    "signal:alarm": _alarm,
    "signal:setitimer": _setitimer,
    "signal:getitimer": _getitimer,
    "signal:pause": _pause,
    "signal:sigwait": _sigwait,
    **dict.fromkeys(("signal:sigwaitinfo", "signal:sigtimedwait"), _sigtimedwait),
    "faulthandler:dump_traceback_later": _dump_traceback_later,
    "faulthandler:cancel_dump_traceback_later": partial(_set_timer, WATCHDOG, None),
}
"""Holds the replacements by MODULE:NAME."""
