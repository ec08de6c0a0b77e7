"""Timelines behave like a sorted list."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from quorker_core.jobs.records import ordered
from quorker_core.jobs.records.ordered import OrderedIds, PackedRows


class OrderedIdsMachine(RuleBasedStateMachine):
    """Compares with a plain dict; small chunks exercise their borders."""

    def __init__(self) -> None:
        super().__init__()
        ordered.CHUNK_ITEMS_MAX = 3  # type: ignore[misc]  # make the constant small for this test
        self.real = OrderedIds()
        self.model: dict[int, str] = {}
        self.number = 0
        self.copied = OrderedIds(), []

    def teardown(self) -> None:
        ordered.CHUNK_ITEMS_MAX = 512  # type: ignore[misc]  # restore the constant

    @rule(gap=st.integers(1, 3))
    def append(self, gap: int) -> None:
        self.number += gap
        self.real.put(self.number, f"j{self.number}")
        self.model[self.number] = f"j{self.number}"

    @rule(count=st.integers(0, 8))
    def extend(self, count: int) -> None:
        numbers = range(self.number + 1, self.number + count + 1)
        self.number += count
        self.real.extend(numbers, [f"j{number}" for number in numbers])
        self.model.update({number: f"j{number}" for number in numbers})

    @rule(numbers=st.sets(st.integers(-3, 40), max_size=6), item=st.sampled_from("ab"))
    def put_anywhere(self, numbers, item):
        self.real.extend(sorted(numbers), [item] * len(numbers))
        self.model = dict(sorted({**self.model, **dict.fromkeys(numbers, item)}.items()))
        self.number = max([self.number, *numbers])

    @rule(first=st.integers(-3, 40), count=st.integers(0, 9), skipped=st.sets(st.integers(0, 8), max_size=2))
    def replace_neighbours(self, first, count, skipped):
        numbers = [first + each for each in range(count) if each not in skipped]
        items = [f"{number} of {first}" for number in numbers]
        self.real.extend(numbers, items)
        self.model = dict(sorted({**self.model, **dict(zip(numbers, items, strict=True))}.items()))
        self.number = max([self.number, *numbers])

    @rule(first=st.integers(-3, 40), count=st.integers(0, 9), skipped=st.sets(st.integers(0, 8), max_size=2))
    def discard_neighbours(self, first, count, skipped):
        numbers = [first + each for each in range(count) if each not in skipped]
        assert self.real.discard_all(numbers) == len(self.model.keys() & numbers)
        self.model = {number: item for number, item in self.model.items() if number not in numbers}

    @rule(most=st.integers(1, 5))
    def drop_head(self, most):
        head = list(self.real.head(most))
        assert head == list(self.model.items())[:most]
        self.real.drop_head(len(head))
        self.model = dict(list(self.model.items())[len(head) :])

    @rule()
    def copy(self):
        self.copied = self.real.copy(), list(self.model.items())

    @precondition(lambda self: self.model)
    @rule(data=st.data())
    def remove(self, data: st.DataObject) -> None:
        number = data.draw(st.sampled_from(sorted(self.model)))
        self.real.remove(number)
        del self.model[number]

    @precondition(lambda self: self.model)
    @rule()
    def pop_first(self) -> None:
        number = min(self.model)
        assert [*self.real.head(1)] == [(number, self.model.pop(number))]
        self.real.drop_head(1)

    @rule(start=st.integers(0, 12), count=st.integers(0, 8), number=st.integers(-1, 40))
    def read(self, start: int, count: int, number: int) -> None:
        ids = list(self.model.values())
        assert self.real.page(start, start + count) == ids[start : start + count]
        assert self.real.page(start, start + count, newest_first=True) == ids[::-1][start : start + count]
        after = [row for row in self.model.items() if row[0] > number]
        before = [row for row in self.model.items() if row[0] < number]
        assert self.real.get(number) == self.model.get(number)
        assert list(self.real.after(number)) == after
        assert list(self.real.before(number)) == before[::-1]

    @invariant()
    def same(self) -> None:
        rows = list(self.model.items())
        assert list(self.real) == rows
        assert list(self.copied[0]) == self.copied[1]
        assert len(self.real) == self.real.size == len(rows)
        assert self.real.first() == (rows[0] if rows else None)


TestOrderedIds = pytest.mark.slow(OrderedIdsMachine.TestCase)


@given(st.integers(0, 2000))
def test_long_id_list_can_be_paged_from_both_ends(start: int) -> None:
    line = OrderedIds((number, str(number)) for number in range(1500))
    assert line.page(start, start + 3) == [str(number) for number in range(start, min(start + 3, 1500))]
    assert line.page(start, start + 1, newest_first=True) == ([str(1499 - start)] if start < 1500 else [])


@given(st.sampled_from([0, 3, 3000]), st.lists(st.integers(0, 1199), max_size=5))
def test_packed_rows_read_back_unchanged_and_copies_are_independent(size, changed):
    model = {number: b"%d" % number * (number % 3) + bytes(size) for number in range(1200)}
    rows = PackedRows(model.items())
    before, copied = [*model.items()], rows.copy()
    for number in changed:
        rows.put(number, b"new")
        model[number] = b"new"
    assert [*rows] == [*model.items()]
    assert [rows.get(number) for number in (0, 511, 512, 1200)] == [*map(model.get, (0, 511, 512, 1200))]
    assert [*rows.after(500)] == [*model.items()][501:]
    assert [*copied] == before
