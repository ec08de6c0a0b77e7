"""Stores UUIDs, decimals, dates, times, durations and paths so that they need no annotation.

Usually such a value is stored as text, and its annotation says what the text means. Where no
annotation does, the whole call or result takes the *exact form*, in which each of these values is a
msgpack extension with its kind and its text.

Release 0.12.0 would hand the extension to the task. So the exact form is wrapped in what that
release reads as a result that would arrive changed (`payload.py`), and cannot decode as arguments.
The data is the first of two entries with the same key, so that its error does not quote the data.

Classes are recognized by their names, because freezegun replaces `datetime` in every module.
"""

import json
import re
from contextvars import ContextVar
from datetime import timedelta
from enum import Enum
from functools import lru_cache
from importlib import import_module
from typing import Any, Final
lazy from zoneinfo import ZoneInfo

from quorker.values.aliases import Annotation
from quorker_core.packing import EXTENSION_TYPES, Decoded, UserValue, packb, unpackb

CHANGE_LABEL: Final = packb("quorker:changed")
START: Final = packb(None) + CHANGE_LABEL + b"\x82" + packb("needs")
_END: Final = packb("needs") + packb("quorker 0.13.0")
_CODE: Final = 113
_EXTENSION: Final[Any] = EXTENSION_TYPES[1]
_VALUES: Final = (
    *("datetime.datetime", "datetime.date", "datetime.time", "datetime.timedelta"),
    *("decimal.Decimal", "uuid.UUID"),
    *("pathlib.Path", "pathlib.PurePosixPath", "pathlib.PureWindowsPath"),
)
_PLAIN: Final = (bool, int, float, str, bytes, list, tuple, dict)
_ALIKE: Final[dict[str, type | None]] = {
    "builtins.bytearray": bytes,
    "builtins.memoryview": bytes,
    "builtins.frozendict": dict,
    "numpy.bool": bool,
    "numpy.integer": int,
    "numpy.floating": float,
    "numpy.timedelta64": None,  # NumPy derives it from its integers.
}
_CLOCK: Final = ("hour", "minute", "second", "microsecond", "tzinfo")
_PARTS: Final = {
    "datetime": ("year", "month", "day", *_CLOCK, "fold"),
    "date": ("year", "month", "day"),
    "time": (*_CLOCK, "fold"),
    "timedelta": ("days", "seconds", "microseconds"),
    "UUID": ("int",),
}
_DURATION: Final = re.compile(r"(-?)P(?:(\d{1,9})D)?(?:T(\d{1,5})(?:\.(\d{1,6}))?S)?")

is_writing_exactly: Final = ContextVar("quorker_is_writing_exactly", default=False)


def base_of(kind: Annotation) -> Annotation:
    """Return the plain class, or the class such as `UUID`, as which the objects of a class are
    stored. Return None if there is none."""
    return _base_of(kind)


@lru_cache(4096)
def _base_of(kind: Annotation) -> Annotation:
    for base in () if issubclass(kind, Enum) else kind.__mro__:
        name = f"{base.__module__}.{base.__name__}"
        if base in _PLAIN or name in _VALUES or name in _ALIKE:
            return _ALIKE.get(name, base)
    return None


def needs_exact_form(kind: type) -> bool:
    return base_of(kind) not in (None, *_PLAIN)


def is_datetime(kind: type) -> bool:
    return base_of(kind) is value_class("datetime")


@lru_cache(len(_VALUES))
def value_class(name: str) -> Annotation:
    """Return the class with a name such as "UUID". Raises `KeyError`."""
    module = {each.partition(".")[2]: each.partition(".")[0] for each in _VALUES}[name]
    return base_of(getattr(import_module(module), name))


def value_classes() -> tuple[Annotation, ...]:
    return (*[value_class(each.partition(".")[2]) for each in _VALUES], value_class("Path")().__class__)


def as_class(value: UserValue, kind: Annotation) -> UserValue:
    """Return an equal object of another class with the same base. Raises `TypeError`."""
    base = base_of(value.__class__)
    if base is None or base in (list, tuple, dict):
        raise TypeError(f"a {type(value).__name__} is no single value")
    if base.__name__ in _PARTS:
        copy = kind(**{name: getattr(value, name) for name in _PARTS[base.__name__]})
    else:
        copy = kind(str.__str__(value) if base is str else value)
    if copy != value:
        raise TypeError(f"a {type(value).__name__} has more data than a {kind.__name__}")
    return copy


