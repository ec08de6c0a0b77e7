"""Converts the annotated classes that need no library: tuples, paths, and subclasses of plain
classes, such as `OrderedDict`.

Plain data stays plain for a subclass, because text must not become a `SafeString` by itself. So the
sender marks each object that has the annotated class, and the receiver rebuilds only those.
"""

import inspect
from collections import defaultdict
from contextvars import ContextVar
from types import NoneType
from typing import Any, Final, Literal, Union

from quorker.errors import BadPayload
from quorker.values.aliases import Annotation
from quorker.values.exact import as_class, base_of, needs_exact_form, value_class
from quorker.values.hints import (
    URL_MARK,
    is_record,
    is_text_class,
    is_typed_dict,
    item_hints,
    item_types,
    members,
    split,
)
from quorker.values.marks import AS_ANNOTATED, Mark, is_as_annotated, with_mark
from quorker_core.packing import Decoded, UserValue

reads_as_0_12_0: Final = ContextVar("quorker_reads_as_0_12_0", default=False)
"""Releases up to 0.12.0 converted neither these classes nor the bounds of type variables."""


def is_subclass_of_plain(kind: Annotation) -> bool:
    """Return whether this is a class such as `OrderedDict`, or the `Timestamp` of pandas."""
    if not inspect.isclass(kind) or is_record(kind) or is_typed_dict(kind):
        return False
    return kind is not frozendict and base_of(kind) not in (None, kind)


def is_path(kind: Annotation) -> bool:
    return inspect.isclass(kind) and issubclass(kind, value_class("Path").__base__)


def is_rebuilt(kind: Annotation) -> bool:
    """Return whether `with_own_classes` makes objects of this class."""
    return is_subclass_of_plain(kind) or is_text_class(kind) or hasattr(kind, URL_MARK)


def rebuilt(value: UserValue, wanted: Annotation) -> UserValue:
    """Return an object of the annotated class for the value of its base class. Raises
    `TypeError`."""
    kind, parts = split(wanted)
    try:
        if kind is defaultdict:
            return defaultdict[Any, Any](split(parts[-1])[0] if parts else None, value)
        return as_class(value, kind) if needs_exact_form(value.__class__) else kind(value)
    except Exception:  # noqa: BLE001  # A constructor may raise anything.
        base = type(value).__name__
        raise TypeError(f"a {kind.__name__} cannot be made of a {base}: annotate it as {base}") from None


def with_class_marks(value: UserValue, wanted: Annotation) -> Decoded:
    """Return the value with a mark on each object of an annotated class that `is_rebuilt`."""
    kind = value.__class__
    data = value
    if base_of(kind) is dict:
        pairs = zip(value.items(), item_hints(wanted, value), strict=True)
        data = {key: with_class_marks(each, hint) for (key, each), hint in pairs}
    elif base_of(kind) in (list, tuple):
        data = [*map(with_class_marks, value, item_hints(wanted, value), strict=True)]
    for named in _rebuilt_members(wanted):
        if issubclass(kind, named) and not is_path(kind):
            return with_mark(data if base_of(kind) else str(value), Mark([AS_ANNOTATED, named.__qualname__]))
    return data


def with_own_classes(data: Decoded, wanted: Annotation, where: str) -> UserValue:
    """Undo `with_class_marks`, and make a path of text for one. Raises `BadPayload`."""
    named = _rebuilt_members(wanted)
    if is_as_annotated(data):
        own = next((each for kind, each in named.items() if kind.__qualname__ == data.mark.classes[-1]), None)
        value = with_own_classes(data.data, wanted if data.data.__class__ in (dict, list) else Any, where)
        try:
            return value if own is None else rebuilt(with_tuples(value, own), own)
        except TypeError as error:
            raise BadPayload(f"{where}: {error}") from None
    if data.__class__ is str and not any(_takes_text(split(each)[0]) for each in members(wanted)):
        return next((kind(data) for kind in named if is_path(kind)), data)
    if data.__class__ is dict:
        pairs = zip(data.items(), item_hints(wanted, data), strict=True)
        return {key: with_own_classes(each, hint, where) for (key, each), hint in pairs}
    if data.__class__ is list:
        return [with_own_classes(*each, where) for each in zip(data, item_hints(wanted, data), strict=True)]
    return data


def _takes_text(kind: Annotation) -> bool:
    return kind in (Any, object, Literal) or (inspect.isclass(kind) and issubclass(kind, str))


def _rebuilt_members(wanted: Annotation) -> dict[type, Annotation]:
    return {split(each)[0]: each for each in members(wanted) if is_rebuilt(split(each)[0])}


def with_tuples(value: Decoded, wanted: Annotation) -> UserValue:
    """Return the value with tuples instead of lists where the annotation has tuples. Other plain
    data is unchanged."""
    kind, parts = split(wanted)
    if kind is Union:
        return with_tuples(value, _part_for(value, parts))
    given = value.__class__
    if given is list and kind is tuple:
        return tuple(map(with_tuples, value, item_types(parts, len(value)), strict=True))
    if given is list and len(parts) == 1:
        return [with_tuples(each, parts[0]) for each in value]
    if given is dict and len(parts) == 2 and kind is not tuple:
        return {key: with_tuples(each, parts[1]) for key, each in value.items()}
    return value


def _part_for(value: object, parts: tuple[Annotation, ...]) -> Annotation:
    """Return the type in a union that fits the value. For a list, a list type is preferred to a
    tuple type."""
    kinds = {split(part)[0]: part for part in parts if part is not NoneType}
    return next(iter(kinds.values())) if len(kinds) == 1 else kinds.get(type(value), kinds.get(tuple))
