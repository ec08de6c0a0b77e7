"""Converts records to arrays and back. An array has the fields without trailing defaults.

A record is a frozen dataclass or a named tuple. The type of each field is `Annotated[type, check]`.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, fields
from itertools import groupby, repeat
from operator import attrgetter, call
from typing import Any, Final, NamedTuple, TypeAlias, get_type_hints

from quorker_core import packing
from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.bounds import FIRST_LEVEL, Check, array, decoding_level, refuse
from quorker_core.packing import Decoded

Wire: TypeAlias = list[Decoded]
_call: Any = call
_SCALARS: Final = frozenset({str, int, bytes, float, bool, type(None)})
_FORMER_NAMES: Final = {
    "ApplyResult": "Outcome",
    "EntryApplied": "Applied",
    "ScheduleStep": "Step",
    "StartOptions": "StartRules",
    "StoreLimits": "Limits",
    "Transaction": "Batch",
}


def stored_name(record_type: type) -> str:
    """Return the name under which a class appears in refusals and flight recordings. Refusals are
    part of the digest that members compare, so a renamed class must keep its former name there."""
    return _FORMER_NAMES.get(record_type.__name__, record_type.__name__)


class FromLevel(NamedTuple):
    """Marks a field that lower format levels refuse: `Annotated[type, check, FromLevel(5)]`.

    A default value is not sent, so every level accepts a record that does not use the field.
    """

    level: int


class Shape(NamedTuple):
    """Describes how a record type is encoded. `numbers` has its wire number, if it has one."""

    name: str
    checks: tuple[Check[object], ...]
    defaults: tuple[object, ...]
    required: int
    values: Callable[[Any], tuple[object, ...]]
    numbers: tuple[int, ...]
    levels: tuple[int, ...]  # for each field added after the first format level, the level that added it


_shapes: Final[dict[type, Shape]] = {}


def _shape_of(record_type: type) -> Shape:
    shape = _shapes.get(record_type)
    if shape is None:
        shape = _shapes[record_type] = _read_shape(record_type)
    return shape


def _read_shape(record_type: Any) -> Shape:
    if hasattr(record_type, "_fields"):  # a named tuple
        known: dict[str, object] = {
            name: record_type._field_defaults.get(name, MISSING) for name in record_type._fields
        }
        values: Callable[[Any], tuple[object, ...]] = tuple
    else:
        known = {each.name: each.default for each in fields(record_type)}
        values = _getter(list(known))
    hints = get_type_hints(record_type, include_extras=True)
    number = getattr(record_type, "OP", None) or getattr(record_type, "KIND", None)
    levels = [_level_of(hints[name]) for name in known]
    if levels != sorted(levels) or MISSING in [*known.values()][levels.count(FIRST_LEVEL) :]:
        raise TypeError(f"{record_type.__name__}: fields of later levels must come last and have defaults")
    return Shape(
        name=stored_name(record_type),
        checks=tuple(hints[name].__metadata__[0] for name in known),
        defaults=tuple(known.values()),
        required=sum(default is MISSING for default in known.values()),
        values=values,
        numbers=() if number is None else (number,),
        levels=tuple(level for level in levels if level > FIRST_LEVEL),
    )


def _level_of(hint: Any) -> int:
    return next((each.level for each in hint.__metadata__ if isinstance(each, FromLevel)), FIRST_LEVEL)


def field_count(record_type: type, level: int) -> int:
    """Return how many fields a record type has at this format level."""
    shape = _shape_of(record_type)
    return len(shape.checks) - len(shape.levels) + bisect_right(shape.levels, level)


def field_checks(record_type: type) -> tuple[Check[object], ...]:
    """Return the check of each field of a record type, in order."""
    return _shape_of(record_type).checks


def _getter(names: list[str]) -> Callable[[Any], tuple[object, ...]]:
    if len(names) > 1:
        return attrgetter(*names)
    return lambda record: tuple([getattr(record, name) for name in names])


def from_wire[RecordT](record_type: type[RecordT], values: Sequence[object]) -> RecordT:
    """Return a record with these field values, or raise `BadCommand`."""
    shape = _shapes.get(record_type) or _shape_of(record_type)
    checks = shape.checks
    if shape.levels and (level := decoding_level.get()) < shape.levels[-1]:
        checks = checks[: field_count(record_type, level)]
    if not shape.required <= len(values) <= len(checks):
        refuse(shape.name, f"has {len(values)} fields, not {shape.required} to {len(checks)}")
    return record_type(*map(_call, checks, values, strict=False))


def all_from_wire[RecordT](record_type: type[RecordT], rows: Sequence[Decoded]) -> tuple[RecordT, ...] | None:
    """Decode many named tuples field by field, so that a value that is the same in all rows is
    checked only once.

    Returns None if a row is bad. `from_wire` then finds the first one and says why.
    """
    if {*map(type, rows)} != {list}:
        return None
    shape = _shape_of(record_type)
    most = field_count(record_type, decoding_level.get())
    records: list[RecordT] = []
    for size, alike in groupby(rows, len):
        if not shape.required <= size <= most:
            return None
        try:
            columns = [*map(_checked_column, shape.checks, zip(*alike, strict=True), strict=False)]
        except ValueError, TypeError, OverflowError:  # `BadCommand`, or a type that no command has
            return None
        records += map(
            new_tuple, repeat(record_type), zip(*columns, *map(repeat, shape.defaults[size:]), strict=False)
        )
    return tuple(records)


def _checked_column(check: Check[object], values: tuple[object, ...]) -> Sequence[object]:
    # Equal values are not enough: True and 1.0 equal 1, but a check may accept only one of them.
    packer = packing.new_packer()
    first = packer.pack(values[0])
    header = packer.pack_array_header(len(values))
    if first == packer.pack(values[-1]) and packer.pack(values) == header + first * len(values):
        return [check(values[0])] * len(values)
    return [*map(check, values)]


def to_columns(records: Sequence[tuple[object, ...]]) -> list[tuple[object, ...]]:
    """Encode named tuples as one array for each field. If all records agree on a field, its array
    has only one value."""
    columns = zip(*records, strict=True)
    return [column[:1] if column.count(column[0]) == len(column) else column for column in columns]


def from_columns[RecordT](record_type: type[RecordT], wire: object) -> list[RecordT]:
    """Return the named tuples that `to_columns` has encoded, or raise `BadCommand`."""
    shape = _shape_of(record_type)
    columns = [array(shape.name, column) for column in array(shape.name, wire)]
    if len(columns) != len(shape.checks):
        refuse(shape.name, f"has {len(columns)} fields, not {len(shape.checks)}")
    count = max(1, *map(len, columns))
    if not {*map(len, columns)} <= {1, count}:
        refuse(shape.name, f"each field must have 1 or {count} values")
    checked = [
        map(check, column) if len(column) > 1 else repeat(check(column[0]), count)
        for check, column in zip(shape.checks, columns, strict=True)
    ]
    return [*map(new_tuple, repeat(record_type), zip(*checked, strict=True))]


def from_numbered[RecordT](what: str, wire: object, known: Mapping[int, type[RecordT]]) -> RecordT:
    """Return the record for `[number, *fields]`, or raise `BadCommand`."""
    items = array(what, wire)
    number = items[0] if items else None
    found = known.get(number) if type(number) is int else None
    if found is None:
        refuse(what, "its number is not known here")
    return from_wire(found, items[1:])


def to_wire(record: object) -> Wire:
    """Encode a record as a list: the wire number of its type, if there is one, and then its fields
    without trailing defaults."""
    shape = _shape_of(type(record))
    return [*shape.numbers, *fields_to_wire(shape.values(record), shape.defaults)]


def fields_to_wire(values: Sequence[object], defaults: Sequence[object]) -> Wire:
    """Return the wire forms of field values, without those at the end that equal their default."""
    size = len(values)
    while size and values[size - 1] == defaults[size - 1]:
        size -= 1
    return [value if type(value) in _SCALARS else _nested_to_wire(value) for value in values[:size]]


def _nested_to_wire(value: object) -> object:
    if type(value) is not tuple:
        # `isinstance` also accepts subclasses of bytes.
        return value if isinstance(value, bytes) else to_wire(value)
    items: tuple[object, ...] = value  # pyright: ignore[reportUnknownVariableType]  # the element type is unknown
    return [item if type(item) in _SCALARS else _nested_to_wire(item) for item in items]
