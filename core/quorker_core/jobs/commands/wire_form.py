"""How an immutable record becomes an array and back: fields in order, without trailing defaults.

A record is a frozen dataclass or a named tuple. The type of each field is `Annotated[type, check]`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, fields
from operator import attrgetter, call
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias, TypeVar, get_type_hints

from quorker_core.jobs.commands.bounds import Check, array, refuse

Wire: TypeAlias = list[Any]
RecordT = TypeVar("RecordT")
_call: Any = call
_SCALARS: Final = frozenset({str, int, bytes, float, bool, type(None)})


class Command:
    """A record that can stand in the log. `OP`: its number there, which never changes."""

    __slots__ = ()
    OP: ClassVar[int]


class Shape(NamedTuple):
    """The wire form of a record type. `numbers`: what stands before the fields, if anything.

    `name`: in refusals, which are in the chain, so a renamed class keeps the former one in `NAME`.
    """

    name: str
    checks: tuple[Check[Any], ...]
    defaults: tuple[Any, ...]
    required: int
    values: Callable[[Any], tuple[Any, ...]]
    numbers: tuple[int, ...]


_shapes: Final[dict[type[Any], Shape]] = {}


def _shape_of(record_type: type[Any]) -> Shape:
    shape = _shapes.get(record_type)
    if shape is None:
        shape = _shapes[record_type] = _read_shape(record_type)
    return shape


def _read_shape(record_type: Any) -> Shape:
    if hasattr(record_type, "_fields"):  # a named tuple
        known: dict[str, Any] = {
            name: record_type._field_defaults.get(name, MISSING) for name in record_type._fields
        }
        values: Callable[[Any], tuple[Any, ...]] = tuple
    else:
        known = {each.name: each.default for each in fields(record_type)}
        values = _getter(list(known))
    hints = get_type_hints(record_type, include_extras=True)
    number = getattr(record_type, "OP", None) or getattr(record_type, "KIND", None)
    return Shape(
        getattr(record_type, "NAME", record_type.__name__),
        tuple(hints[name].__metadata__[0] for name in known),
        tuple(known.values()),
        sum(default is MISSING for default in known.values()),
        values,
        () if number is None else (number,),
    )


def _getter(names: list[str]) -> Callable[[Any], tuple[Any, ...]]:
    if len(names) > 1:
        return attrgetter(*names)
    return lambda record: tuple([getattr(record, name) for name in names])


def from_wire(record_type: type[RecordT], values: Sequence[Any]) -> RecordT:
    """A checked record out of its fields. Raises `BadCommand`."""
    shape = _shapes.get(record_type) or _shape_of(record_type)
    checks = shape.checks
    if not shape.required <= len(values) <= len(checks):
        refuse(shape.name, f"has {len(values)} fields, not {shape.required} to {len(checks)}")
    return record_type(*map(_call, checks, values))


def commands_in(names: Mapping[str, Any], kind: type[Command] = Command) -> dict[int, type[Any]]:
    """By number, the commands of this kind that a module has."""
    found = (each for each in names.values() if isinstance(each, type) and issubclass(each, kind))
    return {each.OP: each for each in found if hasattr(each, "OP")}


def from_numbered(what: str, wire: Any, known: Mapping[int, type[Any]]) -> Any:
    """A checked record out of `[number, *fields]`. Raises `BadCommand`."""
    items = array(what, wire)
    number = items[0] if items else None
    found = known.get(number) if type(number) is int else None
    if found is None:
        refuse(what, "its number is not known here")
    return from_wire(found, items[1:])


def to_wire(record: object) -> Wire:
    """The number of a record, if it has one, and its fields, without trailing defaults."""
    shape = _shape_of(type(record))
    values, defaults = shape.values(record), shape.defaults
    size = len(values)
    while size and values[size - 1] == defaults[size - 1]:
        size -= 1
    return [
        *shape.numbers,
        *[value if type(value) in _SCALARS else _plain(value) for value in values[:size]],
    ]


def _plain(value: Any) -> Any:
    if type(value) is not tuple:
        return to_wire(value)
    items: tuple[Any, ...] = value  # pyright: ignore[reportUnknownVariableType]  # of anything
    return [item if type(item) in _SCALARS else _plain(item) for item in items]
