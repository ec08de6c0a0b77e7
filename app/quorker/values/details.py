"""Adds to the data of a value what its receiver cannot learn from the annotation: the class of each
object, the fields that are unset or have their default, private fields and time zones.

The class is stored even where the sender's annotation allows no other, because the receiver's
annotation may differ after a deploy. No detail changes what earlier releases read (`marks.py`).
The value and its data are walked together by columns (`columns.py`).
"""

from collections.abc import Container
from contextlib import suppress
from functools import lru_cache, partial
from types import GenericAlias
from typing import Any, Final, Union

from quorker.errors import BadPayload
from quorker.values.aliases import Annotation
from quorker.values.columns import (
    Column,
    attribute_of,
    classes_of,
    flat,
    in_runs,
    map_by_hint,
    map_groups,
    shapes_of,
)
from quorker.values.conversion import to_field
from quorker.values.differences import SCALARS, difference, without_warnings
from quorker.values.exact import base_of, is_datetime, is_writing_exactly
from quorker.values.hints import (
    DICTS,
    FIELDS_SET,
    content_types,
    field_hints,
    field_places,
    fields_of,
    is_model,
    is_record,
    is_root_model,
    item_hints,
    leaves,
    members,
    object_classes,
    plain_defaults,
    private_fields_of,
)
from quorker.values.marking import class_names, marked_data
from quorker.values.marks import (
    DEFAULT,
    Mark,
    Marked,
    Zoned,
    has_room_for_mark,
    named_class,
    with_marks,
    with_zone,
)
from quorker.values.objects import to_data
from quorker.values.payload import as_decoded
from quorker_core.packing import Decoded, UserValue

_CLASSES_MAX: Final = 4096
_SEQUENCES: Final = (list, tuple)
_CONTAINERS: Final[tuple[Annotation, ...]] = (*DICTS, list, tuple, set, frozenset)


def with_details(value: UserValue, data: Decoded, wanted: Annotation) -> tuple[Decoded, int | None]:
    """Return `data`, which `marked_data` has made of the value, with its details. Parts that a
    serializer has given another shape get none. Also return how many zones and models with unset
    fields it has, or None if the receiver may not apply the details as they are meant."""
    walk = _Walk()
    detailed = walk.detailed([value], [data], wanted)[0]
    return detailed, walk.count if walk.is_certain else None


