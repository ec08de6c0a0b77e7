"""Stores the class of an object beside its data, where the data alone would give another object.

The mark is an extra entry at the start of the object's msgpack map, under the same key as the first
field. A decoder that does not know marks overwrites it with that field. So earlier releases and
other programs read the same data as without the mark, even if their classes forbid unknown fields.

Data that is no map with a field, such as the value of an enum, is wrapped in a map first. Only that
wrapper is visible to other programs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from quorker_core.packing import Decoded

_LABEL: Final = "quorker:class"
_WRAPPED: Final = "quorker:value"
LABEL_BYTES: Final = _LABEL.encode()


class Mark(NamedTuple):
    """Extra information that is stored with an object's data, so that the receiver can rebuild the
    same object."""

    classes: Sequence[str]
    """The `module:qualname` of the object's class, and then of its base classes."""
    fields: Mapping[str, Decoded]
    """The data of the fields whose values the object's constructor would change. The receiver sets
    these fields after it has constructed the object."""


class Marked(dict[Decoded, Decoded]):
    """A decoded msgpack map that contained a `Mark`. `data` is the object's data without the
    mark."""

    mark: Mark
    data: Decoded


class _SecondKey(str):
    """A string that equals only itself, so that a dict can hold the same key twice."""

    __slots__ = ()
    __hash__ = object.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other


def with_mark(data: Decoded, mark: Mark) -> dict[Decoded, Decoded]:
    """Return a dict for msgpack to encode, which holds the data and its `Mark`."""
    entries: dict[Decoded, Decoded] = data if has_room_for_mark(data) else {_WRAPPED: data}
    return {_SecondKey(next(iter(entries))): [_LABEL, *mark], **entries}


def has_room_for_mark(data: Decoded) -> bool:
    """Return whether a `Mark` can be added to the data directly. Other data must be wrapped in a
    dict first."""
    return data.__class__ is dict and type(next(iter(data), None)) is str


def decoded_map(pairs: Sequence[tuple[Decoded, Decoded]]) -> dict[Decoded, Decoded]:
    """Return the dict for the entries of a msgpack map: a `Marked` if it has a mark."""
    entries = dict(pairs)
    first: Decoded = pairs[0][1] if len(pairs) > 1 and pairs[0][0] == pairs[1][0] else None
    if first.__class__ is not list or [*map(type, first[:3])] != [str, list, dict] or first[0] != _LABEL:
        return entries
    data = entries.get(_WRAPPED, entries)
    marked = Marked({} if data == {} else entries)
    marked.mark, marked.data = Mark([*map(str, first[1])] or [""], first[2]), data
    return marked


def marks_in(data: Decoded) -> Iterator[Mark]:
    """Yield the marks in decoded data."""
    waiting: list[Decoded] = [data]
    for each in waiting:
        kind = each.__class__
        if kind is Marked:
            yield each.mark
        elif kind in (list, dict):
            waiting += each if kind is list else each.values()


def with_marks_again(data: Decoded) -> Decoded:
    """Prepare decoded data for being encoded again, by putting each `Mark` back into its map."""
    if data.__class__ is Marked:
        return with_mark(data.data, Mark(data.mark.classes, with_marks_again(data.mark.fields)))
    if data.__class__ is dict:
        return {key: with_marks_again(each) for key, each in data.items()}
    return [*map(with_marks_again, data)] if data.__class__ is list else data


def class_name(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def named_class(mark: Mark, known: Sequence[type]) -> type | None:
    """Return the most specific class that the mark names and that is in `known` or is a subclass of
    a class in `known`. Return None if there is none.

    Nothing is imported, so stored data cannot choose which code is loaded. The module name in the
    mark is used only to choose between classes of the same name, because classes move between
    modules, and a script has another module name in a worker process.
    """
    family = list(known)
    for kind in family:
        family += type.__subclasses__(kind)
    for name in mark.classes:
        # A decorator that adds slots replaces the class, and the original may still be listed as a
        # subclass. Keep only the last class of each name.
        namesakes = {
            class_name(each): each for each in (*family, *known) if name.endswith(f":{each.__qualname__}")
        }
        if name in namesakes or len(namesakes) == 1:
            return namesakes.get(name) or namesakes.popitem()[1]
    return None
