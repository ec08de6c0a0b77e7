"""Helps to walk a value by columns instead of object by object.

A column is a list of all values in one place of a structure, such as the prices of all lines of an
order. A walk splits a column into groups of one class, and decides once for each group what to do.
The work for each single value is then left to `map`, `==` and the libraries, which are written in
C. A single value is a column of one.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import chain, islice, repeat
from operator import attrgetter
from typing import Any, Final, TypeAlias

from quorker.values.aliases import Annotation

Column: TypeAlias = list[Any]
_VALUES_OF: Final = dict[Any, Any].values
_CLASS_OF: Final = attrgetter("__class__")


def classes_of(column: Iterable[object]) -> list[type]:
    return [*map(_CLASS_OF, column)]


def attribute_of(column: Column, name: str, default: object = None) -> Column:
    return [*map(getattr, column, repeat(name), repeat(default))]


def flat(containers: Iterable[Iterable[object]]) -> Column:
    return [*chain.from_iterable(containers)]


def values_of(dicts: Iterable[Any]) -> Column:
    """Return the values of several dicts as one column."""
    return flat(map(_VALUES_OF, dicts))


def in_runs(items: Column, sizes: Iterable[int]) -> list[Column]:
    """Undo `flat`: cut a column into lists of these sizes."""
    rest = iter(items)
    return [[*islice(rest, size)] for size in sizes]


def groups(keys: Sequence[Hashable], *columns: Column) -> list[Sequence[Column]]:
    """Return the part of each column for each different key, in the order of the keys."""
    if not keys or keys.count(keys[0]) == len(keys):
        return [columns] if keys else []
    positions: dict[Hashable, list[int]] = {}
    for position, key in enumerate(keys):
        positions.setdefault(key, []).append(position)
    return [[[*map(column.__getitem__, each)] for column in columns] for each in positions.values()]


def map_groups(function: Callable[..., Column], keys: Sequence[Hashable], *columns: Column) -> Column:
    """Call a function with each of `groups`, and return its results in the original order."""
    if len(found := groups(keys, *columns)) == 1:
        return function(*columns)
    results = [function(*group) for group in found]
    by_key = dict(zip(dict.fromkeys(keys), map(iter, results), strict=True))
    return [next(by_key[key]) for key in keys]


def map_by_hint(function: Callable[..., Column], hints: list[Annotation], *columns: Column) -> Column:
    """Call `function(*columns, hint)` for the values of each annotation. Annotations are grouped
    by identity, because `A | B` equals `B | A`."""

    def for_group(alike: list[Annotation], *group: Column) -> Column:
        return function(*group, alike[0])

    return map_groups(for_group, [*map(id, hints)], hints, *columns)


def shapes_of(data: Column) -> list[Hashable]:
    """Return which fields the data of each record has: its keys, or the length of a list. All data
    must be of one class."""
    if issubclass(data[0].__class__, dict):
        return [*map(tuple, data)]
    return [*map(len, data)] if data[0].__class__ in (list, tuple) else [None] * len(data)
