"""Makes the clocks of `time` and `datetime` follow the host, in programs and their libraries."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from datetime import UTC, date, datetime, tzinfo
from functools import partial
from typing import Any, Final

from quorker_sim.framework.programs.immutable_types import replaced_methods
from quorker_sim.framework.programs.processes.process import count_call, current, here
from quorker_sim.framework.programs.time.standstill import LOOKS
from quorker_sim.world.units import SECOND

OF_WALL: Final = [getattr(time, name) for name in ("CLOCK_REALTIME", "CLOCK_TAI") if hasattr(time, name)]


def _wall_seconds() -> float:
    return _in_seconds(True, None)


def _in_ns(is_wall: bool, _: object) -> int:
    count_call(LOOKS)
    return here().time_ns() if is_wall else here().machine.monotonic_ns()


def _in_seconds(is_wall: bool, real: object) -> float:
    return _in_ns(is_wall, real) / SECOND


def _of_clock(read: Callable[[bool, object], float], real: object, clock: int) -> float:
    return read(clock in OF_WALL, real)


def _from_seconds(real: Any, seconds: float | None = None, /) -> Any:
    return real(_wall_seconds() if seconds is None else seconds)


def _formatted(arguments: int, real: Any, /, *args: Any) -> Any:
    """Replace a function whose last argument is the current local time by default."""
    return real(*args) if len(args) >= arguments else real(*args, time.localtime())


OF_TIME: Final[dict[str, Callable[..., Any]]] = {
    "time": partial(_in_seconds, True),
    "time_ns": partial(_in_ns, True),
    **dict.fromkeys(("monotonic", "perf_counter"), partial(_in_seconds, False)),
    **dict.fromkeys(("monotonic_ns", "perf_counter_ns"), partial(_in_ns, False)),
    "clock_gettime": partial(_of_clock, _in_seconds),
    "clock_gettime_ns": partial(_of_clock, _in_ns),
    **dict.fromkeys(("gmtime", "localtime", "ctime"), _from_seconds),
    "asctime": partial(_formatted, 1),
    "strftime": partial(_formatted, 2),
}
"""Holds the replacements of the functions of `time`. Each gets the real function first."""


def _now(kind: type[datetime], tz: tzinfo | None = None) -> datetime:
    return kind.fromtimestamp(_wall_seconds(), tz)


def _utcnow(kind: type[datetime]) -> datetime:
    return _now(kind, UTC).replace(tzinfo=None)


def _today(kind: type[date]) -> date:
    return kind.fromtimestamp(_wall_seconds())


def _switch(owner: type, name: str, simulated: Callable[..., Any]) -> dict[str, object]:
    real = vars(owner)[name]

    def method(kind: type, /, *args: Any, **named: Any) -> Any:
        return (real if current() is None else simulated)(kind, *args, **named)

    method.__name__ = name
    method.__qualname__ = real.__qualname__
    return {name: classmethod(method)}


@contextmanager
def simulated_dates() -> Generator[None]:
    """Replace the methods of `datetime` and `date` that read the clock in C."""
    of_datetime = _switch(datetime, "now", _now) | _switch(datetime, "utcnow", _utcnow)
    with replaced_methods(datetime, of_datetime), replaced_methods(date, _switch(date, "today", _today)):
        yield