class _Walk:
    count = 0
    is_certain = True

    def detailed(self, values: Column, data: Column, wanted: Annotation) -> Column:
        """Return the data with details. It is the same list if none is added."""
        kinds = classes_of(values)
        if not any(map(_may_have_details, set(kinds))):
            return data
        keys = [*zip(kinds, classes_of(data), strict=True)]
        return map_groups(partial(self._of_group, wanted), keys, values, data)

    def _of_group(self, wanted: Annotation, values: Column, data: Column) -> Column:
        kind = values[0].__class__
        stored = data[0].__class__
        if is_datetime(kind):
            return self._of_datetimes(values, data) if any(map(is_datetime, object_classes(wanted))) else data
        if is_record(kind):
            if not issubclass(kind, tuple(object_classes(wanted))):
                return data  # The receiver converts the value to the annotated type.
            has_own_mark = stored is Marked or is_root_model(kind) or private_fields_of(kind)
            keys = range(len(data)) if has_own_mark else shapes_of(data)
            return map_groups(partial(self._of_records, wanted), keys, values, data)
        if issubclass(kind, _CONTAINERS) and kind not in _CONTAINERS:
            self.is_certain = False  # The receiver leaves a subclass, such as an OrderedDict, as it is.
            # msgspec ignores its methods. Release 0.12.0 has stored no form data in this way.
            if base_of(kind) is stored and (is_writing_exactly.get() or hasattr(kind, "getlist")):
                copies = [dict(each.items()) if stored is dict else [*each] for each in values]
                data = [marked_data(each, wanted, "") for each in copies]
        if issubclass(kind, DICTS) and stored is dict:
            return self._of_dicts(values, data, wanted)
        if stored not in _SEQUENCES or not issubclass(kind, (*_SEQUENCES, set, frozenset)):
            return data
        items = values if issubclass(kind, _SEQUENCES) else [*map(_in_order_of, data, values, strict=True)]
        is_whole = [len(one) == len(other) for one, other in zip(items, data, strict=True)]
        return map_groups(partial(self._of_lists, wanted), is_whole, items, data)

    def _of_datetimes(self, values: Column, data: Column) -> Column:
        zones = attribute_of(attribute_of(values, "tzinfo"), "key")
        if not any(zones):
            return data
        texts = zip(data, to_data(values, Any, ""), zones, strict=True)
        zoned = [with_zone(text, zone) if text == own else text for text, own, zone in texts]
        self.count += classes_of(zoned).count(Zoned)
        return zoned

    def _of_lists(self, wanted: Annotation, values: Column, data: Column) -> Column:
        if len(values[0]) != len(data[0]) or not any(data):
            return data
        hints = flat([item_hints(wanted, each) for each in values])
        parts = flat(data)
        detailed = map_by_hint(self.detailed, hints, flat(values), parts)
        return data if detailed is parts else in_runs(detailed, map(len, data))

    def _of_dicts(self, values: Column, data: Column, wanted: Annotation) -> Column:
        items = flat([each.values() for each in values])
        if SCALARS.issuperset(classes_of(items)):
            return data
        copies = [*map(dict, data)]
        owners = flat([[copy] * len(each) for copy, each in zip(copies, values, strict=True)])
        keys = to_data(flat(values), Any, "")
        hints = flat([item_hints(wanted, each) for each in values])
        parts = map_by_hint(
            self.detailed, hints, items, [*map(dict[Any, Any].get, owners, keys, strict=True)]
        )
        for owner, key, part in zip(owners, keys, parts, strict=True):
            if key in owner:
                owner[key] = part
        return copies

    def _of_records(self, wanted: Annotation, values: Column, given: Column) -> Column:
        """Add details to records whose data has the same fields. A record with a correction or
        private fields, and a root model, come alone."""
        kind = values[0].__class__
        declared = object_classes(wanted)
        own = declared.get(kind, kind)
        is_marked = given[0].__class__ is Marked
        usual = _usual_mark(kind, *declared)
        if len(declared) > 1 and named_class(usual, [*declared]) is not kind:
            self.is_certain = False  # Two classes of the union have the same name.
        mark = given[0].mark._replace(others=usual.others) if is_marked else usual
        data = [given[0].data] if is_marked else given
        fields = {
            name: self.detailed(attribute_of(values, name), [each], field_hints(own)[name])[0]
            for name, each in mark.fields.items()
        }
        if not is_root_model(kind):
            data = self._with_fields(values, data, own, fields)
        elif not fields:
            root = self.detailed(attribute_of(values, "root"), data, field_hints(own)["root"])
            if root[0].__class__ is Marked:
                fields["root"] = root[0]  # The data has room for only one mark.
            else:
                data = root
        may_wrap = is_marked or (data[0] == {} and mark.others and _ignores_other_keys(kind))
        if data is not given and data[0].__class__ in _SEQUENCES:
            # The receiver takes a bare row with details for a list, if the union has one.
            may_wrap = may_wrap or any(content_types(each, data[0]) is not None for each in members(wanted))
        if not (may_wrap or has_room_for_mark(data[0])):
            return data
        if (private := _private(values[0], own)) or fields:
            mark = mark._replace(fields=fields, private=private, is_shared=mark.is_shared and not fields)
        return with_marks(data, self._marks(values, _with_defaults(mark, values, data[0])))

    def _with_fields(
        self, values: Column, data: Column, own: Annotation, corrected: Container[str]
    ) -> Column:
        rows = data
        for field, place in field_places(own, data[0]):
            sent = attribute_of(values, field.name)
            if SCALARS.issuperset(map(type, sent)):
                continue
            parts = [each[place] for each in data]
            if field.name in corrected or (detailed := self.detailed(sent, parts, field.hint)) is parts:
                continue
            if rows is data:
                rows = [*map(dict if data[0].__class__ is dict else list, data)]
            for row, part in zip(rows, detailed, strict=True):
                row[place] = part
        return rows

    def _marks(self, values: Column, mark: Mark) -> list[Mark]:
        """Return the mark for each record, with the fields that are unset in it."""
        if not is_model(kind := values[0].__class__):
            return [mark] * len(values)
        given = attribute_of(values, FIELDS_SET)
        names = [*kind.model_fields]
        if all(map({*names}.issubset, given)):
            return [mark] * len(values)
        given = [*map(frozenset, given)]
        marks = {
            each: mark._replace(unset=[*[name for name in names if name not in each], *mark.unset])
            for each in set(given)
        }
        self.count += sum([len(marks[each].unset) > len(mark.unset) for each in given])
        return [marks[each] for each in given]


