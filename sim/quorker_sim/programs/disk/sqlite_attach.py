"""Keeps `ATTACH` and `VACUUM INTO` from opening a real file, with SQLite's authorizer.

SQLite asks the authorizer when it compiles an `ATTACH`, also the one inside `VACUUM`, and passes
the file's name if that is a literal. Any other expression has no name and is refused, because a
compiled statement can run again with other values. So that a program can still pass ":memory:" as a
parameter, SQLite first writes the parameters of an `ATTACH` into its text.
"""

import re
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final, TypeAlias

from quorker_sim.programs.processes.process import refuse

Authorizer: TypeAlias = Callable[..., int]
IN_MEMORY: Final = ("", ":memory:", "file::memory:")  # A plain VACUUM attaches "".
MAY_ATTACH: Final = re.compile(r"\battach\b", re.IGNORECASE)
GAP: Final = r"(?:\s|--[^\n]*|/\*.*?\*/)*+"  # white space and comments
EXPLAINS_ATTACH: Final = re.compile(
    rf"{GAP}explain{GAP}(query{GAP}plan{GAP})?attach\b", re.IGNORECASE | re.DOTALL
)
_connect: Final = sqlite3.connect
_execute: Final = sqlite3.Cursor.execute


def authorize(own: Authorizer | None, action: int, name: str | None, *more: str | None) -> int:
    """Return the answer of the program's own authorizer, unless it lets SQLite open a file."""
    answer = sqlite3.SQLITE_OK if own is None else own(action, name, *more)
    if action == sqlite3.SQLITE_ATTACH and answer == sqlite3.SQLITE_OK and name not in IN_MEMORY:
        remedy = "give each SQLite file its own connection, or write ':memory:' in the statement"
        refuse("uses ATTACH or VACUUM INTO", remedy)  # sqlite3 turns an exception into a denial.
    return answer


def with_literals(sql: str, parameters: Any) -> tuple[str, Any]:
    """Return an `ATTACH` with its parameters written out, and any other statement as it is."""
    if not MAY_ATTACH.search(sql):
        return sql, parameters
    traced = list[str]()
    with closing(_connect(":memory:")) as probe, suppress(sqlite3.Error):
        probe.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)  # The statement fails before it opens a file.
        probe.set_authorizer(_allow_only_attach)
        probe.set_trace_callback(traced.append)
        _execute(probe.cursor(), sql, parameters)
    return (traced[0], ()) if traced else (sql, parameters)


def _allow_only_attach(action: int, *_: object) -> int:
    return sqlite3.SQLITE_OK if action == sqlite3.SQLITE_ATTACH else sqlite3.SQLITE_DENY
