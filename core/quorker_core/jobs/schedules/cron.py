"""Computes the slots of a cron expression in a time zone, in milliseconds since the epoch.

Used only by the leader when it proposes, and to check what a user wrote. The result depends on the
time zone data of the machine, so nothing that is applied may use this module.

Five fields, six (seconds first), or one of the macros. When clocks change:

* Skipped times happen once, right after the gap. If the hour begins with `*`, they do not happen.
* Repeated times happen twice. If neither minute nor hour begins with `*`, they happen once.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from itertools import islice
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

from quorker_core.errors import InvalidInput

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND: Final = timedelta(seconds=1)
_MINUTE: Final = timedelta(minutes=1)
_DAY: Final = timedelta(days=1)

MACROS: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}


NAMES: Final = {
    "month": ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
    "day of week": ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"],
}
FIELDS: Final = {
    "second": (0, 59),
    "minute": (0, 59),
    "hour": (0, 23),
    "day of month": (1, 31),
    "month": (1, 12),
    "day of week": (0, 6),
}
"""Has the lowest and the highest value of each cron field."""
_PERIODS: Final = dict(zip(FIELDS, ("minute", "hour", "day", "month", "year", "week"), strict=True))
_RANGE: Final = re.compile(r"([0-9]{1,2}|[A-Z]{3})-([0-9]{1,2}|[A-Z]{3})(?:/([0-9]{1,2}))?")
_NEAR_A_DAY: Final = re.compile(r"L-[0-9]+W?|[0-9]+W")


class BadSchedule(InvalidInput):
    """The expression or the time zone is invalid, or the schedule has no next slot."""


def check(cron: str, zone: str) -> None:
    """Raise `BadSchedule` if a schedule cannot be evaluated on this machine, or is never due."""
    next_slot(cron, zone, 0)


def mistakes(cron: str) -> list[str]:
    """Describe the step values (`/n`) in a valid cron expression that are too large to have any
    effect.

    A step counts within its field, so `*/90` in the minutes means minute 0 of every hour. `*/60` is
    no mistake: it means the same, and that is what its author wants.
    """
    found: list[str] = []
    for name, part in zip(reversed(FIELDS), reversed(cron.upper().split()), strict=False):
        for term in part.split(","):
            values, _, step = term.partition("/")
            if step.isdecimal() and int(step) > _count_values(name, values):
                found.append(
                    f"cron {cron!r}: the step in {term} is larger than its range of the field {name!r}, so only "
                    f"the first value of that range matches. A step starts again in each "
                    f"{_PERIODS[name]}: for a longer interval, use every= instead of a cron expression"
                )
    return found


def _count_values(name: str, values: str) -> int:
    """Return how many values the range before a cron step (`/n`) has. A single value, as in `5/15`,
    counts as the whole range, like `*/15`."""
    first, last = FIELDS[name]
    size = last - first + 1
    found = _RANGE.fullmatch(values)
    if found is None:
        return size
    known = {text: value for value, text in enumerate(NAMES.get(name, ()), first)}
    begin, end = (int(text) if text.isdecimal() else known.get(text, first) for text in found.group(1, 2))
    return end - begin + 1 + (size if end < begin else 0)


def next_slot(cron: str, zone: str, after_wt: int) -> int:
    """Return the first slot after `after_wt`, or raise `BadSchedule`."""
    found = next(_slots(cron, zone, after_wt), None)
    if found is None:
        raise BadSchedule(f"cron {cron!r}: it never happens after {_shown(after_wt)}")
    return found


def slots(cron: str, zone: str, after_wt: int, until_wt: int, limit: int) -> list[int]:
    """Return up to `limit` slots in (after_wt, until_wt], ascending. Raises `BadSchedule`."""
    found: list[int] = []
    for slot in islice(_slots(cron, zone, after_wt), limit):
        if slot > until_wt:
            break
        found.append(slot)
    return found


def explain(cron: str) -> str:
    """Describe an expression in words: `At 02:30 every day`. Raises `BadSchedule`."""
    try:
        return CronSim(_normalized(cron), EPOCH).explain()
    except CronSimError as error:
        raise BadSchedule(f"cron {cron!r}: {error}") from error


def next_clock_change(zone: str, after_wt: int, until_wt: int) -> tuple[int, int] | None:
    """Return when the zone's offset first changes in this period and by how many milliseconds, or
    None. Raises `BadSchedule`."""
    clock = zone_of(zone)
    after, until = (
        EPOCH + timedelta(milliseconds=wall_ms // 1000 * 1000) for wall_ms in (after_wt, until_wt)
    )
    offset = _offset(clock, after)
    change = _first_change(clock, after, until, offset)
    if change is None:
        return None
    unit = timedelta(milliseconds=1)
    return (change - EPOCH) // unit, (_offset(clock, change) - offset) // unit


def _slots(cron: str, zone: str, after_wt: int) -> Iterator[int]:
    """Yield the slots after `after_wt` in strictly ascending order, also across clock changes."""
    last = after_wt
    try:
        for instant in _instants(cron, zone_of(zone), after_wt):
            slot = (instant - EPOCH) // timedelta(milliseconds=1)
            if slot > last:
                last = slot
                yield slot
    except BadSchedule:
        raise
    except (OverflowError, OSError) as error:
        raise BadSchedule(f"cron {cron!r}: {_shown(last)} is outside the calendar") from error
    except (CronSimError, ValueError, AssertionError, TypeError) as error:
        why = f"{error}" or "it cannot be read"
        raise BadSchedule(
            f"cron {cron!r}: {why}; write minute, hour, day of month, month and day of week "
            f"(or six fields, seconds first), or one of {', '.join(MACROS)}"
        ) from error


def _instants(cron: str, zone: tzinfo, after_wt: int) -> Iterator[datetime]:
    """Yield matching times in UTC. They may repeat, or begin shortly before `after_wt`."""
    expression = _normalized(cron)
    start = EPOCH + timedelta(seconds=after_wt // 1000)
    if zone is UTC:
        yield from CronSim(expression, start)
    elif not _has_star(expression, "minute", "hour"):
        for shown in CronSim(expression, _shown_by(zone, start)):
            yield _first_showing(shown, zone)
    else:
        yield from _every_showing(expression, zone, start)


def _every_showing(expression: str, zone: tzinfo, start: datetime) -> Iterator[datetime]:
    """Yield each instant after `start` at which the zone's local time matches the expression. Each
    period with one UTC offset is evaluated separately.

    (cronsim can follow a clock itself, but misses some times where one changes by half an hour.)
    """
    moment = start
    offset = _offset(zone, start)
    while True:
        change: datetime | None = None
        shown = start
        for shown in CronSim(expression, (moment + offset).replace(tzinfo=None)):
            instant = shown.replace(tzinfo=UTC) - offset
            change = _first_change(zone, moment, instant, offset)
            if change is not None:
                break
            yield instant
            moment = instant
        if change is None:
            return
        if not _has_star(expression, "hour") and shown < _shown_by(zone, change):
            yield change  # a time that the clock skips fires at the moment of the change
        moment = change - _SECOND
        offset = _offset(zone, change)


def _first_change(zone: tzinfo, after: datetime, until: datetime, offset: timedelta) -> datetime | None:
    """Return the first second in (after, until] at which the clock has another offset."""
    low = after
    high = min(after + _DAY, until)
    while low < until and _offset(zone, high) == offset:
        low = high
        high = min(high + _DAY, until)
    if low >= until:
        return None
    while high - low > _SECOND:
        middle = low + (high - low) // _SECOND // 2 * _SECOND
        if _offset(zone, middle) == offset:
            low = middle
        else:
            high = middle
    return high


def _offset(zone: tzinfo, instant: datetime) -> timedelta:
    return instant.astimezone(zone).utcoffset() or timedelta()


def _shown_by(zone: tzinfo, instant: datetime) -> datetime:
    return instant.astimezone(zone).replace(tzinfo=None)


def _normalized(cron: str) -> str:
    """Rewrite an expression for cronsim, without macros, `?` and ranges that wrap around."""
    if not cron.startswith("@"):
        parts = cron.upper().split()
        if len(parts) not in (5, 6):
            return cron  # cronsim will refuse a wrong number of fields
        names = list(FIELDS)[-len(parts) :]
        return " ".join(_normalized_field(cron, *field) for field in zip(names, parts, strict=True))
    expression = MACROS.get(cron.lower())
    if expression is None:
        raise BadSchedule(f"cron {cron!r}: the macros are {', '.join(MACROS)}")
    return expression


def _normalized_field(cron: str, name: str, part: str) -> str:
    if part == "?" and name.startswith("day"):
        return "*"
    terms = part.split(",")
    for term in terms:
        if name == "day of month" and _NEAR_A_DAY.fullmatch(term):
            raise BadSchedule(
                f"cron {cron!r}: {term} is not supported as day of month; L is the last day and LW the last "
                "weekday of a month"
            )
    return ",".join(_normalized_term(name, term) for term in terms)


def _normalized_term(name: str, term: str) -> str:
    """Expand a range that wraps around: `22-2` becomes `22,23,0,1,2`. Shorten `1-1/2` to `1`,
    because cronsim would read it as from 1 to the end."""
    found = _RANGE.fullmatch(term)
    if found is None:
        return term
    first, last = FIELDS[name]
    known = {text: str(value) for value, text in enumerate(NAMES.get(name, ()), first)}
    begin, end, step = (known.get(text or "1", text or "1") for text in found.groups())
    if not (begin + end).isdecimal() or not first <= int(end) <= int(begin) <= last or not int(step):
        return term
    if int(begin) == int(end):
        return begin
    values = [*range(int(begin), last + 1), *range(first, int(end) + 1)]
    return ",".join(map(str, values[:: int(step)]))


def _has_star(expression: str, *fields: str) -> bool:
    """Return whether one of the given fields begins with `*`."""
    parts = dict(zip(reversed(FIELDS), reversed(expression.split()), strict=False))
    return any(parts.get(name, "").startswith("*") for name in fields)


def _first_showing(shown: datetime, zone: tzinfo) -> datetime:
    """Return the first instant at which the zone's local time is `shown`. If a clock change skips
    that time, return the first instant after the gap."""
    instant = _as_shown(shown, zone)
    if _shown_by(zone, instant) == shown:
        return instant
    shown = shown.replace(second=0)
    while _shown_by(zone, instant := _as_shown(shown, zone)) != shown:
        shown += _MINUTE
    return instant


def _as_shown(shown: datetime, zone: tzinfo) -> datetime:
    return shown.replace(tzinfo=zone, fold=0).astimezone(UTC)


def zone_name(zone: str | tzinfo) -> str:
    """Return the name under which members look up a zone. Raises `BadSchedule`.

    A name that is only known in other upper or lower case, such as `utc`, is corrected.
    """
    if isinstance(zone, str):
        return "UTC" if zone.upper() == "UTC" else _spelled_correctly(zone)
    # The zone's name is the attribute `key` in zoneinfo, and `zone` in pytz.
    name: object = getattr(zone, "key", None) or getattr(zone, "zone", None)
    if isinstance(name, str):
        return name
    if isinstance(zone, timezone) and not zone.utcoffset(None):
        return "UTC"
    raise BadSchedule(
        f"zone {zone!r} has no name that the members could look up: write a name such as Europe/Berlin, "
        'or ZoneInfo("Europe/Berlin")'
    )


def _spelled_correctly(name: str) -> str:
    try:
        zone_of(name)
    except BadSchedule:
        return next((each for each in available_timezones() if each.lower() == name.lower()), name)
    return name


@lru_cache(maxsize=64)
def zone_of(zone: str) -> tzinfo:
    """Return the zone of a name. Raises `BadSchedule` for one that this machine does not know."""
    if zone == "UTC":
        return UTC
    try:
        return ZoneInfo(zone)
    except KeyError, ValueError, OSError:
        raise BadSchedule(
            f"zone {zone!r}: not known on this machine; use a name as Europe/Berlin, or UTC "
            "(the package tzdata brings them where the system has none)"
        ) from None


def _shown(at_wt: int) -> str:
    try:
        return (EPOCH + timedelta(milliseconds=at_wt)).isoformat()
    except OverflowError:
        return f"{at_wt} ms after 1970"
