"""Ranges behave like sets of numbers, at a cost that is not quadratic."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.history.ranges import contains, count_of, outside, union, within, without

PAIRS = st.lists(st.tuples(st.integers(0, 30), st.integers(0, 30)), max_size=8)


def numbers(ranges):
    return {number for start, stop in ranges for number in range(start, stop)}


def as_ranges(found):
    return union((number, number + 1) for number in found)


@given(PAIRS, PAIRS)
def test_ranges_agree_with_sets(first, second):
    assert without(first, second) == as_ranges(numbers(first) - numbers(second))
    assert within(union(first), union(second)) == as_ranges(numbers(first) & numbers(second))
    assert {number for number in range(-1, 32) if contains(union(first), number)} == numbers(first)
    assert count_of(union(first)) == len(numbers(first))


class Counted(int):
    comparisons = 0
    __hash__ = int.__hash__

    def __lt__(self, other):
        Counted.comparisons += 1
        return int(self) < int(other)

    def __gt__(self, other):
        Counted.comparisons += 1
        return int(self) > int(other)


@pytest.mark.parametrize(
    ("compute", "most"),
    [
        (lambda ranges: without([(0, 10**6)], ranges), 50_000),
        (lambda ranges: within(ranges, ranges), 100_000),
        (lambda ranges: next(outside([(2000, 10**6)], ranges)), 30),
        (lambda ranges: contains(ranges, 3998), 30),
    ],
)
def test_2000_ranges_need_few_comparisons(compute, most):
    ranges = tuple((Counted(2 * number), Counted(2 * number + 1)) for number in range(2000))
    Counted.comparisons = 0
    assert compute(ranges)
    assert 0 < Counted.comparisons < most
