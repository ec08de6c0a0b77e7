"""Finds how a value that has arrived differs from the value that was sent, and warns about it.

`==` cannot tell that: it ignores time zones, the unset fields of a model, and that a `StrEnum` has
become a string. A description names places and classes but never values, which may be secret.
"""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime, time
from functools import lru_cache
from itertools import chain
from typing import Final

from quorker.values.hints import fields_of, is_model, is_object, is_record, private_fields_of
from quorker_core.packing import UserValue

logger = logging.getLogger("quorker.tasks")
SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_PLAIN: Final = SCALARS | {list, dict}
_is_quiet: Final = ContextVar("is_quiet", default=False)


class _Missing:
    """Stands for an attribute that an object does not have."""


def warn_once(message: str) -> None:
    if not _is_quiet.get():
        _log_once(message)


@lru_cache(1024)
def _log_once(message: str) -> None:
    logger.warning("%s", message)


@contextmanager
def without_warnings() -> Generator[None]:
    """Drop the warnings of a conversion that is only tried."""
    outer = _is_quiet.set(True)
    try:
        yield
    finally:
        _is_quiet.reset(outer)


def is_plain(value: UserValue) -> bool:
    """Return whether msgpack alone gives back a value that it has encoded."""
    level = [value]
    while not SCALARS.issuperset(kinds := set(map(type, level))):
        if not _PLAIN.issuperset(kinds):
            return False
        inside = [each for each in level if type(each) not in SCALARS]
        level = [*chain(*inside, *[each.values() for each in inside if each.__class__ is dict])]
    return True


def difference(sent: UserValue, got: UserValue, where: str, *, converts: bool = False) -> str:
    """Describe the first difference between two values, or return "". With `converts`, it is no
    difference that plain data has become the type of its annotation."""
    return next(_Comparison(converts).differences(sent, got, where), "")


def difference_in_objects(sent: UserValue, got: UserValue, where: str) -> str:
    """Like `difference`, but outside of objects with fields, a value may have any class. Only the
    receiver of a signal decides on those classes."""
    return next(_Comparison(converts=True, is_typed=False).differences(sent, got, where), "")


class _Comparison:
    def __init__(self, converts: bool, is_typed: bool = True) -> None:
        self._converts, self._is_typed = converts, is_typed
        self._seen: set[tuple[int, int]] = set()  # An object may refer to its owner.

    def differences(self, sent: UserValue, got: UserValue, where: str) -> Iterator[str]:
        kind = sent.__class__
        if _origin(kind) is not _origin(got.__class__):
            if self._is_typed or is_record(kind):
                yield from self._of_classes(sent, got, where)
        elif kind in SCALARS:
            if sent != got:
                yield f"{where} arrives with another value"
        elif is_record(kind):
            if (pair := (id(sent), id(got))) not in self._seen:
                self._seen.add(pair)
                was_typed, self._is_typed = self._is_typed, True
                yield from self._of_records(sent, got, where)
                self._is_typed = was_typed
        elif isinstance(sent, (dict, list, tuple, set, frozenset)):
            yield from self._of_containers(sent, got, where)
        elif isinstance(sent, (datetime, time)):
            if _reading(sent) != _reading(got):
                yield f"{where} arrives without its time zone, or with another time"
        elif not _is_equal(sent, got):
            yield f"{where} arrives with another value"

    def _of_classes(self, sent: UserValue, got: UserValue, where: str) -> Iterator[str]:
        kind, other = sent.__class__, got.__class__
        if other is _Missing:
            yield f"{where} does not arrive"
        elif not (
            self._converts and kind in _PLAIN and (is_object(other) or other not in _PLAIN or sent == got)
        ):
            yield f"{where} is a {kind.__qualname__}, and arrives as {other.__qualname__}"
        elif kind is dict and is_record(other) and not is_model(other):
            fields = {each.key for each in fields_of(other)}
            if len(sent.keys() - fields) > bool(
                getattr(getattr(other, "__struct_config__", None), "tag", None)
            ):
                yield f"{where} arrives without the keys that are no fields of {other.__qualname__}"

    def _of_records(self, sent: UserValue, got: UserValue, where: str) -> Iterator[str]:
        own, other = attributes_of(sent), attributes_of(got)
        for name, value in own.items():
            # A cached property is computed again.
            if name in other or not hasattr(getattr(sent.__class__, name, None), "__get__"):
                yield from self.differences(value, other.get(name, _Missing()), f"{where}.{name}")
        if is_model(sent.__class__) and sent.model_fields_set != got.model_fields_set:
            yield f"{where} arrives with other unset fields"

    def _of_containers(self, sent: UserValue, got: UserValue, where: str) -> Iterator[str]:
        if len(sent) != len(got):
            yield f"{where} arrives with other items"
        elif issubclass(sent.__class__, (list, tuple)):
            for one, other in zip(sent, got, strict=True):
                yield from self.differences(one, other, f"{where}[...]")
        else:
            is_dict, twins = issubclass(sent.__class__, dict), {each: each for each in got}
            for one, in_order in zip(sent, got, strict=True):
                other = twins.get(one, in_order)
                yield from self.differences(one, other, f"{'a key' if is_dict else 'an item'} of {where}")
                if is_dict:
                    yield from self.differences(sent[one], got[other], f"{where}[...]")


def attributes_of(record: UserValue) -> dict[str, object]:
    """Return the fields of a record, and its other attributes."""
    kind = record.__class__
    found = {name: each for name, each in getattr(record, "__dict__", {}).items() if name[:2] != "__"}
    for field in (*fields_of(kind), *private_fields_of(kind)):
        found[field.name] = getattr(record, field.name, _Missing())
    if is_model(kind):
        found |= (record.model_extra or {}) | (record.__pydantic_private__ or {})
    return found


def _origin(kind: UserValue) -> object:
    """Return `Box` for the class that pydantic makes for `Box[int]`, and any other class itself."""
    return (
        kind if kind in _PLAIN else getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
    )


def _reading(moment: datetime | time) -> object:
    zone = moment.tzinfo
    has_rules = zone is not None and zone.utcoffset(None) is None
    name = getattr(zone, "key", None) or (has_rules and type(zone))
    return moment.replace(tzinfo=None), moment.utcoffset(), name


def _is_equal(sent: UserValue, got: UserValue) -> bool:
    """Compare values of one class. Objects that equal only themselves, such as locks, hold no data
    that could be compared. Enum members do."""
    if sent.__class__.__eq__ is object.__eq__ and not is_object(sent.__class__):
        return True
    with suppress(Exception):  # NumPy arrays, for example, raise here.
        return bool(sent == got)
    return True
