"""Makes the clocks of `time` and `datetime` follow a simulated machine.

`Programs`, `Hosts` and `@survives` share these replacements. Programs switch the functions with
all their others. The rest use `following`. `stored_clocks` reaches the functions that were stored
before the run.
"""

import sys
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from datetime import UTC, date, datetime, tzinfo
from functools import partial
from types import FrameType
from typing import Any, Final, NamedTuple, TypeAlias

from quorker.isolation import is_of_simulator
from quorker.isolation.immutable_types import replaced_methods
from quorker.isolation.imported_names import ImportedNames
from quorker.isolation.replacements import Replacements, replace
from quorker.isolation.stored_clocks import redirecting
from quorker.isolation.timed_uuids import VERSIONS, TimedUuids

ReadClock: TypeAlias = Callable[[bool, str], int]
"""Returns the nanoseconds of the wall clock, or else of the monotonic clock. The second argument
names the function that asks, such as "time.time"."""
Replacement: TypeAlias = Callable[..., Any]
SECOND: Final = 1_000_000_000
OF_WALL: Final = [getattr(time, name) for name in ("CLOCK_REALTIME", "CLOCK_TAI") if hasattr(time, name)]
NOT_SEARCHED: Final = sys.stdlib_module_names | {"trio", "_pytest", "quorker_transport"}
"""These packages time real waits, which would never end on a clock that stands still."""


def of_time(read: ReadClock) -> dict[str, Replacement]:
    """Return the replacements of the functions of `time`. Each gets the real function first."""

    def in_ns(is_wall: bool, name: str, _: object) -> int:
        return read(is_wall, f"time.{name}")

    def in_seconds(is_wall: bool, name: str, real: object) -> float:
        return in_ns(is_wall, name, real) / SECOND

    def of_clock(reading: Callable[[bool, str, object], float], name: str, real: object, clock: int) -> float:
        return reading(clock in OF_WALL, name, real)

    def from_seconds(name: str, real: Any, seconds: float | None = None, /) -> Any:
        return real(in_seconds(True, name, real) if seconds is None else seconds)

    def formatted(arguments: int, real: Any, /, *args: Any) -> Any:
        """Replace a function whose last argument is the current local time by default."""
        return real(*args) if len(args) >= arguments else real(*args, time.localtime())

    return {
        "time": partial(in_seconds, True, "time"),
        "time_ns": partial(in_ns, True, "time_ns"),
        **{name: partial(in_seconds, False, name) for name in ("monotonic", "perf_counter")},
        **{name: partial(in_ns, False, name) for name in ("monotonic_ns", "perf_counter_ns")},
        "clock_gettime": partial(of_clock, in_seconds, "clock_gettime"),
        "clock_gettime_ns": partial(of_clock, in_ns, "clock_gettime_ns"),
        **{name: partial(from_seconds, name) for name in ("gmtime", "localtime", "ctime")},
        "asctime": partial(formatted, 1),
        "strftime": partial(formatted, 2),
    }


def of_stored(read: ReadClock, sleep: Replacement, uuids: Callable[[], TimedUuids]) -> dict[str, Replacement]:
    """Return the replacements of all functions that `stored_clocks` redirects by name. `uuids`
    returns those of the calling process."""

    def new_uuid(version: str, _: object, /, *args: Any) -> Any:
        return getattr(uuids(), version)(*args)

    return {**of_time(read), "sleep": sleep, **{each: partial(new_uuid, each) for each in VERSIONS}}


