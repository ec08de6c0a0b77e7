"""Computes with sets of numbers that are stored as sorted ranges.

A set usually has one or two ranges. But each deleted or requeued job splits the gap of a member
that is still copying the history, so no function here may take quadratic time.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final, TypeAlias

Range: TypeAlias = tuple[int, int]
"""A range includes its first number, but not its second."""
Ranges: TypeAlias = tuple[Range, ...]
"""The ranges are sorted, and do not touch."""
_STOP: Final = itemgetter(1)


def union(ranges: Iterable[Range]) -> Ranges:
    """Return the same numbers as sorted ranges that do not touch."""
    joined: list[Range] = []
    for start, stop in sorted(ranges):
        if joined and start <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(stop, joined[-1][1])
        elif start < stop:
            joined.append((start, stop))
    return tuple(joined)


def without(ranges: Iterable[Range], removed: Iterable[Range]) -> Ranges:
    return tuple(outside(union(ranges), union(removed)))


def within(ranges: Ranges, kept: Ranges) -> Ranges:
    return without(ranges, outside(ranges, kept))


def outside(ranges: Iterable[Range], removed: Ranges) -> Iterator[Range]:
    """Yield the parts of sorted ranges that are not `removed`. The cost depends on how many parts
    the caller takes, and hardly on the length of `removed`."""
    for start, stop in ranges:
        place = bisect_right(removed, start, key=_STOP)
        while place < len(removed) and removed[place][0] < stop:
            low, high = removed[place]
            if start < low:
                yield start, low
            start = high
            place = place + 1
        if start < stop:
            yield start, stop


def contains(ranges: Ranges, number: int) -> bool:
    place = bisect_right(ranges, number, key=_STOP)
    return place < len(ranges) and ranges[place][0] <= number


def count_of(ranges: Ranges) -> int:
    return sum(stop - start for start, stop in ranges)
