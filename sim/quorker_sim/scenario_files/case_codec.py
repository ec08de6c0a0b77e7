"""Encodes cases as plain tables, for scenario files and replay tokens.

The records of `quorker_sim.cases.case` are the schema. `READABLE` is for people, `RAW` for tokens.

Default values are left out, except for the levels of the job store. Their default is the newest
level, which changes between versions, and a saved run must keep the rules that it had.
"""

import types
from collections.abc import Mapping, Sequence
from dataclasses import MISSING, Field, dataclass, fields, is_dataclass
from enum import Enum
from functools import cache
from typing import Any, Final, SupportsIndex, TypeAlias, cast, get_args, get_origin, get_type_hints

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import (
    DRAW_MAX,
    ClockKnobs,
    Fault,
    FaultKind,
    FieldValues,
    JobsKnobs,
    Op,
    OpKind,
    StoreKnobs,
    Target,
)
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SIDES, advice_on_kind, rule_of
from quorker_sim.cluster.cases.numbered_ops import FORMER_KEYS, OF_DEPLOYMENTS, op_from_number, parts_of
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
    """Return the fields of a record."""
    hints = get_type_hints(cls)
    return tuple(_slot(cls, each, hints[each.name], form) for each in fields(cls))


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


@cache
def slots_of_op(kind: OpKind, form: bool = READABLE) -> tuple[FieldSpec, ...]:
    """Return the optional fields that operations of this kind have."""
    return tuple(slot for slot in slots_of(Op, form) if slot.attribute in parts_of(kind))


def _slots_for(cls: type, kind: object, form: bool) -> tuple[FieldSpec, ...]:
    if cls is not Op or not isinstance(kind, OpKind):
        return slots_of(cls, form)
    return (*(slot for slot in slots_of(Op, form) if slot.default is MISSING), *slots_of_op(kind, form))


def _unit(slot: FieldSpec, kind: TypeHint, form: bool) -> Unit:
    """Return the unit of a field. The unit of a fault's amount depends on its kind."""
    return rule_of(kind).unit if form is READABLE and slot.attribute == "amount" else slot.unit


# ---------------------------------------------------------------------- to tables


def to_table(item: object, form: bool = READABLE) -> Table:
    """Return the object as a table, without default values."""
    kind = getattr(item, "kind", None)
    slots = _slots_for(item.__class__, kind, form)
    given = [slot for slot in slots if getattr(item, slot.attribute) != slot.default]
    if isinstance(item, Op) and given[-1].default is MISSING and given[-1] is not slots[-1]:
        # Write one option even though it has its default value. An operation without any option
        # would be read back as `amount = 1`, which may mean other values.
        given.append(next(slot for slot in reversed(slots) if (kind, slot.attribute) not in OF_DEPLOYMENTS))
    table = {slot.key: _write(getattr(item, slot.attribute), _unit(slot, kind, form), form) for slot in given}
    if isinstance(item, JobsKnobs):
        table |= {"supports": item.supports, "upgrades_to": item.upgrades_to}
    if isinstance(item, StoreKnobs):
        table["level"] = item.level
    return table


def _write(value: Any, unit: Unit, form: bool) -> object:
    if isinstance(value, tuple):
        return [_write(each, unit, form) for each in cast("Sequence[object]", value)]
    if is_dataclass(value):
        return to_table(value, form)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, str):
        return str(value)
    return value if isinstance(value, bool) else unit.write(value)


# ---------------------------------------------------------------------- from tables


def as_toml(value: object) -> object:
    """Return a copy with the types that TOML has, also for tuples and the numbers of NumPy."""
    if isinstance(value, Mapping):
        return {key: as_toml(each) for key, each in cast("Table", value).items()}
    if isinstance(value, list | tuple | set | range):
        return [*map(as_toml, cast("list[object]", value))]
    if isinstance(value, SupportsIndex) and not isinstance(value, bool):
        return value.__index__()
    return float(value) if isinstance(value, float) else value


