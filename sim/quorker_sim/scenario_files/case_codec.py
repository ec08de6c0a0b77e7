"""Encodes cases as plain tables, for scenario files and replay tokens.

The records of `quorker_sim.cases` are the schema. `READABLE` is for people, `RAW` for tokens.
Default values are left out.
"""

import types
from collections.abc import Mapping, Sequence
from dataclasses import MISSING, Field, dataclass, fields, is_dataclass
from enum import Enum
from functools import cache
from typing import Any, Final, SupportsIndex, TypeAlias, cast, get_args, get_origin, get_type_hints

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SIDES, advice_on_kind, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.fields import FieldValues
from quorker_sim.cases.units import (
    CHANCE,
    FRACTION,
    MILLISECONDS,
    NANOSECONDS,
    WHOLE,
    BadValue,
    Table,
    Unit,
    is_list,
)
from quorker_sim.world.process_ids import ProcessId

TypeHint: TypeAlias = Any
"""The annotation of a field, such as `int` or `tuple[Fault, ...]`, or the class of a record."""

READABLE: Final = True
RAW: Final = False
UNITS: Final = {"_ns": NANOSECONDS, "_ms": MILLISECONDS, "_ppm": CHANCE}


@dataclass(frozen=True, slots=True)
class FieldSpec:
    """Describes one field of a dataclass. `attribute` is its name in Python, and `key` is its name
    in a scenario file."""

    attribute: str
    key: str
    kind: Any
    unit: Unit
    default: object  # MISSING for a required value
    words: tuple[str, ...]  # the allowed words; empty if any text is allowed
    range: tuple[int, int] | None


@cache
def slots_of(cls: TypeHint, form: bool = READABLE) -> tuple[FieldSpec, ...]:
    """Return the fields of a record. The subject of a case is none, because it has its own keys."""
    hints = get_type_hints(cls)
    own = (each for each in fields(cls) if (cls, each.name) != (Case, "subject"))
    return tuple(_slot(cls, each, hints[each.name], form) for each in own)


def _slot(cls: type, each: Field[object], kind: TypeHint, form: bool) -> FieldSpec:
    default = each.default if each.default_factory is MISSING else each.default_factory()
    key = each.name
    unit = WHOLE
    for suffix, meaning in UNITS.items():
        if form is READABLE and kind is int and key.endswith(suffix):
            key = key.removesuffix(suffix)
            unit = meaning
    if unit is CHANCE and cls is ClockKnobs:  # negative values are allowed, because a clock may be too slow
        unit = FRACTION
    words = each.metadata.get("words", ())
    numbers = each.metadata.get("range")
    return FieldSpec(each.name, key, kind, unit, default, words, numbers)


def _unit(slot: FieldSpec, kind: TypeHint, form: bool) -> Unit:
    """Return the unit of a field. The unit of a fault's amount depends on its kind."""
    return rule_of(kind).unit if form is READABLE and slot.attribute == "amount" else slot.unit


def as_toml(value: object) -> object:
    """Return a copy with the types that TOML has, also for tuples and the numbers of NumPy."""
    if isinstance(value, Mapping):
        return {key: as_toml(each) for key, each in cast("Table", value).items()}
    if isinstance(value, list | tuple | set | range):
        return [*map(as_toml, cast("list[object]", value))]
    if isinstance(value, SupportsIndex) and not isinstance(value, bool):
        return value.__index__()
    return float(value) if isinstance(value, float) else value


