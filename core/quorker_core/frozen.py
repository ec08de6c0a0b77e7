"""Defines frozen records that are cheap to create, for messages, effects and log entries.

A frozen dataclass with eight fields takes six times as long to create as an ordinary one, which
slowed short simulated runs by a tenth. Here only type checkers keep a record from being changed.
Records are equal, hashable and slotted like those of `@dataclass(frozen=True, slots=True)`; use
that where speed does not matter.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from functools import partial
from operator import attrgetter
from types import MethodType
from typing import Any, Final, cast, dataclass_transform

_untyped: Any = tuple
new_tuple: Final[Any] = _untyped.__new__
"""`new_tuple(Kind, fields)` makes a named tuple at half the cost of `Kind(*fields)`. It does not
check the number of fields."""


def constructor_of[**P, T](kind: Callable[P, T]) -> Callable[P, T]:
    """Return a function that makes a named tuple from keywords, in less than half the time of
    calling its class, which first collects the keywords in a dict."""
    return MethodType(kind.__new__, kind)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record[T](cls: type[T]) -> type[T]:
    """Make a class with annotated fields a frozen record.

    A dataclass compiles every method from text, which takes half a millisecond, and each process of
    an app creates a hundred record classes when it starts. Here only `__init__` is compiled.
    """
    made: Any = dataclass(slots=True, repr=False, eq=False)(cls)
    names = tuple([each.name for each in fields(made)])
    compared = tuple([each.name for each in fields(made) if each.compare])
    contents = attrgetter(*compared) if len(compared) > 1 else partial(_few, compared)

    def is_equal(self: T, other: object) -> object:
        return contents(self) == contents(other) if other.__class__ is made else NotImplemented

    def hashed(self: T) -> int:
        return hash(contents(self))

    def shown(self: T) -> str:
        values = ", ".join([f"{name}={getattr(self, name)!r}" for name in names])
        return f"{made.__qualname__}({values})"

    made.__eq__ = is_equal
    made.__hash__ = hashed
    made.__repr__ = shown
    return cast(type[T], made)


def _few(names: tuple[str, ...], record: object) -> tuple[object, ...]:
    return tuple([getattr(record, name) for name in names])
