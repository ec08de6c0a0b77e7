"""Finds out which operation needs the state that another one produces, so that the linearizability
search can skip most orders.

A state that only one operation gives lasts for one stretch of time, in which all operations that
need it take effect. Two such stretches cannot overlap (Gibbons and Korach, "Testing shared
memories", 1997).
"""

from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from enum import Enum, auto
from itertools import chain, pairwise
from math import inf
from typing import NamedTuple

from quorker_sim.oracles.linearizability.histories import Operation


class Wildcard(Enum):
    """Stands for a state that is not known exactly."""

    ANY = auto()
    SAME = auto()
    LONGER = auto()  # a text that begins with the previous text


class Use(NamedTuple):
    """Describes the only state in which an operation gets its answer (`needs`), and the state that
    the operation leaves (`gives`).

    Operations with a `rank` can only take effect in the order of their ranks.
    """

    needs: Hashable = Wildcard.ANY
    gives: Hashable = Wildcard.ANY
    rank: int | None = None


class Stretch(NamedTuple):
    """Describes a period in which the object under test keeps the same state.

    The operations `numbers` produce or need that state. So the period had begun when the first of
    them returned (`first_return`), and had not ended when the last was called (`last_call`).
    """

    first_return: float
    last_call: float
    numbers: Sequence[int]


class StateUses:
    """Tracks which operations on one object need and produce each state. Operations are identified
    by their index in `operations`."""

    def __init__(self, operations: Sequence[Operation], uses: Sequence[Use], start: Hashable) -> None:
        self._operations = operations
        self._uses = uses
        self._start = start
        self._needing: dict[Hashable, list[int]] = defaultdict(list)
        self._giving: dict[Hashable, list[int]] = defaultdict(list)
        for number, use in enumerate(uses):
            self._giving[use.gives].append(number)
            if use.needs is not Wildcard.ANY and operations[number].returned is not None:
                self._needing[use.needs].append(number)
        self._reads_of_texts = self._starts_of_texts() if self._giving[Wildcard.LONGER] else []
        # These operations may produce any state.
        if self._giving[Wildcard.ANY] or self._giving[Wildcard.LONGER]:
            self._needing.clear()
        ranked = sorted((use.rank, number) for number, use in enumerate(uses) if use.rank is not None)
        self._after = {
            number: 1 << before for (low, before), (high, number) in pairwise(ranked) if low < high
        }
        self._masks = {
            state: (mask_of(numbers), mask_of(self._giving[state]))
            for state, numbers in self._needing.items()
        }

    def _starts_of_texts(self) -> list[tuple[int, str, int]]:
        """Return each read with the text that it got, and the operations that may have written the
        beginning of that text. The reads are sorted by the time of their return."""
        operations = self._operations
        found = list[tuple[int, str, int]]()
        givers = [(number, use.gives) for number, use in enumerate(self._uses) if isinstance(use.gives, str)]
        for number in sorted(chain(*self._needing.values()), key=lambda each: _return_of(operations[each])):
            text = str(self._uses[number].needs)
            end = _return_of(operations[number])
            starts = [
                each for each, start in givers if text.startswith(start) and operations[each].called <= end
            ]
            found.append((1 << number, text, mask_of(starts)))
        return found

    def is_dead_end(self, number: int, before: Hashable, state: Hashable, placed: int) -> bool:
        """Return whether some remaining operation can no longer be placed after operation `number`
        has changed the state from `before` to `state`. The bit set `placed` includes `number`."""
        needing, giving = self._masks.get(before, (0, 0))
        if self._after.get(number, 0) & ~placed or (
            state != before and needing & ~placed and not giving & ~placed
        ):
            return True
        return any(
            not read & placed and not starts & ~placed and not text.startswith(str(state))
            for read, text, starts in self._reads_of_texts
        )

    def deadlines(self) -> list[float]:
        """Return the latest time at which each operation took effect: its return, or that of an
        operation that depends on it."""
        found = [_return_of(each) for each in self._operations]
        for number in sorted(range(len(found)), key=found.__getitem__):
            deadline = found[number]
            giver = self._only_giver(self._uses[number].needs)
            while giver is not None and deadline < found[giver]:
                found[giver] = deadline
                giver = self._only_giver(self._uses[giver].needs)
        return found

    def _only_giver(self, state: Hashable) -> int | None:
        is_single = state in self._needing and state != self._start and len(self._giving[state]) == 1
        return self._giving[state][0] if is_single else None

    def conflict(self) -> Sequence[int]:
        """Return operations that no order can explain together. Empty if these rules find none."""
        operations = self._operations
        for state, numbers in self._needing.items():
            first_call = min((operations[giver].called for giver in self._giving[state]), default=inf)
            early = [number for number in numbers if _return_of(operations[number]) < first_call]
            if early and state != self._start:
                return early
        latest = Stretch(-inf, -inf, ())  # the stretch with the latest call so far
        stretches = sorted(self._stretches())
        for stretch in stretches:
            if stretch.first_return < latest.last_call and latest.first_return < stretch.last_call:
                return sorted({*latest.numbers, *stretch.numbers})
            latest = max(latest, stretch, key=lambda each: each.last_call)
        return ()

    def _stretches(self) -> Iterator[Stretch]:
        for state in self._giving.keys() | self._needing.keys():
            givers = self._giving.get(state, [])
            is_start = state == self._start
            sources = len(givers) + 1 if is_start else len(givers)
            if isinstance(state, Wildcard) or sources != 1:
                continue
            numbers = [*givers, *self._needing.get(state, ())]
            operations = [self._operations[number] for number in numbers]
            first_return = -inf if is_start else min(map(_return_of, operations))
            if operations:
                yield Stretch(first_return, max(each.called for each in operations), numbers)


def _return_of(operation: Operation) -> float:
    return inf if operation.returned is None else operation.returned


def mask_of(numbers: Sequence[int]) -> int:
    """Return a set of operations as bits."""
    return sum(1 << number for number in numbers)
