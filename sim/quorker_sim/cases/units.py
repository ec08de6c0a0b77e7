"""Converts the numbers of a case from and to the forms that people write, such as "1.2s", fractions
and lists of nodes.

Cases hold only integers. Each conversion is exact or refused.
"""

from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Final, TypeAlias, TypeGuard

from quorker_core.durations import UNIT_NS, exact_nanoseconds
from quorker_core.errors import InvalidInput
from quorker_core.packing import Decoded
from quorker_sim.world.randomness import MILLION

_SHOWN: Final = ("s", "ms", "us", "ns")
MESSAGES: Final = (
    "AppendEntries", "AppendResponse", "Heartbeat", "HeartbeatResponse", "RequestVote", "VoteResponse",
    "InstallSnapshot", "TimeoutNow", "ForwardTransfer", "ForwardProposal", "ForwardRead", "ReadResponse",
    "RejoinRequest", "RejoinResponse", "between members",
)  # fmt: skip
"""Lists the kinds of messages that a `filter` can name. Files store their positions."""
Table: TypeAlias = dict[str, Decoded]


class BadValue(Exception):
    """Raised for an invalid value. The caller adds the file and the key to the message."""


@dataclass(frozen=True, slots=True)
class Unit:
    """Converts one kind of value. `read` parses what a person wrote, `write` reverses that, and
    `hint` says what is allowed."""

    hint: str
    read: Callable[[object], int]
    write: Callable[[int], object]


def is_list(value: object) -> TypeGuard[list[Decoded]]:
    """Return whether the value is a list, without checking its items."""
    return isinstance(value, list)


def duration_ns(text: object) -> int:
    """Return the nanoseconds from "1.2s", "400ms", "250us" or "10m". Raises `BadValue`."""
    return _read_duration(text, 1)


def instant_ns(instant: str | int) -> int:
    """Return the nanoseconds of an instant that a user names by a duration or by nanoseconds.
    Raises `InvalidInput`."""
    if not isinstance(instant, int | float):
        try:
            instant = duration_ns(instant)
        except BadValue as wrong:
            raise InvalidInput(f"{instant!r} {wrong}") from None
    if instant < 0:
        raise InvalidInput(f"{duration_text(instant)} is before the start of the run")
    return instant


def duration_text(ns: int) -> str:
    """Return the shortest exact text for a duration."""
    name = next((name for name in _SHOWN if abs(ns) >= UNIT_NS[name]), "s")
    text = f"{Decimal(ns) / UNIT_NS[name]:f}"
    return (text.rstrip("0").rstrip(".") if "." in text else text) + name


def _read_duration(value: object, unit_ns: int) -> int:
    nanoseconds = exact_nanoseconds(value) if isinstance(value, str) else None
    if nanoseconds is None:
        raise BadValue('is not a duration; write one such as "1.2s", "400ms", "250us" or "1m30s"')
    units, rest = divmod(nanoseconds, unit_ns)
    if rest:
        raise BadValue(f"is finer than the smallest step of {duration_text(unit_ns)}")
    return units


def _duration(unit_ns: int) -> Unit:
    def write(number: int) -> str:
        return duration_text(number * unit_ns)

    return Unit("duration", lambda value: _read_duration(value, unit_ns), write)


def _is_number(value: object, *kinds: type) -> bool:
    return isinstance(value, kinds) and not isinstance(value, bool)


def _read_fraction(value: Decoded) -> int:
    if not _is_number(value, int, float):
        raise BadValue("is not a fraction; write a number such as 0.02")
    parts = Decimal(repr(value)) * MILLION
    if not parts.is_finite() or parts != parts.to_integral_value():
        raise BadValue("is finer than the smallest step of 0.000001")
    return int(parts)


def _read_chance(value: object) -> int:
    parts = _read_fraction(value)
    if not 0 <= parts <= MILLION:
        raise BadValue("is not a chance; write a fraction from 0 to 1")
    return parts


def _read_nodes(value: object) -> int:
    if not is_list(value) or not all(_is_number(node, int) and 0 <= node < 64 for node in value):
        raise BadValue("is not a group of nodes; write a list such as [1, 2]")
    return sum(1 << node for node in set(value))


def _write_nodes(group: int) -> list[int]:
    return [node for node in range(group.bit_length()) if group >> node & 1]


def _read_whole(value: Decoded) -> int:
    if not _is_number(value, int):
        raise BadValue("is not a whole number")
    return int(value)


def _read_message(value: object) -> int:
    if not isinstance(value, str):
        return _read_whole(value)
    if value not in MESSAGES:
        raise BadValue(f"is not a kind of message; one of: {', '.join(MESSAGES)}")
    return MESSAGES.index(value)


def _write_message(number: int) -> int | str:
    return MESSAGES[number] if 0 <= number < len(MESSAGES) else number


WHOLE: Final = Unit("number", _read_whole, lambda number: number)
NANOSECONDS: Final = _duration(1)
MICROSECONDS: Final = _duration(UNIT_NS["us"])
MILLISECONDS: Final = _duration(UNIT_NS["ms"])
FRACTION: Final = Unit("fraction", _read_fraction, lambda parts: parts / MILLION)
CHANCE: Final = Unit("fraction", _read_chance, lambda parts: parts / MILLION)
NODES: Final = Unit("nodes, such as [1, 2]", _read_nodes, _write_nodes)
MESSAGE: Final = Unit('message, such as "Heartbeat"', _read_message, _write_message)
