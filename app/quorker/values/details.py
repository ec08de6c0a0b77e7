"""Adds to the data of a value what its receiver cannot learn from the annotation: the class of each
object, the unset fields of a model, private fields and time zones.

The class is stored even where the sender's annotation allows no other, because the receiver's
annotation may differ after a deploy. No detail changes what earlier releases read (`marks.py`).
"""

from __future__ import annotations

from collections.abc import MutableSet
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import datetime
from types import GenericAlias
from typing import Any, Final, Union

from quorker.errors import BadPayload
from quorker.values.aliases import Annotation
from quorker.values.conversion import to_field
from quorker.values.differences import SCALARS, difference, without_warnings
from quorker.values.hints import (
    UNIONS,
    field_places,
    fields_of,
    is_model,
    is_record,
    is_root_model,
    item_hints,
    leaves,
    members,
    object_classes,
    private_fields_of,
    split,
)
from quorker.values.marking import class_names, marked_data
from quorker.values.marks import Mark, Marked, has_room_for_mark, with_mark, with_zone
from quorker.values.objects import to_data
from quorker.values.payload import as_decoded
from quorker_core.packing import Decoded, UserValue

_SEQUENCES: Final = (list, tuple)
_CONTAINERS: Final[tuple[Annotation, ...]] = (dict, list, tuple, set, frozenset)


def with_details(value: UserValue, data: Decoded, wanted: Annotation) -> Decoded:
    """Return `data`, which `marked_data` has made of the value, with its details. Parts that a
    serializer has given another shape get none."""
    kind = value.__class__
    if kind in SCALARS:
        return data
    if kind is datetime:
        zone = getattr(value.tzinfo, "key", None)
        is_own_text = zone and datetime in object_classes(wanted) and data == to_data(value, kind, "")
        return with_zone(data, zone) if is_own_text else data
    if is_record(kind):
        return _record_with_details(value, data, wanted)
    if issubclass(kind, dict) and data.__class__ is dict:
        keys = [to_data(key, Any, "") for key in value]
        entries = zip(keys, value.values(), item_hints(wanted, value), strict=True)
        return data | {key: with_details(item, data[key], hint) for key, item, hint in entries if key in data}
    if data.__class__ not in _SEQUENCES or not issubclass(kind, (*_SEQUENCES, set, frozenset)):
        return data
    if any(split(each)[0] in (AbstractSet, MutableSet) for each in members(wanted)):
        return data  # Release 0.4.0 makes a list of such a set if its items have marks.
    items = value if issubclass(kind, _SEQUENCES) else _in_order_of(data, value)
    return [*map(with_details, items, data, item_hints(wanted, value))] if len(items) == len(data) else data


def _in_order_of(data: Decoded, items: UserValue) -> list[UserValue]:
    """Return the items of a set in the order of their data, without those that it does not have."""
    by_data: dict[str, list[UserValue]] = {}
    for item in items:
        by_data.setdefault(_sorted_text(to_data(item, Any, "")), []).append(item)
    return [alike.pop(0) for each in data if (alike := by_data.get(_sorted_text(each)))]


def _sorted_text(data: Decoded) -> str:
    return repr(to_data(as_decoded(data), Any, "", "deterministic"))


def _record_with_details(value: UserValue, given: Decoded, wanted: Annotation) -> Decoded:
    kind, declared = value.__class__, object_classes(wanted)
    if not issubclass(kind, tuple(declared)):
        return given  # The receiver converts the value to the annotated type.
    own, is_marked = declared.get(kind, kind), given.__class__ is Marked
    mark, data = (
        (given.mark, given.data) if is_marked else (Mark(class_names(kind, declared), is_shared=True), given)
    )
    hints = {each.name: each.hint for each in fields_of(own)}
    fields = {
        name: with_details(getattr(value, name), each, hints[name]) for name, each in mark.fields.items()
    }
    if is_root_model(kind):
        root = data if fields else with_details(value.root, data, hints["root"])
        if root.__class__ is Marked and not fields:
            fields["root"] = root  # The data has room for only one mark.
        else:
            data = root
    elif places := [each for each in field_places(own, data) if each[0].name not in fields]:
        data = dict(data) if data.__class__ is dict else list(data)
        for field, place in places:
            data[place] = with_details(getattr(value, field.name, None), data[place], field.hint)
    mark = mark._replace(is_shared=mark.is_shared and not fields)
    others = [each.__qualname__ for each in declared if not issubclass(kind, each)]
    if not (is_marked or has_room_for_mark(data) or (data == {} and others and _ignores_other_keys(kind))):
        return data
    unset = (
        [name for name in kind.model_fields if name not in value.model_fields_set] if is_model(kind) else []
    )
    return with_mark(
        data, mark._replace(fields=fields, others=others, unset=unset, private=_private(value, own))
    )


def _ignores_other_keys(kind: type) -> bool:
    """Return whether earlier releases can certainly make this class of the wrapper of a mark."""
    return not is_model(kind) and not hasattr(kind, "__struct_fields__")


def _private(value: UserValue, wanted: Annotation) -> dict[str, Decoded]:
    """Return the data of the private fields that can arrive unchanged, which a lock cannot."""
    found: dict[str, Decoded] = {}
    for field in private_fields_of(wanted):
        with suppress(BadPayload, AttributeError), without_warnings():
            sent = getattr(value, field.name)
            data = with_details(sent, marked_data(sent, field.hint, ""), field.hint)
            if not difference(sent, to_field(as_decoded(data), field.hint, ""), ""):
                found[field.name] = data
    return found


def own_annotation(value: UserValue) -> Annotation:
    """Return the annotation that describes a value, for a sender that knows no annotation."""
    kind = value.__class__
    bases: list[Annotation] = [each for each in _CONTAINERS if each in kind.__mro__]
    if is_record(kind) and not is_model(kind) and (variables := getattr(kind, "__parameters__", ())):
        return kind[tuple([_type_argument(value, each) for each in variables])]
    if not bases or is_record(kind):
        return kind

    def union(items: UserValue) -> Annotation:
        return Union[tuple(dict.fromkeys(map(own_annotation, items))) or Any]  # noqa: UP007

    parts = (union(value), union(value.values())) if dict in bases else (union(value),)
    return GenericAlias(bases[0], (*parts, ...) if tuple in bases else parts)


def _type_argument(record: UserValue, variable: Annotation) -> Annotation:
    """Return the union of the classes in those fields of a record that have a type variable."""
    values = [
        getattr(record, each.name) for each in fields_of(record.__class__) if variable in leaves(each.hint)
    ]
    classes = [
        each for each in leaves(own_annotation(values)) if isinstance(each, type) and each not in UNIONS
    ]
    return Union[tuple(classes)]  # noqa: UP007
