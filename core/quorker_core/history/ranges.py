"""Computes with sets of numbers that are stored as sorted ranges."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

Range: TypeAlias = tuple[int, int]
"""A range includes its first number, but not its second."""
Ranges: TypeAlias = tuple[Range, ...]


def union(ranges: Iterable[Range]) -> Ranges:
    """Return the same numbers as sorted ranges that do not touch."""
    joined: list[Range] = []
    for start, stop in sorted(ranges):
        if joined and start <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(stop, joined[-1][1])
        elif start < stop:
            joined.append((start, stop))
    return tuple(joined)


def without(ranges: Ranges, removed: Iterable[Range]) -> Ranges:
    for low, high in removed:
        ranges = union(
            part for start, stop in ranges for part in ((start, min(stop, low)), (max(start, high), stop))
        )
    return union(ranges)


def contains(ranges: Ranges, number: int) -> bool:
    return any(start <= number < stop for start, stop in ranges)


def count_of(ranges: Ranges) -> int:
    return sum(stop - start for start, stop in ranges)