def from_table[T](cls: type[T], table: object, where: str, form: bool = READABLE) -> T:
    """Return the object that a table describes. Raises `InvalidInput`, whose message names the bad
    key with `where` as its prefix."""
    if not isinstance(table, Mapping):
        raise InvalidInput(f"{where}: {table!r} is not a table")
    given = dict(cast("Table", table))
    kind = None
    if cls is JobsKnobs and "housed" in given:  # version 0.1.0 called `colocated` "housed"
        given["colocated"] = given.pop("housed")
    if cls is Op and given.get("kind") in _values_of(OpKind):
        kind = OpKind(given["kind"])
        given = _with_names(given, kind, where, form)
    if cls is Fault and form is READABLE and given.get("kind") in _values_of(FaultKind):
        given = _spelled_out(given, FaultKind(given["kind"]))
    slots = _slots_for(cls, kind, form)
    allowed = [slot.key for slot in slots]
    for key in given:
        if key not in allowed:
            raise InvalidInput(f"{where}: unknown key {key!r}; allowed: {', '.join(allowed)}")
    values: FieldValues = {}
    for slot in slots:
        if slot.key in given:
            unit = _unit(slot, values.get("kind"), form)
            value = given[slot.key]
            values[slot.attribute] = _read(slot, slot.kind, value, f"{where}.{slot.key}", unit, form)
        elif slot.default is MISSING:
            raise InvalidInput(f"{where}: {slot.key!r} is missing")
    return cls(**values)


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


def _with_names(given: Table, kind: OpKind, where: str, form: bool) -> Table:
    """Return an operation's table with a key for each option. Files of version 0.1.0 store the
    options in `amount`, as a table or encoded in a number."""
    own = {slot.key for slot in slots_of_op(kind, form)}
    amount = given.pop("amount", None)
    if isinstance(amount, Mapping):
        named = cast("Table", amount)
        return {**given, **{FORMER_KEYS.get(key, key): value for key, value in named.items()}}
    if amount is None and own & given.keys():
        return given
    number = _read_number(WHOLE, 1 if amount is None else amount, f"{where}.amount")
    if not 0 <= number <= DRAW_MAX:
        raise InvalidInput(f"{where}.amount: {number} must be from 0 to {DRAW_MAX}")
    said = to_table(op_from_number(0, kind, 0, number), form)
    return {**{key: value for key, value in said.items() if key in own}, **given}


def _read(slot: FieldSpec, kind: Any, value: object, where: str, unit: Unit, form: bool) -> object:
    if kind is int:
        return _read_number(unit, value, where)
    if kind is ProcessId:
        return ProcessId(str(_read(slot, str, value, where, unit, form)))
    if get_origin(kind) is tuple:
        if not is_list(value):
            raise InvalidInput(f"{where}: {value!r} is not a list")
        kind = get_args(kind)[0]
        items = enumerate(value)
        return tuple(_read(slot, kind, item, f"{where}[{at}]", unit, form) for at, item in items)
    if get_origin(kind) is types.UnionType:
        kind = next(each for each in get_args(kind) if each is not types.NoneType)
        return _read(slot, kind, value, where, unit, form)
    if is_dataclass(kind):
        return from_table(cast("type[object]", kind), value, where, form)
    if kind is FaultKind and value not in _values_of(FaultKind):
        raise InvalidInput(f"{where}: {value!r} is not allowed; {advice_on_kind(value)}")
    if isinstance(kind, type) and issubclass(kind, Enum):
        return kind(_allowed(_values_of(kind), value, where))
    if not isinstance(value, kind):
        raise InvalidInput(f"{where}: {value!r} is not {'true or false' if kind is bool else 'a text'}")
    return _allowed(slot.words, value, where) if slot.words else value


@cache
def _values_of(kind: type[Enum]) -> tuple[str, ...]:
    """Listing an enum is slow, and a scenario may have thousands of operations."""
    return tuple(str(each.value) for each in kind)


def _allowed(words: tuple[str, ...], value: object, where: str) -> object:
    if value not in words:
        raise InvalidInput(f"{where}: {value!r} is not allowed; one of: {', '.join(words)}")
    return value


def _read_number(unit: Unit, value: object, where: str) -> int:
    try:
        return unit.read(value)
    except BadValue as wrong:
        raise InvalidInput(f"{where}: {value!r} {wrong}") from None