class Codec:
    """Converts between records and tables. A subclass may treat its own records differently."""

    def to_table(self, item: object, form: bool = READABLE) -> Table:
        """Return the record as a table."""
        kind = getattr(item, "kind", None)
        return {
            slot.key: self._write(getattr(item, slot.attribute), _unit(slot, kind, form), form)
            for slot in self._written_slots(item, form)
        }

    def from_table[T](self, cls: type[T], table: object, where: str, form: bool = READABLE) -> T:
        """Return the record that a table describes. Raises `InvalidInput`, whose message names the
        bad key with `where` as its prefix."""
        return cls(**self.values_in(cls, table, where, form))

    def values_in(self, cls: type, table: object, where: str, form: bool) -> FieldValues:
        """Like `from_table`, but return the values for the record's fields."""
        if not isinstance(table, Mapping):
            raise InvalidInput(f"{where}: {table!r} is not a table")
        given = self._with_usual_keys(cls, dict(cast("Table", table)), where, form)
        slots = self._allowed_slots(cls, given, form)
        allowed = [slot.key for slot in slots]
        for key in given:
            if key not in allowed:
                raise InvalidInput(f"{where}: unknown key {key!r}; allowed: {', '.join(allowed)}")
        values: FieldValues = {}
        for slot in slots:
            if slot.key in given:
                unit = _unit(slot, values.get("kind"), form)
                place = f"{where}.{slot.key}"
                values[slot.attribute] = self._read(slot, slot.kind, given[slot.key], place, unit, form)
            elif slot.default is MISSING:
                raise InvalidInput(f"{where}: {slot.key!r} is missing")
        return values

    def _written_slots(self, item: object, form: bool) -> list[FieldSpec]:
        cls: TypeHint = type(item)
        return [slot for slot in slots_of(cls, form) if getattr(item, slot.attribute) != slot.default]

    def _allowed_slots(self, cls: type, given: Table, form: bool) -> Sequence[FieldSpec]:
        return slots_of(cls, form)

    def _with_usual_keys(self, cls: type, given: Table, where: str, form: bool) -> Table:
        """Return a table that has each value under the key of its field."""
        if cls is Fault and form is READABLE and given.get("kind") in values_of(FaultKind):
            return _spelled_out(given, FaultKind(given["kind"]))
        return given

    def _write(self, value: Any, unit: Unit, form: bool) -> object:
        if isinstance(value, tuple):
            return [self._write(each, unit, form) for each in cast("Sequence[object]", value)]
        if is_dataclass(value):
            return self.to_table(value, form)
        if isinstance(value, Enum):
            return value.value
        if isinstance(value, str):
            return str(value)
        return value if isinstance(value, bool) else unit.write(value)

    def _read(self, slot: FieldSpec, kind: Any, value: object, where: str, unit: Unit, form: bool) -> object:
        if kind is int:
            return read_number(unit, value, where)
        if kind is ProcessId:
            return ProcessId(str(self._read(slot, str, value, where, unit, form)))
        if get_origin(kind) is tuple:
            if not is_list(value):
                raise InvalidInput(f"{where}: {value!r} is not a list")
            kind = get_args(kind)[0]
            items = enumerate(value)
            return tuple(self._read(slot, kind, item, f"{where}[{at}]", unit, form) for at, item in items)
        if get_origin(kind) is types.UnionType:
            kind = next(each for each in get_args(kind) if each is not types.NoneType)
            return self._read(slot, kind, value, where, unit, form)
        if is_dataclass(kind):
            return self.from_table(cast("type[object]", kind), value, where, form)
        if kind is FaultKind and value not in values_of(FaultKind):
            raise InvalidInput(f"{where}: {value!r} is not allowed; {advice_on_kind(value)}")
        if isinstance(kind, type) and issubclass(kind, Enum):
            return kind(_allowed(values_of(kind), value, where))
        if not isinstance(value, kind):
            raise InvalidInput(f"{where}: {value!r} is not {'true or false' if kind is bool else 'a text'}")
        return _allowed(slot.words, value, where) if slot.words else value


CODEC: Final = Codec()


def _spelled_out(given: Table, kind: FaultKind) -> Table:
    """Return a fault's table with a duration, and with each name under the key that holds names."""
    if not rule_of(kind).lasts:
        given.setdefault("for", "0s")
    if isinstance(node := given.get("node"), str):
        is_target = kind in OF_CLIENTS if node == Target.HOLDER else node in list(Target)
        key = "target" if is_target else "host"  # A host of `Programs` may be called "holder".
        if key not in given:
            given[key] = given.pop("node")
    if isinstance(given.get("peer"), str) and kind not in OF_SIDES:
        given["others"] = [given.pop("peer")]
    if kind in OF_SIDES and is_list(side := given.get("amount")) and side and {*map(type, side)} == {str}:
        given["others"] = given.pop("amount")
    return given


@cache
def values_of(kind: type[Enum]) -> tuple[str, ...]:
    """Listing an enum is slow, and a scenario may have thousands of operations."""
    return tuple(str(each.value) for each in kind)


def _allowed(words: tuple[str, ...], value: object, where: str) -> object:
    if value not in words:
        raise InvalidInput(f"{where}: {value!r} is not allowed; one of: {', '.join(words)}")
    return value


def read_number(unit: Unit, value: object, where: str) -> int:
    try:
        return unit.read(value)
    except BadValue as wrong:
        raise InvalidInput(f"{where}: {value!r} {wrong}") from None
