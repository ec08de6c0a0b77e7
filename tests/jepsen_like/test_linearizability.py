"""The linearizability check against small cases, an exhaustive search, and known histories."""

import json
import os
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Any, Final, TypeAlias

import pytest

from quorker_jepsen_like.random_histories import ORDERS, THINGS, LiveRegister, busy_history, with_old_answer
from quorker_sim.oracles.linearizability import search as linearizability
from quorker_sim.oracles.linearizability.histories import (
    HistoryLine,
    LineKind,
    MalformedHistory,
    Operation,
    operations,
    register_history,
    text_map_history,
)
from quorker_sim.oracles.linearizability.search import (
    FencedLock,
    HistoryVerdict,
    Model,
    Register,
    TextMap,
    judge,
)
from tests.support.transcript.vectors import VECTORS_VARIABLE, vectors_root

pytestmark = pytest.mark.slow

GOOD, BAD = HistoryVerdict.LINEARIZABLE, HistoryVerdict.NOT_LINEARIZABLE
HISTORIES: Final = 800  # random histories for each model
States: TypeAlias = Callable[[Any, Operation], Iterator[Any]]


def op(function: str, argument: object, result: object, called: int, returned: int | None) -> Operation:
    return Operation(called, function, argument, result, called, returned)


def verdict(model: Model, *history: Operation) -> HistoryVerdict:
    return judge(history, model).verdict


# ---------------------------------------------------------------------- small cases


def test_empty_history_is_linearizable() -> None:
    assert verdict(Register()) is GOOD


def test_read_sees_the_latest_write() -> None:
    write = op("write", 1, None, 0, 1)
    assert verdict(Register(), write, op("read", None, 1, 2, 3)) is GOOD
    assert verdict(Register(), write, op("read", None, None, 2, 3)) is BAD


def test_concurrent_read_sees_either_value() -> None:
    write = op("write", 1, None, 0, 5)
    for seen in (1, None):
        assert verdict(Register(), write, op("read", None, seen, 2, 3)) is GOOD
    assert verdict(Register(), write, op("read", None, 1, 2, 3), op("read", None, None, 4, 6)) is BAD


def test_write_with_an_unknown_outcome_may_take_effect_later_or_never() -> None:
    lost = op("write", 1, None, 0, None)
    assert verdict(Register(), lost, op("read", None, None, 8, 9)) is GOOD
    assert verdict(Register(), lost, op("read", None, 1, 8, 9)) is GOOD
    assert verdict(Register(), op("read", None, 1, 0, 1), op("write", 1, None, 2, None)) is BAD


def test_failed_compare_and_swap_must_have_seen_another_value() -> None:
    write = op("write", 1, None, 0, 1)
    assert verdict(Register(), write, op("cas", (1, 2), LineKind.FAIL, 2, 3)) is BAD
    assert verdict(Register(), write, op("cas", (3, 2), LineKind.FAIL, 2, 3)) is GOOD
    assert verdict(Register(), write, op("cas", (1, 2), LineKind.OK, 2, 3), op("read", None, 1, 4, 5)) is BAD


def test_lock_has_one_holder_and_growing_tokens() -> None:
    first, second = op("acquire", None, 5, 0, 1), op("acquire", None, 6, 2, 3)
    assert verdict(FencedLock(), first, second) is BAD
    assert verdict(FencedLock(), first, op("acquire", None, None, 2, 3)) is GOOD
    assert verdict(FencedLock(), first, op("release", 5, True, 1, 4), second) is GOOD
    stale = op("acquire", None, 4, 4, 5)
    assert verdict(FencedLock(), first, op("release", 5, True, 2, 3), stale) is BAD
    assert verdict(FencedLock(), first, op("release", 5, None, 1, None), second) is GOOD


def test_acquire_with_an_unknown_outcome_may_have_taken_the_lock() -> None:
    lost, refused = op("acquire", None, None, 0, None), op("acquire", None, None, 2, 3)
    assert verdict(FencedLock(), lost, refused) is GOOD
    assert verdict(FencedLock(), refused, op("acquire", None, None, 4, None)) is BAD
    assert verdict(FencedLock(), lost, op("acquire", None, 5, 2, 3)) is GOOD
    assert verdict(FencedLock(), lost, refused, op("acquire", None, 5, 4, 5)) is BAD
    assert verdict(FencedLock(), lost, refused, op("release", 5, True, 4, 5)) is BAD
    ended = op("release", None, True, 4, 5)
    assert verdict(FencedLock(), lost, refused, ended, op("acquire", None, 2, 6, 7)) is GOOD
    assert verdict(FencedLock(), lost, refused, ended, op("acquire", None, 1, 6, 7)) is BAD


