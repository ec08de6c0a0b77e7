"""Adds a `Mark`, which names an object's class, to the data of objects that the receiver would
otherwise rebuild wrongly.

The sender converts its data back, as the receiver will, and compares the outcome with the original.
Usually they agree, and the data is stored as it is. An object gets a `Mark` if it would arrive as
another member of a union or as its base class, or if a validator would change a field again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Union

from quorker.errors import BadPayload
from quorker.values.aliases import Annotation
from quorker.values.conversion import to_data, to_field, to_type, warn_once
from quorker.values.hints import content_types, fields_of, is_object, is_record, members, object_classes
from quorker.values.marks import Mark, class_name, has_room_for_mark, with_mark
from quorker.values.payload import as_decoded
from quorker_core.packing import Decoded, UserValue

_PLAIN: Final = frozenset({type(None), bool, int, float, str, bytes})
_COLLECTIONS: Final = (list, tuple, set, frozenset)
_FAILED: Final = object()


def marked_data(value: UserValue, wanted: Annotation, where: str) -> Decoded:
    """Return the primitive data of a value that has this annotation. Objects that the receiver
    would rebuild wrongly get a `Mark` with their class. Raises `BadPayload`."""
    data = to_data(value, wanted, where)
    if _is_same(value, _arrival(data, wanted), data):
        return data
    return _marked(value, data, wanted, where, is_forced=False)


def marked_for_any_type(value: UserValue, data: Decoded, where: str) -> Decoded:
    """Return the data with a `Mark` (the class name) on each object that has fields. This is for a
    sender that does not know to which type the receiver will convert the data."""
    return _marked(value, data, Any, where, is_forced=True)


def _marked(value: UserValue, data: Decoded, wanted: Annotation, where: str, *, is_forced: bool) -> Decoded:
    """Return the data with a `Mark` (the class name) on each object that needs one. With
    `is_forced`, objects are marked even where the annotation `wanted` is unambiguous."""
    kind = value.__class__
    if kind in _PLAIN:
        return data
    if is_record(kind) or not issubclass(kind, (dict, *_COLLECTIONS)):
        return _marked_object(value, data, wanted, where, is_forced=is_forced)
    choices = [types for each in members(wanted) if (types := content_types(each, value)) is not None]
    hints: list[Annotation] = [Union[each] for each in zip(*choices, strict=True)] or [Any] * len(value)  # noqa: UP007

    def marked_item(item: UserValue, hint: Annotation) -> Decoded:
        own = to_data(item, hint, where, "deterministic" if wanted is Any else None)
        return _marked(item, own, hint, where, is_forced=is_forced or len(choices) > 1)

    if issubclass(kind, dict):
        _require_clear_keys(value, data, wanted, where)
        items = zip(value.items(), hints, strict=True)
        return {**data, **{to_data(key, Any, where): marked_item(item, hint) for (key, item), hint in items}}
    marked = list(map(marked_item, value, hints))
    # The items of a set stay in the order that they have in `data`.
    return marked if issubclass(kind, (list, tuple)) else _in_order_of(data, marked)


def _in_order_of(data: Decoded, marked: list[object]) -> list[object]:
    positions = {repr(as_decoded(each)): position for position, each in enumerate(data)}
    return sorted(marked, key=lambda each: positions.get(repr(as_decoded(each)), 0))


def _require_clear_keys(value: UserValue, data: Decoded, wanted: Annotation, where: str) -> None:
    """Raise `BadPayload` if the receiver would rebuild a dict key as another class. Unlike values,
    keys cannot carry a `Mark` that names their class."""
    hints = [each.__args__[0] for each in members(wanted) if len(getattr(each, "__args__", ())) == 2]
    if len(hints) != 1 or len(object_classes(hints[0])) < 2:
        return
    for key in value:
        stored = to_data(key, hints[0], where)
        if len(data) < len(value) or _marked(key, stored, hints[0], where, is_forced=False) is not stored:
            raise BadPayload(
                f"{where}: the key {key!r} would arrive as another class: use one class for all keys"
            )


def _marked_object(
    value: UserValue, data: Decoded, wanted: Annotation, where: str, *, is_forced: bool
) -> Decoded:
    kind = value.__class__
    declared = object_classes(wanted)
    is_forced = is_forced and is_record(kind) and (has_room_for_mark(data) or data == {})
    if not is_forced and not issubclass(kind, tuple(declared)):
        return data  # The receiver converts the value to the annotated type.
    arrived = _arrival(data, wanted)
    if not is_record(kind):
        is_other_member = kind in declared and arrived.__class__ is not kind and is_object(arrived.__class__)
        return with_mark(data, Mark([class_name(kind)], {})) if is_other_member else data
    if not is_forced and _is_same(value, arrived, data):
        return data
    classes = [
        each for each in kind.__mro__ if is_record(each) and (is_forced or issubclass(each, tuple(declared)))
    ]
    classes = [
        each for each in classes if each.__module__.partition(".")[0] not in ("pydantic", "msgspec")
    ] or [kind]
    own = _arrival(data, declared.get(kind, kind))
    if own is _FAILED and kind not in declared and arrived is not _FAILED and not is_forced:
        warn_once(
            f"a {kind.__qualname__} cannot be made of its data, so it arrives as {arrived.__class__.__qualname__}"
        )
        return data
    fields = {} if own is _FAILED else _wrong_fields(value, own, data, declared.get(kind, kind), where)
    if not is_forced and not fields and arrived.__class__ is own.__class__:
        return data
    return with_mark(data, Mark([*map(class_name, classes)], fields))


def _wrong_fields(
    value: UserValue, arrived: UserValue, data: Decoded, wanted: Annotation, where: str
) -> dict[str, object]:
    """Return the data of the fields whose values change when the receiver constructs the record
    again."""
    again = to_data(arrived, wanted, where)
    wrong: dict[str, object] = {}
    has_changed_field = False
    for field in fields_of(wanted):
        sent, got = getattr(value, field.name, None), getattr(arrived, field.name, None)
        # Compare the stored data before the values, because a serializer may mask a field on
        # purpose.
        is_equal = again == data or _has_same_entry(again, data, field.key) or _is_equal(sent, got)
        if is_equal and _classes(sent) == _classes(got):
            continue
        place = f"{where}.{field.name}"
        exact = marked_data(sent, field.hint, place)
        restored = to_field(as_decoded(exact), field.hint, place)
        if _classes(restored) != _classes(got) or not _is_equal(restored, got):
            wrong[field.name] = exact
            has_changed_field |= field.is_argument and _classes(restored) == _classes(got)
    if has_changed_field:
        _require_same_state(value, arrived, wanted, where)
    return wrong


def _has_same_entry(one: Decoded, other: Decoded, key: str) -> bool:
    return one.__class__ is other.__class__ is dict and key in one and one[key] == other.get(key)


def _require_same_state(value: UserValue, arrived: UserValue, wanted: Annotation, where: str) -> None:
    """Raise `BadPayload` if the receiver's copy of the object would differ in an attribute that is
    not a field. That happens if the constructor changes a field each time it runs, and computes the
    attribute from that field."""
    sent, got = _attributes(value), _attributes(arrived)
    fields = {*[each.name for each in fields_of(wanted)], *getattr(value.__class__, "model_fields", ())}
    for name in (sent.keys() & got.keys()) - fields:
        is_data = type(got[name]) in (*_PLAIN, dict, *_COLLECTIONS) or is_object(type(got[name]))
        if is_data and not _is_equal(sent[name], got[name]):
            raise BadPayload(
                f"{where}: {type(value).__name__} changes its fields each time that it is created, and {name!r} "
                f"would arrive with another value: make {name!r} a field, or leave converted values unchanged"
            )


def _attributes(record: object) -> dict[str, object]:
    return {**getattr(record, "__dict__", {}), **(getattr(record, "__pydantic_private__", None) or {})}


def _arrival(data: Decoded, wanted: Annotation) -> UserValue:
    """Convert the data as its receiver will, and return the value, or `_FAILED` after an error."""
    with suppress(Exception):  # Validators may raise anything, which the receiver then reports.
        return to_type(as_decoded(data), wanted, "the value")
    return _FAILED


def _is_same(value: UserValue, arrived: UserValue, data: Decoded) -> bool:
    return _classes(value) == _classes(arrived) and _has_data(arrived, data)


def _has_data(value: UserValue, data: Decoded) -> bool:
    with suppress(BadPayload):
        return bool(to_data(value, Any, "the value") == data)
    return False


def _is_equal(one: object, other: object) -> bool:
    """Compare by data if possible, because `==` of a class may ignore fields."""
    try:
        return bool(to_data(one, Any, "", "deterministic") == to_data(other, Any, "", "deterministic"))
    except BadPayload:
        with suppress(Exception):  # NumPy arrays, for example, raise here.
            return bool(one == other)
    return False


def _classes(value: UserValue) -> object:
    """Return the classes of all objects in a value, in a structure that can be compared."""
    kind = value.__class__
    if kind in _PLAIN:
        return None
    if is_record(kind):
        return kind, *[_classes(getattr(value, each.name, None)) for each in fields_of(kind)]
    if issubclass(kind, dict):
        return _classes([*value, *value.values()])
    if issubclass(kind, (set, frozenset)):
        return frozenset(map(_classes, value)) - {None} or None
    if issubclass(kind, (list, tuple)):
        found = tuple(map(_classes, value))
        return found if any(found) else None
    return kind
