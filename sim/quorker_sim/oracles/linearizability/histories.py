"""Defines histories, which list the calls of clients and their answers in the order of one clock.

Includes readers for the histories of other test harnesses: Jepsen's log of a register, and maps of
texts in EDN lines.
"""

import json
import re
from collections.abc import Hashable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final, cast

from quorker_core.packing import UserValue


class LineKind(StrEnum):
    """Says whether a line of a history is a call or one of its outcomes, with Jepsen's names."""

    INVOKE = "invoke"
    OK = "ok"
    FAIL = "fail"  # The call certainly had no effect.
    INFO = "info"  # the outcome is unknown


@dataclass(frozen=True, slots=True)
class HistoryLine:
    """Describes one line of a history. A process has one operation at a time, and none after an
    unknown outcome."""

    process: int
    kind: LineKind
    function: str
    value: UserValue = None
    key: Hashable = None


@dataclass(frozen=True, slots=True)
class Operation:
    """Describes a call and its answer. `called` and `returned` are positions in the history.

    `returned` is None for an unknown outcome: the operation may happen at any time after its call,
    or never. Values are made hashable: lists become tuples, maps sets of pairs. Raises
    `MalformedHistory`.
    """

    process: int
    function: str
    argument: UserValue
    result: UserValue
    called: int
    returned: int | None
    key: Hashable = None

    def __post_init__(self) -> None:
        for name in ("argument", "result", "key"):
            object.__setattr__(self, name, _hashable(getattr(self, name)))

    def __str__(self) -> str:
        key = "" if self.key is None else f"{self.key!r}, "
        answer = "?" if self.returned is None else repr(self.result)
        return f"process {self.process}: {self.function}({key}{self.argument!r}) -> {answer}"


class MalformedHistory(ValueError):
    """Raised for a history that no run can have produced."""


def _hashable(value: UserValue) -> Hashable:
    if isinstance(value, list | tuple):
        return tuple(map(_hashable, cast("Iterable[object]", value)))
    if isinstance(value, Mapping):
        return frozenset(map(_hashable, cast("Mapping[str, object]", value).items()))
    if isinstance(value, Hashable):
        return value
    raise MalformedHistory(f"{value!r} is not hashable: use numbers, texts, lists or maps")


def operations(lines: Iterable[HistoryLine], *, keep_failed: frozenset[str] = frozenset()) -> list[Operation]:
    """Pairs calls with their answers. Raises `MalformedHistory`.

    Failed operations are left out, except for functions in `keep_failed`: there a failure is an
    answer, and the `result` is `LineKind.FAIL`.
    """
    found: list[Operation] = []
    pending: dict[int, tuple[int, HistoryLine]] = {}
    for position, line in enumerate(lines):
        if line.kind is LineKind.INVOKE:
            if line.process in pending:
                raise MalformedHistory(
                    f"line {position + 1}: process {line.process} calls before its last call returned"
                )
            pending[line.process] = (position, line)
            continue
        if line.process not in pending:
            raise MalformedHistory(
                f"line {position + 1}: process {line.process} gets an answer without a call"
            )
        found.extend(_ended(*pending.pop(line.process), position, line, keep_failed))
    found.extend(_operation(line, None, called, None) for called, line in pending.values())
    return sorted(found, key=lambda operation: operation.called)


def _ended(
    called: int, call: HistoryLine, place: int, line: HistoryLine, keep_failed: frozenset[str]
) -> Iterator[Operation]:
    if line.kind is LineKind.OK:
        yield _operation(call, line.value, called, place)
    elif line.kind is LineKind.INFO:
        yield _operation(call, None, called, None)
    elif call.function in keep_failed:
        yield _operation(call, LineKind.FAIL, called, place)


def _operation(call: HistoryLine, result: UserValue, called: int, returned: int | None) -> Operation:
    return Operation(call.process, call.function, call.value, result, called, returned, call.key)


def write_history(path: Path, timed: Iterable[tuple[float, HistoryLine]], began: float) -> None:
    """Write each line as a JSON object, with its time in seconds since `began`."""
    rows = ({"time": round(at - began, 6), **asdict(line)} for at, line in timed)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


# Histories of other test harnesses --------------------------------------------------------------

REGISTER_LINE: Final = re.compile(r"INFO\s+jepsen\.util - (\d+)\s+:(\w+)\s+:(\w+)\s+(.*)")
MAP_LINE: Final = re.compile(
    r'\{:process (\d+), :type :(\w+), :f :(\w+), :key "([^"]*)", :value (nil|"([^"]*)")\}'
)
UNKNOWN: Final = ":timed-out"


def register_history(lines: Iterable[str]) -> list[Operation]:
    """Parse a history of reads, writes and compare-and-sets of one register. Raises
    `MalformedHistory`."""
    return operations(_register_lines(lines), keep_failed=frozenset({"cas"}))


def text_map_history(lines: Iterable[str]) -> list[Operation]:
    """Parse a history of gets, puts and appends of a map of texts. Raises `MalformedHistory`."""
    return operations(_map_lines(lines))


def _register_lines(lines: Iterable[str]) -> Iterator[HistoryLine]:
    for text in lines:
        found = REGISTER_LINE.fullmatch(text.strip())
        if found is None:
            if "jepsen.util" in text:
                raise MalformedHistory(f"no line of a register's history: {text.strip()!r}")
            continue
        process, kind, function, value = found.groups()
        yield HistoryLine(int(process), LineKind(kind), function, _register_value(value))


def _register_value(text: str) -> UserValue:
    if text in ("nil", UNKNOWN):
        return None
    numbers = tuple(int(number) for number in re.findall(r"-?\d+", text))
    return numbers if text.startswith("[") else numbers[0]


def _map_lines(lines: Iterable[str]) -> Iterator[HistoryLine]:
    for text in lines:
        found = MAP_LINE.fullmatch(text.strip())
        if found is None:
            raise MalformedHistory(f"no line of a map's history: {text.strip()!r}")
        process, kind, function, key, _, value = found.groups()
        yield HistoryLine(int(process), LineKind(kind), function, value, key)
