"""Checks whether a history is linearizable: whether one object alone could have given these answers
in some order.

The search follows Wing and Gong, with Lowe's memoization. It builds an order by appending
(*placing*) any operation that no other has to precede, and backtracks when none fits. It skips a
set of placed operations that it has already seen with the same state. Independent keys are judged
separately (Horn and Kroening). `state_uses` says which orders need not be tried. Sets of operations
are bits of an integer.
"""

from bisect import bisect_right
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from itertools import chain
from random import Random
from typing import Final, NamedTuple, Protocol, runtime_checkable

from quorker_core.packing import UserValue
from quorker_sim.oracles.linearizability.histories import LineKind, Operation
from quorker_sim.oracles.linearizability.state_uses import StateUses, Use, Wildcard, mask_of

STEPS_MAX: Final = 3_000_000
STEPS_A_TURN: Final = 2_000


class HistoryVerdict(StrEnum):
    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNKNOWN = "unknown"  # The search gave up, which never counts as a success.


@dataclass(frozen=True, slots=True)
class Judgement:
    """Holds the verdict on one key. `placed` is the longest valid order found. If the history is
    not linearizable, either `stuck` has the operations that did not fit next, or `conflict` has
    operations that contradict each other."""

    verdict: HistoryVerdict
    steps: int
    key: Hashable = None
    placed: tuple[Operation, ...] = ()
    stuck: tuple[Operation, ...] = ()
    conflict: tuple[Operation, ...] = ()

    def __str__(self) -> str:
        if self.verdict is not HistoryVerdict.NOT_LINEARIZABLE:
            return str(self.verdict)
        of = "" if self.key is None else f" for key {self.key!r}"
        if self.conflict:
            return f"not linearizable{of}: no order explains {'; '.join(map(str, self.conflict))}"
        last = f"after {self.placed[-1]}, " if self.placed else "at the start, "
        return f"not linearizable{of}: {last}none of these fits: {'; '.join(map(str, self.stuck))}"


def judge(history: Sequence[Operation], model: Model, *, steps_max: int = STEPS_MAX) -> Judgement:
    """Check whether the history is linearizable, and return the worst judgement of any key. Each
    key gets up to `steps_max` steps. The searches take turns, so that a slow search cannot hide
    another key's violation."""
    searches = [_Search(key, part, model) for key, part in _parts(history, model).items()]
    undecided = searches
    for steps in chain(range(STEPS_A_TURN, steps_max, STEPS_A_TURN), [steps_max]):
        for search in undecided:
            search.run(steps)
            if search.verdict is HistoryVerdict.NOT_LINEARIZABLE:
                return search.judgement(sum(each.steps for each in searches))
        undecided = [search for search in undecided if search.verdict is HistoryVerdict.UNKNOWN]
        if not undecided:
            return Judgement(HistoryVerdict.LINEARIZABLE, sum(each.steps for each in searches))
    return undecided[0].judgement(sum(each.steps for each in searches))


def _parts(history: Sequence[Operation], model: Model) -> dict[Hashable, list[Operation]]:
    parts: dict[Hashable, list[Operation]] = {}
    for operation in sorted(history, key=lambda operation: operation.called):
        parts.setdefault(operation.key if model.keyed else None, []).append(operation)
    return parts


class _Order(NamedTuple):
    """Holds an unfinished order of operations: the shorter order `before`, followed by the
    operation `last`. `returns` counts how many operations, taken in the order of their returns, are
    all included. Others may be included too."""

    placed: int
    state: Hashable
    returns: int
    last: int = 0
    before: _Order | None = None