def _with_defaults(mark: Mark, records: Column, data: Decoded) -> Mark:
    """Note the fields that have their plain default in all these records. If one record has another
    value, the receiver needs the field anyway, so the records can keep sharing one mark."""
    first = records[0]
    keys: list[str] = []
    for field, default in plain_defaults(first.__class__) if data.__class__ is dict else ():
        if getattr(first, field.name, None).__class__ is not default.__class__ or field.key not in data:
            continue
        if is_model(first.__class__) and field.key == field.name:
            given = attribute_of(records, FIELDS_SET)
            if field.name not in given[0] and field.name not in flat(given):
                continue  # The marks say that it is unset.
        column = attribute_of(records, field.name)
        with suppress(Exception):  # A comparison may raise anything.
            if column.count(default) == classes_of(column).count(default.__class__) == len(column):
                keys.append(DEFAULT + field.key)
    return mark._replace(unset=keys) if keys else mark


@lru_cache(_CLASSES_MAX)
def _may_have_details(kind: type) -> bool:
    return is_datetime(kind) or is_record(kind) or issubclass(kind, _CONTAINERS)


@lru_cache(_CLASSES_MAX)
def _usual_mark(kind: type, *declared: type) -> Mark:
    others = [each.__qualname__ for each in declared if not issubclass(kind, each)]
    return Mark(class_names(kind, declared), others=others, is_shared=True)


def _in_order_of(data: Decoded, items: UserValue) -> list[UserValue]:
    """Return the items of a set in the order of their data, without those that it does not have."""
    by_data: dict[str, list[UserValue]] = {}
    for item in items:
        by_data.setdefault(_sorted_text(to_data(item, Any, "")), []).append(item)
    return [alike.pop(0) for each in data if (alike := by_data.get(_sorted_text(each)))]


def _sorted_text(data: Decoded) -> str:
    return repr(to_data(as_decoded(data), Any, "", "deterministic"))


def _ignores_other_keys(kind: type) -> bool:
    """Return whether earlier releases can certainly make this class of the wrapper of a mark."""
    return not is_model(kind) and not hasattr(kind, "__struct_fields__")


def _private(value: UserValue, wanted: Annotation) -> dict[str, Decoded]:
    """Return the data of the private fields that can arrive unchanged, which a lock cannot."""
    found: dict[str, Decoded] = {}
    for field in private_fields_of(wanted):
        with suppress(BadPayload, AttributeError), without_warnings():
            sent = getattr(value, field.name)
            data, _ = with_details(sent, marked_data(sent, field.hint, ""), field.hint)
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
        return kind if is_record(kind) else base_of(kind) or kind

    def union(items: UserValue) -> Annotation:
        return Union[tuple(dict.fromkeys(map(own_annotation, items))) or Any]  # noqa: UP007

    parts = (union(value), union(value.values())) if issubclass(kind, DICTS) else (union(value),)
    return GenericAlias(bases[0], (*parts, ...) if tuple in bases else parts)


def _type_argument(record: UserValue, variable: Annotation) -> Annotation:
    """Return the union of the classes in those fields of a record that have a type variable."""
    values = [
        getattr(record, each.name) for each in fields_of(record.__class__) if variable in leaves(each.hint)
    ]
    kinds: list[Annotation] = [each for each in leaves(own_annotation(values)) if isinstance(each, type)]
    classes = [each for each in kinds if each is not Union]
    return Union[tuple(classes)]  # noqa: UP007