@contextmanager
def simulated_dates(read: ReadClock, is_simulated: Callable[[], object]) -> Generator[None]:
    """Replace the methods of `datetime` and `date` that read the clock in C."""

    def now(kind: type[datetime], tz: tzinfo | None = None) -> datetime:
        return kind.fromtimestamp(read(True, "datetime.now") / SECOND, tz)

    def utcnow(kind: type[datetime]) -> datetime:
        return now(kind, UTC).replace(tzinfo=None)

    def today(kind: type[date]) -> date:
        return kind.fromtimestamp(read(True, "date.today") / SECOND)

    def switch(owner: type, name: str, simulated: Replacement) -> dict[str, object]:
        real = vars(owner)[name]

        def method(kind: type, /, *args: Any, **named: Any) -> Any:
            if is_simulated():
                return simulated(kind, *args, **named)
            return real.__get__(None, kind)(*args, **named)

        method.__name__ = name
        method.__qualname__ = real.__qualname__
        return {name: classmethod(method)}

    of_datetime = switch(datetime, "now", now) | switch(datetime, "utcnow", utcnow)
    with replaced_methods(datetime, of_datetime), replaced_methods(date, switch(date, "today", today)):
        yield


# ---------------------------------------------------------------------- outside of Programs


class Clock(NamedTuple):
    """Stands for the clocks of one simulated machine. Without `sleep`, `time.sleep` is real.
    `process` returns an object that stands for the calling process, which has its own UUIDs."""

    read: ReadClock
    sleep: Callable[[float], object] | None = None
    process: Callable[[], object] = lambda: None


FindClock: TypeAlias = Callable[[], Clock | None]
"""Returns the clock of the calling code, or None if that code is not simulated."""
_finder: Final = ContextVar[FindClock]("the finder of a simulated clock", default=lambda: None)
_uuids: Final = ContextVar[dict[int, tuple[object, TimedUuids]]]("each process with its UUIDs, by its id")
_IMPORTED: Final = ImportedNames(
    lambda name, _: not (name.partition(".")[0] in NOT_SEARCHED or is_of_simulator(name))
)


def _clock() -> Clock | None:
    return _finder.get()()


def _read(is_wall: bool, name: str) -> int:
    clock = _clock()
    assert clock is not None, "only simulated code gets here"
    return clock.read(is_wall, name)


def _sleep(real: Any, seconds: float) -> None:
    clock = _clock()
    sleep = real if clock is None or clock.sleep is None else clock.sleep
    sleep(seconds)


def _uuids_of_caller() -> TimedUuids:
    clock = _clock()
    assert clock is not None, "only simulated code gets here"
    process = clock.process()
    new = process, TimedUuids(partial(_read, True, "uuid"))
    return _uuids.get().setdefault(id(process), new)[1]


def _waits_for_process(caller: FrameType) -> bool:
    """`multiprocessing` waits for real processes, and would spin on a clock that stands still."""
    return str(caller.f_globals.get("__name__")).startswith("multiprocessing.")


def _switch(real: Any, simulated: Replacement) -> object:
    def call(*args: Any) -> Any:
        if _clock() is None or _waits_for_process(sys._getframe(1)):  # pyright: ignore[reportPrivateUsage]
            return real(*args)
        return simulated(real, *args)

    return staticmethod(call)  # Like the real function, it is not bound if a class stores it.


_OF_TIME: Final[dict[str, Replacement]] = {**of_time(_read), "sleep": _sleep}
_OF_STORED: Final = of_stored(_read, _sleep, _uuids_of_caller)


def _instead_of_stored(name: str, package: str) -> Replacement | None:
    times_real_waits = package in NOT_SEARCHED and name not in VERSIONS
    return None if times_real_waits or _clock() is None else _OF_STORED[name]


def _install(undo: ExitStack) -> None:
    undo.enter_context(redirecting(_instead_of_stored))
    by_name = {
        name: _switch(getattr(time, name), each) for name, each in _OF_TIME.items() if hasattr(time, name)
    }
    by_id = {id(getattr(time, name)): switch for name, switch in by_name.items()}
    for module, name, switch in [*_IMPORTED.find(by_id), *((time, *each) for each in by_name.items())]:
        replace(undo, module, name, switch)
    undo.enter_context(simulated_dates(_read, _clock))


_replacements: Final = Replacements(_install)


@contextmanager
def following(find_clock: FindClock) -> Generator[None]:
    """Let `time`, `datetime` and `uuid` read the clock that `find_clock` returns, during the block.
    That includes imported and stored functions. Other threads keep the real time."""
    with _replacements(), _finder.set(find_clock), _uuids.set({}):
        yield
