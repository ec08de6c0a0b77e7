"""Reads the options of a record from its declaration, and builds records with a choice of them.

An *option* is a field that has a default. The options of a nested record have dotted names, such as
`start.tenant`. Nothing here names a field, so a new option is found as soon as it is declared.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import MISSING, fields
from functools import cache
from types import NoneType, UnionType
from typing import NamedTuple, Union, get_args, get_origin, get_type_hints

from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.wire_form import field_count
from quorker_sim.scenario_files.case_codec import TypeHint


class Field(NamedTuple):
    """Describes a field of a command or named tuple. If the field is optional and can hold a named
    tuple, `nested` is that tuple's class. `types` has the field's other possible types, except
    None."""

    name: str
    types: tuple[TypeHint, ...]
    nested: type | None
    default: object
    may_be_none: bool

    @property
    def is_required(self) -> bool:
        return self.default is MISSING


def alternatives(hint: object) -> tuple[TypeHint, ...]:
    """Return the types in a union, leaving out None. For any other type, return only that type."""
    members = get_args(hint) if get_origin(hint) in (Union, UnionType) else (hint,)
    return tuple(each for each in members if each is not NoneType)


def fields_of(record_type: TypeHint) -> tuple[Field, ...]:
    """Return the fields of a command, or of a named tuple in a command."""
    return _read_fields(record_type)  # mypy refuses classes as arguments of a cached function.


@cache
def _read_fields(record_type: TypeHint) -> tuple[Field, ...]:
    if hasattr(record_type, "_fields"):
        defaults = {name: record_type._field_defaults.get(name, MISSING) for name in record_type._fields}
    else:
        defaults = {each.name: each.default for each in fields(record_type)}
    hints = get_type_hints(record_type)
    found = list[Field]()
    for name, default in defaults.items():
        types = alternatives(hints[name])
        nested = next((each for each in types if hasattr(each, "_fields") and default is not MISSING), None)
        others = tuple(each for each in types if each is not nested)
        found.append(Field(name, others, nested, default, NoneType in get_args(hints[name])))
    return tuple(found)


def options_of(record_type: TypeHint, level: int) -> tuple[str, ...]:
    """Return the names of the record's options (fields with a default) that this format level
    accepts."""
    names: list[str] = []
    for field in fields_of(record_type)[: field_count(record_type, level)]:
        if field.types and not field.is_required:
            names.append(field.name)
        if field.nested is not None:
            names += [f"{field.name}.{name}" for name in options_of(field.nested, level)]
    return tuple(names)


def options_in(record: object) -> Iterator[str]:
    """Yield the names of the options that differ from their defaults in this record."""
    for field in fields_of(record.__class__):
        value = getattr(record, field.name)
        if value.__class__ is field.nested:
            yield from (f"{field.name}.{name}" for name in options_in(value))
        elif not field.is_required and value != field.default:
            yield field.name


def build[RecordT](
    record_type: type[RecordT],
    options: Collection[str],
    value_of: Callable[[Field], object],
    prefix: str = "",
) -> RecordT:
    """Return a record whose required fields and `options` have the values that `value_of` gives.
    `value_of` receives each field under its dotted name."""
    values: dict[str, object] = {}
    for field in fields_of(record_type):
        name = prefix + field.name
        if field.is_required or name in options:
            values[field.name] = value_of(field._replace(name=name))
        elif field.nested is not None and any(each.startswith(f"{name}.") for each in options):
            values[field.name] = build(field.nested, options, value_of, f"{name}.")
    return record_type(**values)


def job_options(level: int) -> tuple[str, ...]:
    """Return the names of a job's options at this format level. `args` is left out, because the
    arguments identify the job."""
    return tuple(name for name in options_of(NewJob, level) if name != "args")
