"""Searches jobs by several properties, including their arguments.

One query checks a bounded number of jobs and returns where the next one continues; a plan repeats
it until its page is full. The store compares arguments as bytes; here they are decoded and compared
as values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

from quorker.admin.records import unknown_page
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.errors import BadPayload
from quorker.values.hidden import hidden_in, without_hidden
from quorker.values.payload import DEPTH_MAX, encode_result, readable_call
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.queries.search import CHANGED, CREATED, NEEDLE_BYTES_MAX, NEEDLES_MAX, ROWS_MAX

TASK_PATTERN: Final = bounds.matching("task", "[A-Za-z0-9_.:*?-]", bounds.TASK_CHARS_MAX)
"""A name, or a pattern in which `*` stands for any text and `?` for any one character."""
Row: TypeAlias = dict[str, Any]
Step: TypeAlias = str | int
Names: TypeAlias = Callable[[str], Sequence[str]]
"""The names of a task's positional parameters; () if the task is unknown here."""
_PATH: Final = re.compile(r"([A-Za-z_]\w*)((?:\.[A-Za-z_]\w*|\[\d{1,9}\])*)")
_STEP: Final = re.compile(r"\.([A-Za-z_]\w*)|\[(\d+)\]")
_CURSOR: Final = re.compile(rf"({CREATED}|{CHANGED}):(\d{{1,19}})")
_ABSENT: Final = object()


@dataclass(frozen=True, slots=True)
class Condition:
    """An argument must have this value. `root`: the name of a parameter, or "args". `steps`: the
    path into its value."""

    root: str
    steps: tuple[Step, ...]
    value: object

    def needle(self) -> bytes:
        """Bytes that the arguments surely contain if the condition is met, or b"".

        Only text and whole numbers have a single encoding.
        """
        value = self.value
        is_sure = isinstance(value, (str, int)) and not isinstance(value, bool)
        packed = encode_result(value, bytes_max=1 << 20) if is_sure else b""
        return packed if len(packed) <= NEEDLE_BYTES_MAX else b""

    def is_met(self, args: Sequence[Any], kwargs: Mapping[str, Any], names: Sequence[str]) -> bool:
        found = self._root(args, kwargs, names)
        for step in self.steps:
            found = _step_into(found, step)
        return _is_equal(found, self.value)

    def _root(self, args: Sequence[Any], kwargs: Mapping[str, Any], names: Sequence[str]) -> Any:
        if self.root in kwargs:
            return kwargs[self.root]
        if self.root in names and names.index(self.root) < len(args):
            return args[names.index(self.root)]
        return args if self.root == "args" else _ABSENT


def _step_into(value: Any, step: Step) -> Any:
    if isinstance(step, int):
        return value[step] if _is_a(list, value) and step < len(value) else _ABSENT
    return value.get(step, _ABSENT) if _is_a(dict, value) else _ABSENT


def _is_a(kind: type | tuple[type, ...], value: object) -> bool:
    return isinstance(value, kind)


def _is_equal(found: Any, value: Any) -> bool:
    """1, 1.0 and true are different values, at any depth, because the store compares bytes."""
    if _is_a(dict, value) and _is_a(dict, found):
        return found.keys() == value.keys() and all(_is_equal(found[key], value[key]) for key in found)
    if _is_a((list, tuple), value) and _is_a(list, found):  # a tuple that is given arrives as a list
        return len(found) == len(value) and all(map(_is_equal, found, value))
    return _number_kind(found) is _number_kind(value) and bool(found == value)


def _number_kind(value: object) -> type | None:
    return next((kind for kind in (bool, int, float) if isinstance(value, kind)), None)