class JsonText:
    """Stands for a value that msgpack cannot store but Python's JSON can, such as a huge int."""

    def __init__(self, value: object) -> None:
        self.text = json.dumps(value)


def pack(value: object) -> bytes:
    """Return the bytes of a value that msgpack alone refuses. Raises as `packb` does."""
    extensions: list[object] = []

    def replace(part: UserValue) -> object:
        if type(part) is JsonText:
            stored = ["JSON", part.text, ""]
        else:
            base = base_of(part.__class__)
            own = part if type(part) is base else as_class(part, base)
            if base in _PLAIN:
                return own
            stored = [base.__name__, text_of(own), _zone_of(own)]
        extensions.append(_EXTENSION(_CODE, packb(stored)))
        return extensions[-1]

    packed = packb(value, default=replace)
    return in_exact_form(packed) if extensions else packed


def in_exact_form(packed: bytes) -> bytes:
    return packed if has_exact_form(packed) else START + packed + _END


def has_exact_form(packed: bytes) -> bool:
    return packed.startswith(START) and packed.endswith(_END)


def unwrapped(packed: bytes) -> bytes:
    return packed[len(START) : -len(_END)] if has_exact_form(packed) else packed


def text_of(value: UserValue) -> str:
    """Return the text that msgspec writes for the value, so that both forms are shown alike."""
    if not isinstance(value, timedelta):
        return re.sub(r"\+00:00$", "Z", value.isoformat()) if hasattr(value, "isoformat") else str(value)
    size = abs(value)
    seconds = f"{size.seconds}.{size.microseconds:06}".rstrip("0").rstrip(".")
    days = f"{size.days}D" if size.days or not size else ""
    return f"{'' if value == size else '-'}P{days}{'' if seconds == '0' else f'T{seconds}S'}"


def decoded_text(code: int, data: bytes) -> Decoded:
    """Like `decoded_value`, but return the value's text."""
    return unpackb(data)[1] if code == _CODE else _EXTENSION(code, data)


def decoded_value(code: int, data: bytes) -> UserValue:
    """Return the value of an extension. Raises `ValueError` or `TypeError`, and `LookupError` if
    this machine does not know its time zone."""
    if code != _CODE:
        return _EXTENSION(code, data)
    name, text, zone = unpackb(data)
    return json.loads(text) if name == "JSON" else _parsed(name, text, zone)


def parsed_like(other: UserValue, text: str) -> UserValue:
    """Return the value of a text, with the class and the zone of another value. Raises
    `ValueError`."""
    return _parsed(base_of(other.__class__).__name__, text, _zone_of(other))


def _zone_of(value: object) -> str:
    return getattr(getattr(value, "tzinfo", None), "key", None) or ""


def _parsed(name: str, text: str, zone: str) -> UserValue:
    """Return a value of the class `name`. Raises like `decoded_value`."""
    try:
        kind = value_class(name)
        if name == "timedelta":
            return _duration(text)
        value = kind.fromisoformat(text) if hasattr(kind, "fromisoformat") else kind(text)
    except KeyError, ArithmeticError, AttributeError:
        raise ValueError(f"its text is no {name!r:.30}") from None
    return in_zone(value, zone) if zone else value


def _duration(text: str) -> timedelta:
    found = _DURATION.fullmatch(text)
    if found is None:
        raise ValueError("its text is no duration")
    sign, days, seconds, fraction = found.groups("0")
    size = timedelta(int(days), int(seconds), int(fraction.ljust(6, "0")))
    return -size if sign else size


def in_zone(moment: UserValue, name: str) -> UserValue:
    """Return a datetime or a time in the zone of this name. A datetime with an offset stays the
    same instant. Raises `LookupError` if this machine does not know the zone."""
    try:
        zone = ZoneInfo(name)
    except (OSError, ValueError, KeyError) as error:
        raise LookupError(name) from error
    if moment.tzinfo is None or not hasattr(moment, "astimezone"):
        return moment.replace(tzinfo=zone)
    # `astimezone` alone would move a wall time that the change to summer time skips.
    readings = [moment.replace(tzinfo=zone, fold=fold) for fold in (0, 1)]
    same = (each for each in readings if each.utcoffset() == moment.utcoffset())
    return next(same, None) or moment.astimezone(zone)
