"""Checks of option values. Errors are `InvalidInput` with the value and what to write."""

import getpass
import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final, Literal, TypeAlias
lazy import platform

from quorker_core.durations import SECOND_NS, exact_nanoseconds
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.records.lifecycle import STATES
from quorker_core.packing import UserValue
from quorker_core.timing import LEASE_SECONDS
from quorker_transport.machine import this_machine

Duration: TypeAlias = float | timedelta | str
"""Seconds, a timedelta, or text such as "250ms", "90s", "10 min", "1h30m" or "7d"."""


def parse_duration(text: str) -> float | None:
    """Return the seconds that a text stands for, or None if the text is not a duration. A number
    without a unit counts seconds. The caller checks the range."""
    nanoseconds = exact_nanoseconds(text)
    if nanoseconds is not None:
        return float(nanoseconds / SECOND_NS)
    try:
        return float(text)
    except ValueError:
        return None


def milliseconds(value: Duration, what: str) -> int:
    """Return a duration as whole milliseconds. `what` names the option in the error."""
    return round(in_seconds(value, what) * 1000)


def in_seconds(value: Duration, what: str) -> float:
    """Return a duration as seconds. `what` names the option in the error."""
    seconds: UserValue = value
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif isinstance(value, str):
        seconds = parse_duration(value)
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
    if not is_number or not 0 <= seconds * 1000 <= bounds.DURATION_MAX:  # NaN fails both comparisons.
        given = f"{value:g}" if isinstance(value, float) else repr(value)
        raise InvalidInput(
            f'{what} is {given}: give seconds or a duration such as "90s", "10m" or "1h30m" (the units are '
            f"ms, s, m, h and d), from 0 to {bounds.DURATION_MAX // 1000} s"
        )
    return float(seconds)


def read_lease(lease: Duration | None) -> float | None:
    """Return the length of a lease in seconds, or None for the default. Raises `InvalidInput`."""
    if lease is None:
        return None
    seconds = in_seconds(lease, "lease")
    (low, high) = LEASE_SECONDS
    if not low <= seconds <= high:
        raise InvalidInput(f"lease is {seconds:g} s: give {low} s to {high // 3600} hours")
    return seconds


_SECONDS_MAX: Final = bounds.DURATION_MAX / 1000


def timeout_in_seconds(timeout: Duration) -> float:
    """Return how long a call waits for jobs. Every number is allowed here: `math.inf` waits as long
    as possible, and a deadline that has passed does not wait."""
    if isinstance(timeout, int | float):
        if 0 <= timeout <= _SECONDS_MAX:
            return timeout
        if not math.isnan(timeout):
            return min(max(timeout, 0.0), _SECONDS_MAX)
    return in_seconds(timeout, "timeout")


def instant_ms(value: datetime, what: str) -> int:
    """Return an aware datetime as milliseconds since the epoch."""
    given: UserValue = value
    if not isinstance(given, datetime):
        raise InvalidInput(f"{what}={value!r}: write a datetime, as in datetime(2027, 1, 1, tzinfo=UTC)")
    if value.utcoffset() is None:
        raise InvalidInput(f"{what}={value!r} has no time zone: write datetime(..., tzinfo=UTC)")
    if value.timestamp() < 0:
        raise InvalidInput(f"{what}={value!r}: give one from 1970 on")
    return round(value.timestamp() * 1000)


def start_instant(delay: Duration | None, at: datetime | None) -> tuple[int | None, int]:
    """Return `at_wt` and `delay_ms` for a command. Exactly one of `delay` and `at` must be
    given."""
    if (delay is None) == (at is None):
        raise InvalidInput(
            'give either delay= (a duration, such as 90 or "10m") or at= (a time with its zone)'
        )
    if at is not None:
        return instant_ms(at, "at"), 0
    assert delay is not None
    return None, milliseconds(delay, "delay")


JobState: TypeAlias = Literal[
    "Enqueued", "Scheduled", "Awaiting", "Processing", "Succeeded", "Failed", "Deleted", "Quarantined"
]


def checked_states(what: str, given: str | Sequence[str]) -> tuple[str, ...]:
    """Return the given state names with their proper capitalization. Raises `InvalidInput` for an
    unknown state."""
    names = (given,) if isinstance(given, str) else tuple(given)
    unknown = [name for name in names if str(name).capitalize() not in STATES]
    if unknown:
        raise InvalidInput(f"{what}: there is no state {unknown[0]!r}: write {', '.join(STATES)}")
    return tuple([name.capitalize() for name in names])


def checked_option[T](what: str, value: object, check: bounds.Check[T]) -> T:
    """Return `value` if it passes `check`, one of the store's checks for command fields. Otherwise
    raise `InvalidInput`, in which `what` names the option."""
    try:
        return check(value)
    except BadCommand as error:
        raise InvalidInput(f"{what}={value!r}: {error.reason}") from None


def items_of(what: str, given: object, *, may_be_hidden: bool = False) -> tuple[UserValue, ...]:
    """Return the items of a list. Text is refused, although Python would take its letters for
    items."""
    if isinstance(given, Iterable) and not isinstance(given, (str, bytes, type)):
        return tuple(given)  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType]  # The items have unknown types.
    shown = given.__name__ if isinstance(given, type) else _quoted(given, may_be_hidden)
    raise InvalidInput(f"{what}={shown}: write a list, [{shown}]")


def mapping_of(what: str, given: object, *, may_be_hidden: bool = False) -> Mapping[UserValue, UserValue]:
    if isinstance(given, Mapping):
        return given  # pyright: ignore[reportUnknownVariableType]  # The items have unknown types.
    raise InvalidInput(f'{what}={_quoted(given, may_be_hidden)}: write a dict, as in {{"name": "value"}}')


def _quoted(given: object, may_be_hidden: bool) -> str:
    return "..." if may_be_hidden else repr(given)


_AUTHOR: Final = bounds.text("author", 0, bounds.NAME_CHARS_MAX)


def reason_and_author(reason: str, author: str | None) -> tuple[str, str]:
    """Check and return the reason and the author of a pause. The author defaults to USER@HOST."""
    return checked_option("reason", reason, bounds.REASON), author_or_default(author)


def author_or_default(author: str | None) -> str:
    """Return the given name, or USER@HOST of this process."""
    if author is not None:
        return checked_option("author", author, _AUTHOR)
    if simulated := this_machine().author:
        return simulated
    try:
        user = getpass.getuser()
    except OSError, KeyError:  # In some containers, the user has no name.
        user = "somebody"
    return f"{user}@{platform.node()}"[: bounds.NAME_CHARS_MAX]


def shortened(text: str, width: int) -> str:
    return text if len(text) <= width else text[: width - 1] + "…"
