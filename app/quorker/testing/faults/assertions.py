"""Provides assertions about lists for the end of a test under faults. Their messages name the wrong
items."""

from collections import Counter
from collections.abc import Hashable, Iterable
from itertools import pairwise
from typing import Any


def each_once(seen: Iterable[Hashable], expected: Iterable[Hashable]) -> None:
    """Assert that `seen` has each expected item exactly once, in any order, and nothing else."""
    __tracebackhide__ = True
    found = Counter(seen)
    wanted = Counter(expected)
    _require("missing", wanted - found)
    _require("too often", found - wanted)


def at_least_once(seen: Iterable[Hashable], expected: Iterable[Hashable]) -> None:
    """Assert that `seen` has each expected item at least once, and nothing else."""
    __tracebackhide__ = True
    found = set(seen)
    wanted = set(expected)
    _require("missing", wanted - found)
    _require("not expected", found - wanted)


def no_orphans(children: Iterable[Hashable], parents: Iterable[Hashable]) -> None:
    """Assert that every item of `children`, such as a foreign key, occurs in `parents`."""
    __tracebackhide__ = True
    _require("without a parent", set(children) - set(parents))


def in_order(seen: Iterable[Any]) -> None:
    """Assert that no item of `seen` comes after a greater one."""
    __tracebackhide__ = True
    for before, after in pairwise(seen):
        if after < before:
            raise AssertionError(f"{after!r} comes after {before!r}")


def _require(what: str, wrong: Iterable[Hashable]) -> None:
    """Raise an `AssertionError` that lists the first items in `wrong`, if there are any."""
    __tracebackhide__ = True
    found = sorted(map(repr, wrong))
    if found:
        raise AssertionError(f"{what}: {', '.join(found[:10])}{' ...' if len(found) > 10 else ''}")