def test_verdict_does_not_depend_on_the_order_in_which_operations_are_listed() -> None:
    first, second = op("write", 1, None, 0, None), op("write", 1, None, 10, None)
    read = op("read", None, 1, 3, 5)
    for history in permutations((first, second, read)):
        assert verdict(Register(), *history) is GOOD


def test_json_values_can_be_written_and_compared() -> None:
    lost = op("cas", [None, [1, {"a": [2]}]], None, 0, None)
    assert verdict(Register(), lost, op("read", None, [1, {"a": [2]}], 2, 3)) is GOOD
    assert verdict(Register(), lost, op("read", None, [1, {"a": [3]}], 2, 3)) is BAD
    with pytest.raises(MalformedHistory, match=r"bytearray\(b'x'\) .* use numbers, texts, lists or maps"):
        op("write", bytearray(b"x"), None, 0, 1)


def test_key_with_a_non_linearizable_history_is_reported() -> None:
    history = [
        Operation(1, "append", "x", None, 0, 1, "a"),
        Operation(2, "get", None, "", 2, 3, "b"),
        Operation(1, "get", None, "", 4, 5, "a"),
    ]
    found = judge(history, TextMap())
    assert (found.verdict, found.key) == (BAD, "a")
    assert found.stuck == (history[2],)
    assert "after process 1: append('a', 'x') -> None, none of these fits: process 1: get" in str(found)


def hard_history(key: str | None = None) -> list[Operation]:
    """Return a history that is not linearizable, which only trying all orders can show."""
    appends = [Operation(number, "append", str(number), None, number, 100, key) for number in range(20)]
    return [*appends, Operation(0, "get", None, "never written", 200, 201, key)]


class PlainMap(TextMap):
    use = None  # like a model that a user wrote, which has no `use`


def test_search_that_exceeds_its_step_limit_gives_the_verdict_unknown() -> None:
    assert judge(hard_history(), PlainMap(), steps_max=1_000).verdict is HistoryVerdict.UNKNOWN


@pytest.mark.parametrize("bad", ["a", "z"])
def test_key_that_is_hard_to_check_does_not_hide_a_violation_on_another_key(bad: str) -> None:
    at = 0 if bad == "a" else 300
    found = judge([*hard_history("m"), Operation(1, "get", None, "x", at - 2, at - 1, bad)], PlainMap())
    assert (found.verdict, found.key) == (BAD, bad)
    assert found.steps < 5_000


@pytest.mark.parametrize("model", [Register(), TextMap(), FencedLock()], ids=lambda m: type(m).__name__)
def test_operation_that_the_model_does_not_know_is_refused(model: Model) -> None:
    with pytest.raises(ValueError, match="not 'shout'"):
        verdict(model, op("shout", None, None, 0, 1))


# ---------------------------------------------------------------------- against every order


def lock_states(state: Any, each: Operation) -> Iterator[Any]:
    """Yield the possible states of a lock: (its token and whether the holder knows it, or None; the
    largest token). An unknown acquisition tries every token."""
    holder, largest = state
    if each.function == "release":
        freed = holder is not None and each.argument == (holder[0] if holder[1] else None)
        if each.returned is None or each.result is freed:
            yield (None if freed else holder, largest)
    elif holder is not None:
        if each.returned is None or each.result is None:
            yield state
    elif each.returned is None:
        yield from (((token, False), token) for token in range(largest + 1, 5))
    elif each.result is not None and each.result > largest:
        yield ((each.result, True), each.result)


def states_of(model: Model) -> States:
    """Registers and maps have one state after each operation, whatever its outcome."""

    def states(state: Any, each: Operation) -> Iterator[Any]:
        after = model.step(state, each)
        if after is not None:
            yield after

    return states


class Together:
    """Objects of several keys, checked as a single object."""

    keyed = False

    def __init__(self, model: Model) -> None:
        self._model = model

    def start(self) -> Hashable:
        return frozenset[Any]()

    def step(self, state: Any, operation: Operation) -> Hashable | None:
        objects = dict(state)
        after = self._model.step(objects.get(operation.key, self._model.start()), operation)
        return None if after is None else frozenset((objects | {operation.key: after}).items())


