"""Checks the arguments of `Races`. Each function raises `InvalidInput`."""

import inspect
from collections.abc import Callable
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.faults import Step
from quorker_sim.cases.units import duration_text
from quorker_sim.harness.injection import Duration, read_duration
from quorker_sim.programs.processes.named_programs import named_function
from quorker_sim.programs.programs import Programs
from quorker_sim.world.units import MS, SECOND

SETTLE_MIN_NS = 10 * MS
SETTLE_MAX_NS = 120 * SECOND
BY_NAME: Final = 'pass a dict with a name for each call, as in {"redeem": function}'


def checked_programs(programs: object) -> Programs:
    if not isinstance(programs, Programs):
        raise InvalidInput(
            f'programs is {programs!r:.80}: pass Programs({{"web": ..., "db": Postgres(...)}})'
        )
    if Step.BEFORE_STATEMENT not in programs.steps:
        raise InvalidInput(
            "Races needs a Postgres host, because it holds statements there and compares the rows: "
            'add "db": Postgres(...) to Programs, or write a Workload for a Simulation'
        )
    return programs


def checked_function(what: str, function: object) -> Callable[..., object]:
    if isinstance(function, str):
        return named_function(function)
    if (
        not callable(function)
        or inspect.isgeneratorfunction(function)
        or inspect.isasyncgenfunction(function)
    ):
        raise InvalidInput(
            f'{what} is {function!r:.80}: pass a function without `yield`, or "module:function"'
        )
    return function


def checked_calls(calls: Any) -> dict[str, Callable[..., object]]:
    if not (hasattr(calls, "items") or type(calls) in (list, tuple)) or not calls:
        raise InvalidInput(f"calls is {calls!r:.80}: pass a list or a dict with at least one function")
    found: dict[str, Callable[..., object]] = {}
    pairs = calls.items() if hasattr(calls, "items") else ((None, each) for each in calls)
    for given, each in pairs:
        function = checked_function("a call", each)
        name = getattr(function, "__name__", "") if given is None else given
        if not isinstance(name, str) or not name.isprintable() or name in ("", "<lambda>"):
            raise InvalidInput(f"the call {each!r:.80} has the unusable name {name!r:.80}: {BY_NAME}")
        if name in found:
            raise InvalidInput(f"two calls have the name {name!r}: {BY_NAME}")
        found[name] = function
    return found


def checked_accept(accept: Any) -> tuple[str, ...]:
    if type(accept) not in (list, tuple) or not all(isinstance(each, str) and each for each in accept):
        raise InvalidInput(f'accept is {accept!r:.80}: pass a list of texts, such as ["customer.last_login"]')
    return tuple(accept)


def checked_retried(
    retried: Any, calls: dict[str, Callable[..., object]], crashes: object
) -> tuple[str, ...]:
    if type(crashes) is not bool:
        raise InvalidInput(f"crashes is {crashes!r:.80}: it must be True or False")
    if type(retried) not in (list, tuple):
        raise InvalidInput(f"retried is {retried!r:.80}: pass a list of calls, such as {[*calls][:1]}")
    for each in (each for each in retried if each not in [*calls, *calls.values()]):
        raise InvalidInput(f"retried has {each!r:.80}, which is no call; one of: {', '.join(calls)}")
    if retried and not crashes:
        raise InvalidInput("retried has no effect with crashes=False: leave one of them out")
    return tuple(name for name, function in calls.items() if name in retried or function in retried)


def checked_settle(settle: Duration) -> int:
    if not SETTLE_MIN_NS <= (settle_ns := read_duration(settle, "settle")) <= SETTLE_MAX_NS:
        given, least, most = map(duration_text, (settle_ns, SETTLE_MIN_NS, SETTLE_MAX_NS))
        raise InvalidInput(f"settle is {given}: it must be from {least} to {most}")
    return settle_ns
