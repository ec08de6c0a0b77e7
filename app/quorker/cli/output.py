"""What commands print: aligned tables for people, JSON for programs."""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, TypeAlias, cast

from quorker.errors import BadPayload
from quorker.values.hidden import hidden_in, without_hidden
from quorker.values.payload import readable_call
from quorker.values.printable import printable
from quorker_core.errors import abridged
from quorker_transport.clock import wall_ms

Format: TypeAlias = Literal["table", "json", "jsonl"]
Row: TypeAlias = Mapping[str, Any]
Columns: TypeAlias = Mapping[str, str | Callable[[Row], object]]
"""The headings of a table, each with the field below it, or a function that makes the cell of a
row."""

CALL_CHARS: Final = 60
_UNSEEN: Final = re.compile(r"[\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Control, line-break and bidirectional characters that JSON allows in text."""
_UNITS: Final = ((86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms"))


def print_rows(
    output: Format, rows: Sequence[Row], columns: Columns, document: Callable[[Row], Row] = lambda row: row
) -> None:
    """The rows as a table, or the `document` of each as JSON: all in one list, or one a line."""
    if output == "table":
        cells = [
            [row[cell] if isinstance(cell, str) else cell(row) for cell in columns.values()] for row in rows
        ]
        print_table(list(columns), cells)
    elif output == "json":
        print_json([document(row) for row in rows])
    else:
        for row in rows:
            print_json(document(row), output)


def print_table(heads: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Columns as wide as their widest cell, numbers aligned to the right."""
    cells = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(heads, *cells, strict=True)]
    to_right = [all(isinstance(cell, int) for cell in column) for column in zip(*rows, strict=True)]
    for row in [heads, *cells]:
        aligned = [
            cell.rjust(width) if right else cell.ljust(width)
            for cell, width, right in zip(row, widths, to_right or [False] * len(heads), strict=True)
        ]
        print("  ".join(aligned).rstrip())


def print_fields(fields: Mapping[str, object]) -> None:
    """A name and its value a line, without those that are empty."""
    shown = {name: value for name, value in fields.items() if value != ""}
    width = max(map(len, shown))
    for name, value in shown.items():
        print(f"{name.ljust(width)}  {printable(str(value))}")


def print_one(output: Format, document: Row, fields: Callable[[Row], Row]) -> None:
    """One thing: its `fields` for people, the document for programs."""
    if output == "table":
        print_fields(fields(document))
    else:
        print_json(document, output)


def print_result(output: Format, document: object, *lines: str) -> None:
    """The lines for people, the document for programs."""
    if output == "table":
        for line in lines:
            print_line(line)
    else:
        print_json(document, output)


def print_line(text: str) -> None:
    """One line, whatever jobs and users put into the text."""
    print(printable(text))


def print_note(text: str) -> None:
    """A remark on stderr, after what was printed so far."""
    sys.stdout.flush()
    print(f"quorker: {printable(abridged(text))}", file=sys.stderr, flush=True)


def print_json(value: object, output: Format = "json") -> None:
    """One JSON document, on one line for jsonl."""
    is_ascii = not (sys.stdout.encoding or "utf-8").lower().startswith("utf")
    print(json_text(value, 2 if output == "json" else None, is_ascii))


def json_text(value: object, indent: int | None = None, is_ascii: bool = False) -> str:
    """JSON for people: what cannot be seen is escaped."""
    text = json.dumps(jsonable(value), ensure_ascii=is_ascii, indent=indent)
    return _UNSEEN.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def jsonable(value: Any) -> Any:
    """The value in JSON's types: bytes become `{"bytes": hex}`, infinities their names."""
    if isinstance(value, Mapping):
        items: Mapping[Any, Any] = value  # pyright: ignore[reportUnknownVariableType]  # narrowed to Unknown
        return {str(key): jsonable(item) for key, item in items.items()}
    if isinstance(value, (list, tuple)):
        return [jsonable(item) for item in cast("Sequence[Any]", value)]
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return value if value is None or isinstance(value, (bool, int, float, str)) else repr(value)


# Values as text ---------------------------------------------------------------------------------


def count_text(count: int, noun: str) -> str:
    """`1 job`, `3 jobs`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def duration_text(ms: int) -> str:
    """The largest whole unit: 350 ms, 12 s, 4 min, 3 h, 2 d."""
    size, unit = next((each for each in _UNITS if ms >= each[0]), _UNITS[-1])
    return f"{ms // size} {unit}"


def exact_duration_text(ms: int) -> str:
    """In the largest unit that divides it: 90 s."""
    size, unit = next(each for each in _UNITS if ms % each[0] == 0)
    return f"{ms // size} {unit}"


def instant_text(wall_ms: int | None, zone: str = "") -> str:
    """An instant in UTC, to the second, with `zone` behind it; "" for none."""
    if not wall_ms:
        return ""
    return datetime.fromtimestamp(wall_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S") + zone


def age_text(since_wt: int | None) -> str:
    """How long ago that was; "" for never."""
    return duration_text(max(0, wall_ms() - since_wt)) if since_wt else ""


def row_call(row: Row) -> str:
    """The call of a job in a list, which may not hold all of its arguments."""
    is_whole = row["args_size"] <= len(row["args"])
    return shortened(call_text(row) if is_whole else row["task"], CALL_CHARS)


def call_text(row: Row) -> str:
    """The call of a job as Python would write it: `send_welcome(42, subject='x')`."""
    task, args = row["task"], row["args"]
    try:
        positional, keyword = without_hidden(*readable_call(args), hidden_in(row))
    except BadPayload:
        return f"{task}(<{len(args)} bytes that cannot be shown>)"
    shown = [repr(value) for value in positional] + [f"{name}={value!r}" for name, value in keyword.items()]
    return f"{task}({', '.join(shown)})"


def shortened(text: str, width: int) -> str:
    return text if len(text) <= width else text[: width - 1] + "…"