class _Search:
    """Searches for a valid order of one key's operations, which are numbered in the order of their
    calls. An operation that never returned may be left out."""

    def __init__(self, key: Hashable, operations: list[Operation], model: Model) -> None:
        self.verdict = HistoryVerdict.UNKNOWN
        self.steps = 0
        self._key = key
        self._operations = operations
        self._model = model
        uses = (
            [*map(model.use, operations)] if isinstance(model, ModelWithUses) else len(operations) * [Use()]
        )
        self._uses = StateUses(operations, uses, model.start())
        self._reads = mask_of([number for number, use in enumerate(uses) if use.gives is Wildcard.SAME])
        self._deadlines = self._uses.deadlines()
        self._calls = [each.called for each in operations]
        self._returns = sorted(
            (each.returned, number) for number, each in enumerate(operations) if each.returned is not None
        )
        first = _Order(0, model.start(), 0)
        self._longest: _Order = first
        self._longest_before: _Order = first  # the longest order that was found before this attempt
        self._seen: set[tuple[int, Hashable]] = set()  # states on the current path, or known dead ends
        self._path = [(first, iter([first]))]
        self._luck = Random(0)
        self._shuffled_share = 0.0
        self._progress_at = self._retreat_at = 0  # the step count when the search last made progress

    def run(self, until_steps: int) -> None:
        """Continue the search until it has a verdict or has made `until_steps` steps in total."""
        path = self._path
        seen = self._seen
        if self._longest is not self._longest_before:
            self._longest_before = self._longest
            self._progress_at = self.steps
            self._retreat_at = self.steps + 1
        elif self.steps >= self._retreat_at:
            self._retreat()
        while path and self.steps <= until_steps:
            order = next(path[-1][1], None)
            if order is None:
                path.pop()
            elif order.returns == len(self._returns):
                self.verdict = HistoryVerdict.LINEARIZABLE
                return
            elif order[:2] not in seen:
                seen.add(order[:2])
                path.append((order, self._continuations(order)))
                if order.placed.bit_count() > self._longest.placed.bit_count():
                    self._longest = order
        if not path or self._conflict:
            self.verdict = HistoryVerdict.NOT_LINEARIZABLE

    def _retreat(self) -> None:
        """Undo many of the latest choices after a stretch without progress, and make some of them
        again at random.

        Ordinary backtracking takes too long if the wrong choice lies far back. Retreats become ever
        rarer, so that the search ends.
        """
        path = self._path
        self._retreat_at = self.steps + (self.steps - self._progress_at) // 8
        if len(path) > 1:
            self._shuffled_share = self._luck.choice((0.05, 0.1, 0.2, 0.4))
            for _ in range(min(len(path) - 2, self._luck.randint(10, 150))):
                self._seen.remove(path.pop()[0][:2])
            path[-1] = (path[-1][0], self._continuations(path[-1][0]))

    @cached_property
    def _conflict(self) -> Sequence[int]:
        return self._uses.conflict()

    def _continuations(self, order: _Order) -> Iterator[_Order]:
        """Yield the ways to extend an order. A read that fits is placed at once, and an operation
        without a return only where it changes the state. Neither shortcut loses an order."""
        candidates = self._candidates(order)
        for number in _numbers_in(candidates & self._reads):
            if self._operations[number].returned is not None and (longer := self._with(order, number)):
                yield longer
                return
        for number in self._changes_to_try(order, candidates & ~self._reads):
            each = self._operations[number]
            longer = self._with(order, number)
            if longer is None or (longer.state == order.state and each.returned is None):
                continue
            if not self._uses.is_dead_end(number, order.state, longer.state, longer.placed):
                yield longer

    def _changes_to_try(self, order: _Order, candidates: int) -> list[int]:
        """Return the writes to try next, the most urgent first. Of equal operations, only the first
        to return is tried."""
        firsts: dict[Hashable, int] = {}
        for number in sorted(_numbers_in(candidates), key=self._deadlines.__getitem__):
            each = self._operations[number]
            what = (each.function, each.argument, each.key, each.result, each.returned is None)
            firsts.setdefault(what, number)
        numbers = list(firsts.values())
        if order.returns < self._longest.returns and self._luck.random() < self._shuffled_share:
            self._luck.shuffle(numbers)
        return numbers

    def _candidates(self, order: _Order) -> int:
        """Return the operations that no other has to precede: they were called before the next
        return."""
        called = bisect_right(self._calls, self._returns[order.returns][0])
        return ((1 << called) - 1) & ~order.placed

    def _with(self, order: _Order, number: int) -> _Order | None:
        self.steps += 1
        state = self._model.step(order.state, self._operations[number])
        if state is None:
            return None
        placed = order.placed | 1 << number
        returns = order.returns
        while returns < len(self._returns) and placed >> self._returns[returns][1] & 1:
            returns += 1
        return _Order(placed, state, returns, number, order)

    def judgement(self, steps: int) -> Judgement:
        """Return why the history is not linearizable, or that the search gave up."""
        operations = self._operations
        if self.verdict is HistoryVerdict.UNKNOWN:
            return Judgement(self.verdict, steps, self._key)
        if self._path:
            conflict = tuple(operations[number] for number in self._conflict)
            return Judgement(self.verdict, steps, self._key, conflict=conflict)
        placed: list[Operation] = []
        order = longest = self._until_stuck(self._longest)
        while order.before is not None:
            placed.append(operations[order.last])
            order = order.before
        stuck = tuple(operations[number] for number in _numbers_in(self._candidates(longest)))
        return Judgement(self.verdict, steps, self._key, tuple(reversed(placed)), stuck)

    def _until_stuck(self, order: _Order) -> _Order:
        """Extend an order until nothing fits. The search abandons a dead end early, but a report
        should show where it fails."""
        while True:
            numbers = sorted(_numbers_in(self._candidates(order)), key=self._deadlines.__getitem__)
            longer = next(filter(None, (self._with(order, number) for number in numbers)), None)
            if longer is None:
                return order
            order = longer