@dataclass(frozen=True)
class Subject:
    """A model, its calls and replies, and a reference: every state that may follow."""

    model: Model
    start: Any
    states: States
    calls: dict[str, tuple[tuple[Any, ...], tuple[Any, ...]]]

    def history(self, random: Random) -> list[Operation]:
        """Up to six operations in any order, on two keys unless the model has one object without
        keys."""
        size = random.randint(2, 6)
        times = random.sample(range(2 * size), 2 * size)
        history: list[Operation] = []
        for number in range(size):
            called, returned = sorted(times[2 * number : 2 * number + 2])
            function = random.choice(list(self.calls))
            argument, result = map(random.choice, self.calls[function])
            key = None if isinstance(self.model, Register) else random.choice("aab")
            if random.random() < 0.35:
                history.append(Operation(number, function, argument, None, called, None, key))
            else:
                history.append(Operation(number, function, argument, result, called, returned, key))
        return history

    def has_order(self, left: frozenset[Operation], states: Mapping[Hashable, Any]) -> bool:
        """Whether the remaining operations have a valid order, with `states` by key. Tries all
        orders."""
        ends = [each.returned for each in left if each.returned is not None]
        return not ends or any(
            self.has_order(left - {each}, {**states, each.key: after})
            for each in left
            if each.called < min(ends)
            for after in self.states(states.get(each.key, self.start), each)
        )


REGISTER_CALLS = {
    "read": ((None,), (None, 1, 2)),
    "write": ((1, 2), (None,)),
    "cas": (((None, 1), (1, 2), (2, 1)), (LineKind.OK, LineKind.FAIL)),
}
MAP_CALLS = {
    "get": ((None,), ("", "x", "xx", "y")),
    "put": (("x", "y"), (None,)),
    "append": (("x",), (None,)),
}
LOCK_CALLS = {"acquire": ((None,), (None, 1, 2, 3)), "release": ((1, 2, None), (True, True, False))}
SUBJECTS = {
    "register": Subject(Register(), (None,), states_of(Register()), REGISTER_CALLS),
    "map": Subject(TextMap(), "", states_of(TextMap()), MAP_CALLS),
    "maps together": Subject(Together(TextMap()), "", states_of(TextMap()), MAP_CALLS),
    "lock": Subject(FencedLock(), (None, 0), lock_states, LOCK_CALLS),
    "locks together": Subject(Together(FencedLock()), (None, 0), lock_states, LOCK_CALLS),
}


@pytest.mark.parametrize("subject", SUBJECTS.values(), ids=SUBJECTS)
def test_checker_agrees_with_a_brute_force_search_over_all_orders(subject: Subject) -> None:
    found: Counter[HistoryVerdict] = Counter()
    for seed in range(HISTORIES):
        history = subject.history(Random(seed))
        expected = GOOD if subject.has_order(frozenset(history), {}) else BAD
        assert verdict(subject.model, *history) is expected, "\n".join(map(repr, history))
        found[expected] += 1
    assert min(found[GOOD], found[BAD]) > HISTORIES / 10


@pytest.mark.parametrize("subject", SUBJECTS.values(), ids=SUBJECTS)
def test_search_that_backtracks_constantly_gives_the_same_verdicts(subject: Subject, monkeypatch) -> None:
    """The search also looks for conflicts before it has tried every order."""
    monkeypatch.setattr(linearizability, "STEPS_A_TURN", 2)
    for seed in range(HISTORIES):
        history = subject.history(Random(seed))
        expected = GOOD if subject.has_order(frozenset(history), {}) else BAD
        assert verdict(subject.model, *history) is expected, "\n".join(map(repr, history))


# ---------------------------------------------------------------------- many clients


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("name", THINGS)
def test_history_of_50_concurrent_clients_is_checked_within_50000_search_steps(name: str, order: str) -> None:
    thing, model = THINGS[name]
    history = busy_history(thing(), 1, order)
    assert judge(history, model, steps_max=50_000).verdict is GOOD
    assert judge(with_old_answer(history), model, steps_max=50_000).verdict is BAD


@pytest.mark.parametrize("order", ORDERS)
def test_history_may_write_the_same_value_twice(order: str) -> None:
    assert judge(busy_history(LiveRegister(values=5), 1, order), Register()).verdict is GOOD


