"""Collections that keep an order while they change: rows by value, job ids by ascending number."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, Generic, TypeVar

BUCKET_ROWS_MAX: Final = 1024

RowT = TypeVar("RowT", bound=tuple[Any, ...])


class OrderedRows(Generic[RowT]):
    """Distinct tuples in ascending order, in buckets, so that no change moves more than one of
    them.

    `add`, `remove` and a seek cost a bisection and a short move; a page by rank skips whole
    buckets.
    """

    __slots__ = ("_buckets", "_last", "_size")

    def __init__(self, ascending: Iterable[RowT] = ()) -> None:
        rows = list(ascending)
        half = BUCKET_ROWS_MAX // 2
        self._buckets: list[list[RowT]] = [rows[i : i + half] for i in range(0, len(rows), half)]
        self._last: list[RowT] = [bucket[-1] for bucket in self._buckets]
        self._size = len(rows)

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[RowT]:
        for bucket in self._buckets:
            yield from bucket

    def copy(self) -> OrderedRows[RowT]:
        other: OrderedRows[RowT] = OrderedRows()
        other._buckets = [bucket[:] for bucket in self._buckets]
        other._last = self._last[:]
        other._size = self._size
        return other

    def add(self, row: RowT) -> None:
        """Insert a row that is not present (the caller knows)."""
        self._size += 1
        last = self._last
        if not last or row > last[-1]:
            self._append(row)
            return
        at = bisect_left(last, row)
        bucket = self._buckets[at]
        insort(bucket, row)
        if len(bucket) > BUCKET_ROWS_MAX:
            self._split(at)

    def extend(self, rows: list[RowT]) -> None:
        """`add` for many; rows behind all others cost next to nothing."""
        rows.sort()
        if len(rows) < 2 or (self._last and rows[0] <= self._last[-1]):
            for row in rows:
                self.add(row)
            return
        self._size += len(rows)
        for start in range(0, len(rows), BUCKET_ROWS_MAX // 2):
            part = rows[start : start + BUCKET_ROWS_MAX // 2]
            if self._buckets and len(self._buckets[-1]) + len(part) <= BUCKET_ROWS_MAX:
                self._buckets[-1].extend(part)
                self._last[-1] = part[-1]
            else:
                self._buckets.append(part)
                self._last.append(part[-1])

    def remove(self, row: RowT) -> None:
        """Delete a row that is present (the caller knows)."""
        at = bisect_left(self._last, row)
        bucket = self._buckets[at]
        place = bisect_left(bucket, row)
        assert bucket[place] == row, "an ordered row must be present to be removed"
        del bucket[place]
        self._size -= 1
        if not bucket:
            del self._buckets[at], self._last[at]
        elif place == len(bucket):
            self._last[at] = bucket[-1]

    def first(self) -> RowT | None:
        return self._buckets[0][0] if self._buckets else None

    def since(self, low: RowT) -> Iterator[RowT]:
        """Rows >= `low`, ascending."""
        at = bisect_left(self._last, low)
        if at == len(self._buckets):
            return
        yield from self._buckets[at][bisect_left(self._buckets[at], low) :]
        for bucket in self._buckets[at + 1 :]:
            yield from bucket

    def page(self, start: int, stop: int) -> list[RowT]:
        """Rows of rank `start` (inclusive, >= 0) to `stop` (exclusive), ascending."""
        found: list[RowT] = []
        for bucket in self._buckets:
            if stop <= 0:
                break
            if start < len(bucket):
                found.extend(bucket[max(start, 0) : stop])
            start -= len(bucket)
            stop -= len(bucket)
        return found

    def _append(self, row: RowT) -> None:
        if self._buckets and len(self._buckets[-1]) < BUCKET_ROWS_MAX:
            self._buckets[-1].append(row)
            self._last[-1] = row
            return
        self._buckets.append([row])
        self._last.append(row)

    def _split(self, at: int) -> None:
        bucket = self._buckets[at]
        half = len(bucket) // 2
        self._buckets[at : at + 1] = [bucket[:half], bucket[half:]]
        self._last[at : at + 1] = [bucket[half - 1], bucket[-1]]


class ExpiryIndex:
    """When each (kind, key) expires, in ms of log time; ordered by instant, kind and key."""

    __slots__ = ("_rows", "instants")

    def __init__(self) -> None:
        self.instants: dict[tuple[int, str], int] = {}
        self._rows: OrderedRows[tuple[int, int, str]] = OrderedRows()

    def get(self, kind: int, key: str) -> int | None:
        return self.instants.get((kind, key))

    def set(self, kind: int, key: str, at_lt: int) -> None:
        old = self.instants.get((kind, key))
        if old == at_lt:
            return
        if old is not None:
            self._rows.remove((old, kind, key))
        self.instants[kind, key] = at_lt
        self._rows.add((at_lt, kind, key))

    def clear(self, kind: int, key: str) -> None:
        old = self.instants.pop((kind, key), None)
        if old is not None:
            self._rows.remove((old, kind, key))

    def next_due(self) -> int | None:
        first = self._rows.first()
        return first[0] if first else None

    def due(self, lt: int, limit: int) -> list[tuple[int, str]]:
        """Up to `limit` (kind, key) with an instant <= `lt`, earliest first. Costs what it
        returns."""
        return [(kind, key) for at, kind, key in self._rows.page(0, limit) if at <= lt]

    def freeze(self) -> dict[tuple[int, str], int]:
        """An instant copy."""
        return self.instants.copy()


CHUNK_ITEMS_MAX: Final = 512


class Timeline:
    """(number, job id) in ascending order of the number. Read `size`, do not set it.

    Each job is in three of them, so an item has only 16 bytes: a chunk is an array and a list.
    """

    __slots__ = ("_ids", "_numbers", "_starts", "size")

    def __init__(self, ascending: Iterable[tuple[int, str]] = ()) -> None:
        self._numbers: list[array[int]] = []
        self._ids: list[list[str]] = []
        self._starts: list[int] = []  # a lower bound of each chunk
        self.size = 0
        for number, job_id in ascending:
            self.append(number, job_id)

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[tuple[int, str]]:
        return chain.from_iterable(map(zip, self._numbers, self._ids))

    def copy(self) -> Timeline:
        other = Timeline()
        other._numbers, other._ids = [each[:] for each in self._numbers], [each[:] for each in self._ids]
        other._starts, other.size = self._starts[:], self.size
        return other

    def append(self, number: int, job_id: str) -> None:
        """Add at the end; `number` is larger than all before it (the caller knows)."""
        if not self._ids or len(self._ids[-1]) >= CHUNK_ITEMS_MAX:
            self._begin_chunk(number)
        self._numbers[-1].append(number)
        self._ids[-1].append(job_id)
        self.size += 1

    def extend(self, rows: list[tuple[int, str]]) -> None:
        """Add many at the end, as `append` does."""
        start = 0
        while start < len(rows):
            if not self._ids or len(self._ids[-1]) >= CHUNK_ITEMS_MAX:
                self._begin_chunk(rows[start][0])
            end = start + CHUNK_ITEMS_MAX - len(self._ids[-1])
            numbers, ids = zip(*rows[start:end], strict=True)
            self._numbers[-1].extend(numbers)
            self._ids[-1] += ids
            start = end
        self.size += len(rows)

    def _begin_chunk(self, number: int) -> None:
        self._numbers.append(array("q"))
        self._ids.append([])
        self._starts.append(number)

    def remove(self, number: int) -> None:
        """Take out a number that is present (the caller knows)."""
        at = bisect_right(self._starts, number) - 1
        numbers = self._numbers[at]
        place = bisect_left(numbers, number)
        assert numbers[place] == number, "a number must be present to be removed"
        del numbers[place], self._ids[at][place]
        self.size -= 1
        if not numbers and at + 1 < len(self._ids):
            del self._numbers[at], self._ids[at], self._starts[at]

    def first(self) -> tuple[int, str] | None:
        return (self._numbers[0][0], self._ids[0][0]) if self.size else None

    def pop_first(self) -> tuple[int, str]:
        """Take out the first; there is one (the caller knows)."""
        numbers, ids = self._numbers[0], self._ids[0]
        first = numbers[0], ids[0]
        del numbers[0], ids[0]
        self.size -= 1
        if not ids and len(self._ids) > 1:
            del self._numbers[0], self._ids[0], self._starts[0]
        return first

    def page(self, start: int, stop: int, newest_first: bool = False) -> list[str]:
        """Job ids of rank `start` (inclusive, >= 0) to `stop` (exclusive), from the given end."""
        found: list[str] = []
        for ids in reversed(self._ids) if newest_first else self._ids:
            if stop <= 0:
                break
            size = len(ids)
            if start < size:
                found.extend(islice(reversed(ids) if newest_first else ids, max(start, 0), stop))
            start -= size
            stop -= size
        return found

    def after(self, number: int) -> Iterator[tuple[int, str]]:
        """Ascending from the first number above `number`: a cursor that survives changes."""
        for at in range(max(bisect_right(self._starts, number) - 1, 0), len(self._ids)):
            place = bisect_right(self._numbers[at], number)
            yield from zip(self._numbers[at][place:], self._ids[at][place:], strict=True)

    def before(self, number: int) -> Iterator[tuple[int, str]]:
        """Descending from the last number below `number`."""
        for at in reversed(range(bisect_right(self._starts, number))):
            place = bisect_left(self._numbers[at], number)
            yield from zip(reversed(self._numbers[at][:place]), reversed(self._ids[at][:place]), strict=True)
