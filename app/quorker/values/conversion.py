"""Converts objects to primitive data, and primitive data to the type of an annotation.

msgspec and pydantic do the work. This module adds what they leave open: the choice among the
members of a union that are stored alike, and the `Mark` of an object that needs one.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, Literal

from quorker.errors import BadPayload
from quorker.values.aliases import Annotation, UserFunction
from quorker.values.hints import (
    URL_MARK,
    content_types,
    fields_of,
    is_object,
    is_record,
    leaves,
    members,
    object_classes,
    split,
    type_name,
    with_fields,
    with_tuples,
)
from quorker.values.marks import Marked, marks_in, named_class
from quorker_core.errors import ConfigurationError
from quorker_core.packing import Decoded, UserValue

logger = logging.getLogger("quorker.tasks")
_COLLECTIONS: Final[dict[type, UserFunction]] = {tuple: tuple, set: set, frozenset: frozenset}


def to_data(
    value: UserValue, wanted: Annotation, where: str, order: Literal["deterministic"] | None = None
) -> Decoded:
    """Return the primitive data of a value. Raises `BadPayload`."""
    try:
        to_builtins = _msgspec(where, wanted).to_builtins
        return to_builtins(value, builtin_types=(bytes,), enc_hook=_dumped, order=order)
    except (TypeError, ValueError, RecursionError) as error:
        raise BadPayload(f"{where}: {type(value).__name__} is not encodable: {error}") from None


def to_type(data: Decoded, wanted: Annotation, where: str) -> UserValue:
    """Return decoded data as a value of this type. Raises `BadPayload`."""
    if data is None:
        return None
    if data.__class__ is Marked:
        return _to_marked_class(data, wanted, where)
    if next(marks_in(data), None) is not None and (choices := _containers_for(data, wanted)):
        return (
            _to_one_of(data, wanted, where, choices)
            if len(choices) > 1
            else _by_parts(data, choices[0], where)
        )
    try:
        return _msgspec(where, wanted).convert(data, wanted, builtin_types=(bytes,), dec_hook=_validated)
    except TypeError as error:  # msgspec refuses unions whose members are stored alike
        if len(choices := members(wanted)) > 1:
            return _to_one_of(data, wanted, where, choices)
        return _by_parts(data, choices[0], where, error)
    except ValueError as error:
        names_value = not isinstance(data, (str, int, float)) or repr(data) in str(error)
        got = "" if names_value else f": {data!r:.100}"
        raise BadPayload(f"{where} is no {type_name(wanted)}: {error}{got}") from error


def to_field(data: Decoded, hint: Annotation, where: str) -> UserValue:
    """Convert the stored data of a field to the field's type, `hint`. If that type is primitive,
    the data is not checked, because a validator may have given the field another type."""
    has_objects = any(is_object(leaf) for each in members(hint) for leaf in leaves(each))
    return to_type(data, hint, where) if has_objects else with_tuples(data, hint)


# ---------------------------------------- unions


def _to_one_of(data: Decoded, wanted: Annotation, where: str, choices: Sequence[Annotation]) -> UserValue:
    """Convert the data to the type in a union that fits it best."""
    for part in sorted(choices, key=lambda part: _misfit(data, part)):
        with suppress(BadPayload):
            return to_type(data, part, where)
    raise BadPayload(f"{where} is no {type_name(wanted)}")


def _misfit(data: Decoded, part: Annotation) -> tuple[int, bool, int, int]:
    """Return a sort key for how badly the data fits one type of a union. The lowest key wins. The
    best type matches the class names stored with the data (`Mark`). Among equals, prefer a type
    that needs no conversion, such as `str` in `UUID | str`, then the class that drops the fewest
    keys, and then the class that needs the fewest defaults."""
    classes = [leaf for leaf in leaves(part) if is_object(leaf)]
    unknown_marks = sum(named_class(mark, classes) is None for mark in marks_in(data))
    if data.__class__ is not dict or split(part)[0] not in classes or not is_record(split(part)[0]):
        return unknown_marks, bool(classes), 0, 0
    fields = fields_of(part)
    dropped = data.keys() - {name for each in fields for name in (each.key, each.name)}
    missing = [each for each in fields if each.key not in data and each.name not in data]
    return unknown_marks, True, len(dropped), len(missing)


def rivals(data: Decoded, wanted: Annotation) -> list[Annotation]:
    """Return the classes of a union that tie as the best fit for data that does not name its
    class."""
    fitting = [each for each in members(wanted) if is_convertible(data, each)]
    best = min([_misfit(data, each) for each in fitting], default=None)
    return [each for each in fitting if _misfit(data, each) == best and object_classes(each)]


def is_convertible(data: Decoded, wanted: Annotation) -> bool:
    """Return whether primitive data can be made an object of this type."""
    try:
        return to_type(data, wanted, "the value") is not None
    except BadPayload:
        return False


# ---------------------------------------- containers and records that msgspec cannot convert whole


def _containers_for(data: Decoded, wanted: Annotation) -> list[Annotation]:
    return [each for each in members(wanted) if content_types(each, data) is not None]


def _by_parts(data: Decoded, wanted: Annotation, where: str, refusal: Exception | None = None) -> UserValue:
    """Convert each item of a container, or each field of a record."""
    kind, parts = split(wanted)
    if data.__class__ in (list, dict) and (types := content_types(wanted, data)) is not None:
        if data.__class__ is dict:
            key_type = parts[0] if len(parts) == 2 else Any
            return {
                to_type(key, key_type, where): to_type(each, hint, f"{where}[{key!r}]")
                for (key, each), hint in zip(data.items(), types, strict=True)
            }
        items = [to_type(each, types[index], f"{where}[{index}]") for index, each in enumerate(data)]
        return _COLLECTIONS.get(kind, list)(items)
    if (
        data.__class__ in (list, dict)
        and is_object(kind)
        and is_record(kind)
        and not hasattr(kind, "model_validate")
    ):
        return _by_fields(data, wanted, where)
    raise BadPayload(f"{where} cannot be made a {type_name(wanted)}: {refusal}") from refusal


def _by_fields(data: Decoded, wanted: Annotation, where: str) -> UserValue:
    kind, fields = split(wanted)[0], fields_of(wanted)
    if data.__class__ is list and hasattr(kind, "_fields"):
        data = dict(zip([each.key for each in fields], data, strict=False))
    elif data.__class__ is list:
        raise BadPayload(f"{where} is no {type_name(wanted)}: it is a list")
    given = [each for each in fields if each.is_argument and each.key in data]
    try:
        return kind(
            **{each.name: to_type(data[each.key], each.hint, f"{where}.{each.name}") for each in given}
        )
    except (TypeError, ValueError) as error:
        raise BadPayload(f"{where} is no {type_name(wanted)}: {error}") from error


# ---------------------------------------- marks


def _to_marked_class(marked: Marked, wanted: Annotation, where: str) -> UserValue:
    declared, (sent, *_) = object_classes(wanted), marked.mark.classes
    kind = named_class(marked.mark, list(declared))
    if kind is None and len(equal := rivals(marked.data, wanted)) > 1:
        raise BadPayload(
            f"{where} was sent as {sent}, which {wanted} does not name, and its data fits "
            f"{' and '.join(map(type_name, equal))}: keep the name of the class while jobs are waiting"
        )
    if kind is not None and not sent.endswith(f":{kind.__qualname__}"):
        warn_once(
            f"a {sent} arrives as its base class {kind.__qualname__}: import its module in this process too"
        )
    target = wanted if kind is None else declared.get(kind, kind)
    value = to_type(marked.data, target, where)
    if not is_record(value.__class__):
        return value
    known = [
        each
        for each in fields_of(declared.get(value.__class__, value.__class__))
        if each.name in marked.mark.fields
    ]
    return with_fields(
        value,
        {
            each.name: to_field(marked.mark.fields[each.name], each.hint, f"{where}.{each.name}")
            for each in known
        },
    )


@lru_cache(1024)
def warn_once(message: str) -> None:
    logger.warning("%s", message)


# ---------------------------------------- the libraries


def _dumped(value: UserValue) -> UserValue:
    """Return the primitive data of a pydantic model or URL; msgspec converts all other objects."""
    if hasattr(value, "model_dump"):
        return value.model_dump(by_alias=True, round_trip=True)
    if hasattr(value, URL_MARK):
        return str(value)
    raise TypeError(f"{type(value).__name__} is no dataclass, attrs or pydantic object")


def _validated(wanted: Annotation, value: UserValue) -> UserValue:
    if hasattr(wanted, "model_validate"):
        return wanted.model_validate(value)
    if hasattr(wanted, URL_MARK):
        return wanted(value)
    raise TypeError(f"nothing makes a {type_name(wanted)} of plain data")


def _msgspec(where: str, wanted: Annotation) -> Any:
    try:
        import msgspec  # Apps that pass only primitive data need not install it.
    except ImportError:
        raise ConfigurationError(
            f"{where} is a {type_name(wanted)}: objects need `pip install 'quorker[typed]'`"
        ) from None
    return msgspec