@pytest.mark.parametrize("name", THINGS)
def test_search_optimizations_change_no_verdict(name: str, monkeypatch) -> None:
    monkeypatch.setattr(linearizability, "STEPS_A_TURN", 5)
    thing, model = THINGS[name]
    found: Counter[HistoryVerdict] = Counter()
    for seed in range(300):
        random, history = Random(seed), busy_history(thing(), seed, "at random", clients=4, size=14)
        one = random.choice(history)
        other = random.choice([each for each in history if each.function == one.function])
        history[history.index(one)] = replace(one, result=other.result)
        history = [replace(each, returned=None) if random.random() < 0.1 else each for each in history]
        expected = verdict(Together(model), *history)
        assert verdict(model, *history) is expected, "\n".join(map(repr, history))
        found[expected] += 1
    assert min(found[GOOD], found[BAD]) > 10


def test_conflicting_operations_are_reported() -> None:
    history = with_old_answer(busy_history(LiveRegister(), 1, "at random"))
    found = judge(history, Register())
    assert 2 <= len(found.conflict) < 30
    assert str(found).startswith("not linearizable: no order explains process ")


# ---------------------------------------------------------------------- reading histories


def test_invocations_and_responses_of_a_history_are_paired_into_operations() -> None:
    lines = [
        HistoryLine(1, LineKind.INVOKE, "write", 3),
        HistoryLine(2, LineKind.INVOKE, "read"),
        HistoryLine(2, LineKind.FAIL, "read"),
        HistoryLine(1, LineKind.INFO, "write"),
        HistoryLine(3, LineKind.INVOKE, "read"),
        HistoryLine(3, LineKind.OK, "read", 3),
        HistoryLine(4, LineKind.INVOKE, "write", 4),
    ]
    assert operations(lines) == [
        Operation(1, "write", 3, None, 0, None),
        Operation(3, "read", None, 3, 4, 5),
        Operation(4, "write", 4, None, 6, None),
    ]


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (
            [HistoryLine(1, LineKind.INVOKE, "read"), HistoryLine(1, LineKind.INVOKE, "read")],
            "calls before its last call returned",
        ),
        ([HistoryLine(1, LineKind.OK, "read")], "gets an answer without a call"),
    ],
)
def test_malformed_history_is_refused(lines: list[HistoryLine], said: str) -> None:
    with pytest.raises(MalformedHistory, match=said):
        operations(lines)


def test_unreadable_line_in_a_jepsen_log_is_refused() -> None:
    with pytest.raises(MalformedHistory, match="no line of a register's history"):
        register_history(["INFO  jepsen.util - 0 broken"])
    with pytest.raises(MalformedHistory, match="no line of a map's history"):
        text_map_history(["{:process 0}"])


# ---------------------------------------------------------------------- known histories


@dataclass(frozen=True)
class Exam:
    """One recorded history with its known verdict."""

    path: Path
    linearizable: bool


def exams() -> Iterator[object]:
    root = vectors_root(Path(__file__).resolve().parents[2], os.environ) / "histories"
    verdicts = root / "verdicts.json"
    if not verdicts.exists():
        reason = f"no recorded histories in {root}"
        if os.environ.get(VECTORS_VARIABLE):
            raise pytest.Collector.CollectError(
                f"{reason}. {VECTORS_VARIABLE} names that folder: correct it, or unset it to skip these tests"
            )
        skip = pytest.mark.skip(reason=f"{reason} (set {VECTORS_VARIABLE} to the folder of vectors)")
        yield pytest.param(None, id="absent", marks=skip)
        return
    for name, linearizable in json.loads(verdicts.read_text()).items():
        folder, _, number = name.partition("-") if name.startswith("kv-") else ("etcd", "", name)
        path = root / folder / (number + (".txt" if folder == "kv" else ".log"))
        yield pytest.param(Exam(path, linearizable), id=name)


@pytest.mark.parametrize("exam", list(exams()))
def test_recorded_history_gets_its_known_verdict(exam: Exam) -> None:
    lines = exam.path.read_text().splitlines()
    is_map = exam.path.parent.name == "kv"
    history = text_map_history(lines) if is_map else register_history(lines)
    found = judge(history, TextMap() if is_map else Register())
    assert found.verdict is (GOOD if exam.linearizable else BAD)