def condition(path: str, value: object) -> Condition:
    """Parses a path like `user_id`, `order.lines[0].sku` or `args[0]`. Raises `InvalidInput`."""
    found = _PATH.fullmatch(path)
    steps = [name or int(number) for name, number in _STEP.findall(found[2])] if found else []
    if found is None or len(steps) > DEPTH_MAX:
        raise InvalidInput(
            f"{path!r} names no argument: write user_id, order.lines[0].sku, or args[0] for the first positional one"
        )
    return Condition(found[1], tuple(steps), value)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSearch:
    """The criteria of a search. Instants are wall times in ms."""

    states: tuple[str, ...] = ()
    task: str = ""
    queue: str = ""
    tag: str = ""
    error: str = ""
    created_from: int | None = None
    created_until: int | None = None
    changed_from: int | None = None
    changed_until: int | None = None
    where: tuple[Condition, ...] = ()

    def unchanged_since(self, wall_ms: int) -> JobSearch:
        """Return this search without the jobs that entered their state after `wall_ms`."""
        until = wall_ms + 1 if self.changed_until is None else min(wall_ms + 1, self.changed_until)
        return replace(self, changed_until=until)

    def question(self) -> dict[str, Any]:
        """The arguments of the query."""
        needles = [needle for each in self.where if (needle := each.needle())]
        return {
            "states": self.states,
            "task": self.task,
            "queue": self.queue,
            "tag": self.tag,
            "error": self.error,
            "created_from": self.created_from,
            "created_until": self.created_until,
            "changed_from": self.changed_from,
            "changed_until": self.changed_until,
            "args_hold": needles[:NEEDLES_MAX],
        }


def search_page(
    search: JobSearch,
    count: int,
    after: str = "",
    names: Names = lambda task: (),
    is_over: Callable[[], bool] = lambda: False,
) -> Operation[tuple[list[Row], str]]:
    """Up to `count` matching jobs, newest first, and the cursor of the next page: "" if there is
    none.

    Once `is_over()`, it returns what it has found and where it stopped.
    """
    question, cursor = search.question(), _read_cursor(after)
    rows: list[Row] = []
    while len(rows) < count:
        found, cursor = yield from _look(search, question, count - len(rows), cursor, names)
        rows += found
        if cursor is None:
            return rows, ""
        if is_over():
            return rows, _cursor_text(cursor)
    return rows, (yield from _proven(search, question, cursor, names, is_over))


def reached_wt(search: JobSearch, after: str) -> Operation[int]:
    """How far back a search has looked when its next page begins there: a wall time in ms, 0 for
    unknown."""
    asked = {**search.question(), "count": 1, "examine": 1, "after": _read_cursor(after)}
    reached: int = (yield QueryRequest("search_jobs", asked)).get("reached_wt", 0)  # 0.1.0 has none
    return reached


def _look(
    search: JobSearch, question: dict[str, Any], count: int, cursor: tuple[str, int] | None, names: Names
) -> Operation[tuple[list[Row], tuple[str, int] | None]]:
    page = yield QueryRequest("search_jobs", {**question, "count": min(count, ROWS_MAX), "after": cursor})
    rows: list[Row] = []
    for row in page["rows"]:
        is_wanted = not search.where or (yield from _is_met(search.where, row, names(row["task"])))
        rows += [row] if is_wanted else []
    following = page["next"]
    return rows, None if following is None else (following[0], following[1])


def _proven(
    search: JobSearch,
    question: dict[str, Any],
    cursor: tuple[str, int] | None,
    names: Names,
    is_over: Callable[[], bool],
) -> Operation[str]:
    """The cursor as text, if a matching job follows it or may follow."""
    behind = cursor
    while behind is not None and cursor is not None:
        rows, behind = yield from _look(search, question, 1, behind, names)
        if rows or (behind is not None and is_over()):
            return _cursor_text(cursor)
    return ""


def _cursor_text(cursor: tuple[str, int]) -> str:
    return f"{cursor[0]}:{cursor[1]}"


def _is_met(where: Sequence[Condition], row: Row, names: Sequence[str]) -> Operation[bool]:
    """A row may have only the start of its arguments; then the whole job is read."""
    packed = row["args"]
    if row["args_size"] > len(packed):
        whole = yield QueryRequest("job", {"job_id": row["id"]})
        if whole is None:
            return False
        packed = whole["args"]
    try:
        args, kwargs = without_hidden(*readable_call(packed), hidden_in(row))  # nor can they be guessed
    except BadPayload:
        return False
    return all(each.is_met(args, kwargs, names) for each in where)


def _read_cursor(text: str) -> tuple[str, int] | None:
    if not text:
        return None
    found = _CURSOR.fullmatch(text)
    if found is None:
        raise unknown_page(text)
    return found[1], int(found[2])
