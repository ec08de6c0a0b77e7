"""Prints results as aligned tables for people, or as JSON for programs."""

import sys
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from time import monotonic
from typing import Literal, TypeAlias, TypeVar

from quorker.admin.text import json_text
from quorker.runtime.closed_output import ignore_closed_output
from quorker.values.printable import printable
from quorker_core.errors import abridged

Format: TypeAlias = Literal["table", "json", "jsonl"]
T = TypeVar("T")
Fields: TypeAlias = Mapping[str, object]
Columns: TypeAlias = Mapping[str, Callable[[T], object]]
"""The headings of a table, each with the function that makes its cell from a row."""


def print_rows[T](output: Format, rows: Sequence[T], columns: Columns[T]) -> None:
    """Print rows as a table, as one JSON list, or as one JSON document a line."""
    if output == "table":
        print_table(list(columns), [[cell(row) for cell in columns.values()] for row in rows])
        return
    printer = JsonRows(output)
    printer.add(rows)
    printer.end()


class JsonRows:
    """Prints rows as they arrive: as one JSON list, or as one JSON document a line. A list is
    complete only after `end`, so one that an error has cut short is not valid."""

    def __init__(self, output: Format) -> None:
        self._output: Format = output
        self._has_begun = False

    def add(self, rows: Sequence[object]) -> None:
        if self._output == "jsonl":
            for row in rows:
                print_json(row, self._output)
        elif rows:
            items = _json_text(rows, self._output).removeprefix("[").removesuffix("\n]")
            print("," if self._has_begun else "[", items, sep="", end="")
            self._has_begun = True

    def end(self) -> None:
        if self._output == "json":
            print("\n]" if self._has_begun else "[]")


def print_table(heads: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Print a table whose columns fit their widest cell. Numbers are aligned to the right."""
    cells = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(heads, *cells, strict=True)]
    to_right = [all(isinstance(cell, int) for cell in column) for column in zip(*rows, strict=True)]
    for row in [heads, *cells]:
        aligned = [
            cell.rjust(width) if right else cell.ljust(width)
            for cell, width, right in zip(row, widths, to_right or [False] * len(heads), strict=True)
        ]
        print("  ".join(aligned).rstrip())


def print_fields(fields: Fields) -> None:
    """Print one name and value on each line, and skip empty values."""
    shown = {name: value for name, value in fields.items() if value != ""}
    width = max(map(len, shown))
    for name, value in shown.items():
        print(f"{name.ljust(width)}  {printable(str(value))}")


def print_one[T](output: Format, document: T, fields: Callable[[T], Fields]) -> None:
    """Print `fields(document)` in the table format, and otherwise the whole document as JSON."""
    if output == "table":
        print_fields(fields(document))
    else:
        print_json(document, output)


def print_result(output: Format, document: object, *lines: str) -> None:
    """Print `lines` if the output format is "table", and otherwise `document` as JSON."""
    if output == "table":
        for line in lines:
            print_line(line)
    else:
        print_json(document, output)


def print_line(text: str) -> None:
    """Print text as one line, with its control characters escaped."""
    print(printable(text))


@contextmanager
def making_change(describe: Callable[[], str]) -> Generator[None]:
    """Say how far a change has got if Ctrl-C ends the block. A reader of the output that exits, as
    `head` does, does not end it."""
    ignore_closed_output()
    try:
        yield
    except BaseException as error:
        if not isinstance(error, Exception):  # Ctrl-C also arrives as a group, or as a cancellation.
            print_note(f"interrupted: {describe()}")
        raise


def print_note(text: str) -> None:
    """Print a note on stderr, after flushing stdout."""
    sys.stdout.flush()
    print(f"quorker: {printable(abridged(text))}", file=sys.stderr, flush=True)


def print_json(value: object, output: Format = "json") -> None:
    """Print a JSON document, on one line if the format is jsonl."""
    print(_json_text(value, output))


def _json_text(value: object, output: Format) -> str:
    is_ascii = not (sys.stdout.encoding or "utf-8").lower().startswith("utf")
    return json_text(value, 2 if output == "json" else None, is_ascii)


class ProgressNotes:
    """Reports the progress of a long change on stderr, at most every few seconds."""

    SECONDS = 2.0

    def __init__(self, done: str, total: int = 0) -> None:
        self._text = f" of {total} {done}" if total else f" {done} so far"
        self._last = monotonic()
        self.count = 0

    def __call__(self, count: int) -> None:
        self.count = count
        if monotonic() - self._last >= self.SECONDS:
            self._last = monotonic()
            print_note(f"{count}{self._text}")
