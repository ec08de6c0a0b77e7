"""Says how the changes of a trial differ from those of a serial order.

Ids, times and tokens differ in each trial, because sequences and random numbers go on, and each
repetition of a serial order begins later. One rule covers them all. A column *varies* if the
repetitions do not all have the same values in it. In such a column, all values count as equal,
except NULL, those that every repetition has, and those that a call always writes when it runs
alone. No rule looks at a name or a type, and rows have no order. Each key or element of a JSON
value or an array is a column of its own.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cache
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias

from quorker_sim.world.phrases import counted

Column: TypeAlias = tuple[str, ...]
"""Holds the name of a column, and then the path within its value."""
Cell: TypeAlias = tuple[Column, str]
Row: TypeAlias = tuple[Cell, ...]
Differences: TypeAlias = dict[str, str]
"""Holds a sentence for each place that differs, such as "item.likes" or "item.<too many>"."""
NULL = "NULL"
ANY = "<any>"
VALUE_CHARS_MAX = 40
ROW_CHARS_MAX = 110
PAIRED_ROWS_MAX: Final = 200  # Looking for the nearest row takes quadratic time.


class Change(NamedTuple):
    """Holds what a trial has done to one table. An update removes a row and adds another."""

    removed: list[Row]
    added: list[Row]

    @property
    def growth(self) -> int:
        return len(self.added) - len(self.removed)


Changes: TypeAlias = Mapping[str, Change]
UNCHANGED: Final = Change([], [])


def row_of(value: Any, column: Column = ()) -> Row:
    """Return the cells of a value that consists of dicts, lists and scalars."""
    if type(value) in (dict, list) and value:
        items = value.items() if hasattr(value, "items") else enumerate(value)
        return tuple(chain.from_iterable(row_of(each, (*column, str(key))) for key, each in items))
    if isinstance(value, bool | Decimal):
        return ((column, str(value).lower()),)
    return ((column, NULL if value is None else repr(value)),)


def place_of(table: str, column: Column) -> str:
    return ".".join((table, *column))


class _Mask:
    """Knows what varies in one table between the repetitions of a serial order."""

    def __init__(self, repetitions: Sequence[Change], constants: Iterable[Cell] = ()) -> None:
        cells = [{*chain(*each.removed, *each.added)} for each in repetitions]
        columns = [{column for column, _ in each} for each in cells]
        self._stable = cells[0].intersection(*cells)
        self._stable_columns = columns[0].intersection(*columns)
        self.varying = {column for column, _ in cells[0].union(*cells) - self._stable}
        self._with_varying_keys = {column[:1] for column in self.varying - self._stable_columns}
        self._stable |= {*constants}.difference(*cells)  # One that comes and goes is a random choice.

    def masked(self, cell: Cell) -> Cell:
        column, value = cell
        if column not in self._stable_columns and column[:1] in self._with_varying_keys:
            return column[:1], ANY
        return (
            (column, ANY) if column in self.varying and value != NULL and cell not in self._stable else cell
        )


def varying_places(repetitions: Sequence[Changes]) -> set[str]:
    return {
        place_of(table, column[:1])
        for table in {*chain(*repetitions)}
        for column in _Mask([each.get(table, UNCHANGED) for each in repetitions]).varying
    }


def _constants(table: str, alone: Iterable[Sequence[Changes]]) -> Iterator[Cell]:
    for repetitions in alone:
        first, *others = ({*chain(*each.get(table, UNCHANGED).added)} for each in repetitions)
        yield from first.intersection(*others)


def changed_places(changes: Changes) -> tuple[str, ...]:
    """Return the columns that were updated, and the tables whose number of rows has changed."""
    places = differences(changes, [{}], lambda _: False)
    return tuple(each.removesuffix(".<too many>").removesuffix(".<too few>") for each in places)


def differences(
    got: Changes,
    repetitions: Sequence[Changes],
    is_ignored: Callable[[str], bool],
    alone: Sequence[Sequence[Changes]] = (),
) -> Differences:
    """Compare a trial with the nearest of these repetitions of one serial order. `alone` has the
    repetitions of each call alone."""
    found = [Differences() for _ in repetitions]
    for name in sorted(name for name in {*got, *chain(*repetitions)} if not is_ignored(name)):
        serial = [each.get(name, UNCHANGED) for each in repetitions]
        table = _Table(name, _Mask(serial, _constants(name, alone)), is_ignored)
        firsts = [*map(serial.index, serial)]  # Equal repetitions need only one comparison.
        compared = {at: [*table.differences(got.get(name, UNCHANGED), serial[at])] for at in {*firsts}}
        for places, at in zip(found, firsts, strict=True):
            places.update(each for each in compared[at] if not is_ignored(each[0]))
    return min(found, key=len)


class _Table:
    def __init__(self, name: str, mask: _Mask, is_ignored: Callable[[str], bool]) -> None:
        self._name = name
        self._mask = mask
        self._is_ignored = cache(is_ignored)

    def differences(self, got: Change, wanted: Change) -> Iterator[tuple[str, str]]:
        """A row that only one side has removed still exists on the other side."""
        mine = Counter([*got.added, *wanted.removed])
        theirs = Counter([*wanted.added, *got.removed])
        left = [*(mine - theirs).elements()]
        right = [*(theirs - mine).elements()]
        extra = self._unmatched(left, right)
        missing = self._unmatched(right, left)
        for row, serial in self._take_pairs(extra, missing):
            yield from self._cell_differences(row, serial)
        if count := got.growth - wanted.growth:
            rows, excess = (extra, "too many") if count > 0 else (missing, "too few")
            words = f" has {counted(abs(count), 'row')} {excess}: {_row_words(rows[0])}"
            place = f"{self._name}.<{excess}>"  # In `accept`, the table itself would hide its columns too.
            yield place, self._name + (words if rows[0] else f": {abs(count)} {excess}")

    def _compared(self, row: Row) -> Row:
        cells = map(self._mask.masked, row)
        return tuple(sorted(cell for cell in cells if not self._is_ignored(place_of(self._name, cell[0]))))

    def _unmatched(self, rows: Iterable[Row], others: Iterable[Row]) -> list[Row]:
        twins = Counter(map(self._compared, others))
        unmatched = list[Row]()
        for row in rows:
            twins[cells := self._compared(row)] -= 1
            if twins[cells] < 0:
                unmatched.append(row)
        return unmatched

    def _take_pairs(self, left: list[Row], right: list[Row]) -> Iterator[tuple[Row, Row]]:
        """Remove and yield the most similar rows. In a tie, the first column decides."""
        ours, theirs = (
            [(row, {*self._compared(row)}) for row in side[:PAIRED_ROWS_MAX]] for side in (left, right)
        )
        pairs = ((len(a ^ b), one[:1] != other[:1], one, other) for one, a in ours for other, b in theirs)
        free_left = Counter(left)
        free_right = Counter(right)
        for _, _, one, other in sorted(pairs):
            if free_left[one] and free_right[other]:
                free_left[one] -= 1
                free_right[other] -= 1
                left.remove(one)
                right.remove(other)
                yield one, other

    def _cell_differences(self, row: Row, serial: Row) -> Iterator[tuple[str, str]]:
        mine = Counter(self._compared(row))
        theirs = Counter(self._compared(serial))
        for column in sorted({column for column, _ in (mine - theirs) + (theirs - mine)}):
            place = place_of(self._name, column)
            values = [_value_at(each, column) for each in (row, serial)]
            skipped = max(_common_length(*values) - VALUE_CHARS_MAX * 3 // 4, 0)
            dots = "…" if skipped else ""
            value, wanted = (dots + _cut(each[skipped:], VALUE_CHARS_MAX) for each in values)
            where = f" (where {_row_words(row[:1])})" if row[0][0] != column else ""
            yield place, f"{place} is {value}, not {wanted}{where}"


def _common_length(one: str, other: str) -> int:
    shortest = min(len(one), len(other))
    return next((at for at in range(shortest) if one[at] != other[at]), shortest)


def _value_at(row: Row, column: Column) -> str:
    inner = [value for path, value in row if path[: len(column)] == column]
    return dict(row).get(column, f"[{', '.join(inner)}]" if inner else "missing")


def _row_words(row: Row) -> str:
    cells = (f"{'.'.join(column) or 'value'} = {_cut(value, VALUE_CHARS_MAX)}" for column, value in row)
    return _cut(", ".join(cells), ROW_CHARS_MAX)


def _cut(text: str, chars_max: int) -> str:
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"
