"""Sorts the dicts and sets in arguments, so that equal arguments give the same key.

The sorted values print as Python prints them. So a key that earlier releases made of a dict that
was already sorted, or of any other value, stays the same.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from copy import copy
from typing import Any, Final

from quorker.values.hints import fields_of, is_record, with_fields

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_SEQUENCES: Final[tuple[Any, ...]] = (list, tuple)
_UNORDERED_DICTS: Final[tuple[Any, ...]] = (dict, defaultdict, Counter)  # The order of an OrderedDict counts.


class _SortedSet(frozenset[Any]):
    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_rank))

    def __repr__(self) -> str:
        return "{" + ", ".join(map(repr, self)) + "}" if self else "set()"


def in_fixed_order(value: Any) -> Any:
    """Return an equal value in which all dicts and sets are sorted. The original is unchanged."""
    kind: Any = value.__class__
    if kind in _SCALARS:
        return value
    if kind in _SEQUENCES:
        return kind(map(in_fixed_order, value))
    if kind in (set, frozenset):
        return _SortedSet(map(in_fixed_order, value))
    if kind in _UNORDERED_DICTS:
        ordered = copy(value)
        ordered.clear()
        ordered.update({key: in_fixed_order(value[key]) for key in sorted(value, key=_rank)})
        return ordered
    if not is_record(kind):
        return value
    given = {each.name: getattr(value, each.name, None) for each in fields_of(kind)}
    changed = {name: new for name, old in given.items() if (new := in_fixed_order(old)) is not old}
    return with_fields(copy(value), changed) if changed else value


def _rank(value: Any) -> tuple[int, Any]:
    if isinstance(value, (int, float)):
        return 0, value
    return (1, value) if isinstance(value, str) else (2, repr(value))