def _numbers_in(mask: int) -> Iterator[int]:
    while mask:
        lowest = mask & -mask
        yield lowest.bit_length() - 1
        mask ^= lowest


# Models: what one object does when calls come one after another ---------------------------------


class Model(Protocol):
    """Specifies how an object behaves under sequential calls. If `keyed` is true, operations on
    different keys are independent.

    `step` returns the hashable state after an operation, or None if the operation's answer is
    impossible. Of the operation, `step` may use only the function, argument, key and answer.
    """

    keyed: bool

    def start(self) -> Hashable: ...

    def step(self, state: UserValue, operation: Operation) -> Hashable | None: ...


@runtime_checkable
class ModelWithUses(Protocol):
    """Describes a model that can tell which state each operation needs. With such a model, the
    search tries far fewer orders of operations."""

    def use(self, operation: Operation) -> Use: ...


class Register:
    """Models a single value with `read`, `write(value)` and `cas((old, new))`.

    A failed `cas` means that the value was not `old`. The state is a tuple, because None is a valid
    value.
    """

    keyed = False

    def start(self) -> Hashable:
        return (None,)

    def step(self, state: UserValue, operation: Operation) -> Hashable | None:
        known = operation.returned is not None
        match operation.function:
            case "read":
                return state if not known or state == (operation.result,) else None
            case "write":
                return (operation.argument,)
            case "cas":
                return self._compare_and_set(state, operation, known)
            case other:
                raise ValueError(f"a register has read, write and cas, not {other!r}")

    def use(self, operation: Operation) -> Use:
        if operation.function == "read":
            return Use((operation.result,), Wildcard.SAME)
        if operation.function != "cas":
            return Use(gives=(operation.argument,))
        old, new = operation.argument
        has_failed = operation.returned is not None and operation.result is LineKind.FAIL
        return Use(gives=Wildcard.SAME) if has_failed else Use((old,), (new,))

    def _compare_and_set(self, state: UserValue, operation: Operation, known: bool) -> Hashable | None:
        old, new = operation.argument
        matches = state == (old,)
        if known and matches is (operation.result is LineKind.FAIL):
            return None
        return (new,) if matches else state


class TextMap:
    """Models a map of strings with `get`, `put(text)` and `append(text)`. Each string starts
    empty."""

    keyed = True

    def start(self) -> Hashable:
        return ""

    def step(self, state: UserValue, operation: Operation) -> Hashable | None:
        match operation.function:
            case "get":
                return state if operation.returned is None or state == operation.result else None
            case "put":
                return str(operation.argument)
            case "append":
                return f"{state}{operation.argument}"
            case other:
                raise ValueError(f"a map of texts has get, put and append, not {other!r}")

    def use(self, operation: Operation) -> Use:
        if operation.function == "get":
            return Use(operation.result, Wildcard.SAME)
        return (
            Use(gives=str(operation.argument)) if operation.function == "put" else Use(gives=Wildcard.LONGER)
        )


class FencedLock:
    """Models named locks that never expire. `acquire` returns a growing token, or None if the lock
    is held. `release(token)` returns whether it freed the lock.

    The state is the holder's token and the largest token so far. The holder's token is 0 for a free
    lock, and None if it is unknown. `release(None)` frees a lock with an unknown token, as the end
    of a session does.
    """

    keyed = True

    def start(self) -> Hashable:
        return (0, 0)

    def step(self, state: UserValue, operation: Operation) -> Hashable | None:
        holder, largest = state
        match operation.function:
            case "acquire":
                return self._acquire(state, operation)
            case "release":
                freed = holder != 0 and holder == operation.argument
                if operation.returned is not None and operation.result is not freed:
                    return None
                return (0, largest) if freed else state
            case other:
                raise ValueError(f"a lock has acquire and release, not {other!r}")

    def use(self, operation: Operation) -> Use:
        refused = None if operation.function == "acquire" else False
        is_refused = operation.returned is not None and operation.result is refused
        if is_refused:
            return Use(gives=Wildcard.SAME)
        is_granted = operation.returned is not None and operation.function == "acquire"
        return Use(rank=operation.result if is_granted else None)

    def _acquire(self, state: tuple[int | None, int], operation: Operation) -> Hashable | None:
        holder, largest = state
        if operation.returned is None:
            return (None, largest + 1) if holder == 0 else state
        if operation.result is None:
            return None if holder == 0 else state
        token: int = operation.result
        return (token, token) if holder == 0 and token > largest else None
