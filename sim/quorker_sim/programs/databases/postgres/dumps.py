"""Splits a script for psql, such as the output of `pg_dump`, into the queries for a server.

A dump has two things that are not SQL: commands of psql, which begin with a backslash, and the rows
that follow `COPY ... FROM stdin`. A script without these stays one query, and so one transaction.

Owners and privileges are kept, because they decide what a program may do. The script runs as the
owner of the database, so it cannot do more than a program can.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.postgres.sql_rewriting import Token, tokens_of

PSQL_COMMAND: Final = re.compile(r"\\(\w*)[^\n]*")
ROWS: Final = re.compile(r"[^\n]*\n(.*?)^\\\.\r?$", re.DOTALL | re.MULTILINE)
COPIES_ROWS: Final = re.compile(r"copy .* from stdin\b", re.DOTALL)
DUMP_EDGE: Final = re.compile(r"^-- PostgreSQL database dump( complete)?\r?$", re.MULTILINE)
LEFT_OUT: Final = ("set client_encoding ", "comment on extension ")
"""The text is always sent as UTF-8, and the `extensions` of `Postgres` belong to a superuser."""
AFTER_DUMP: Final = "RESET search_path; RESET check_function_bodies; RESET row_security;"
"""Lets statements that follow a dump find their tables without the name of the schema."""


class Query(NamedTuple):
    sql: str
    rows: str | None = None  # the input of COPY


def queries_of(script: str) -> Iterator[Query]:
    """Yield the queries of a script, which may begin with a byte order mark. Raises
    `InvalidInput`."""
    script = script.removeprefix("\ufeff")
    pieces = list[str]()
    at = 0
    is_dump = False
    while tokens := _statement_at(script, at):
        start = tokens[0].start
        end = tokens[-1].end
        words = " ".join(each.text.lower() for each in tokens)
        for edge in DUMP_EDGE.finditer(script, at, start):
            is_dump = not edge[1]
            pieces.append("" if is_dump else AFTER_DUMP)
        if command := PSQL_COMMAND.match(script, start):
            _refuse_unless_harmless(command)
            end = command.end()
        elif COPIES_ROWS.match(words):
            rows = _rows_at(script, start, end)
            yield from (Query("".join(pieces)), Query(script[start:end], rows[1]))
            pieces = []
            end = rows.end()
        elif not (is_dump and words.startswith(LEFT_OUT)):
            pieces.append(script[at:end])
        at = end
    yield Query("".join([*pieces, script[at:]]))


def _statement_at(script: str, at: int) -> list[Token]:
    """Return the tokens up to the next semicolon, or only the backslash of a command."""
    tokens: list[Token] = []
    for token in tokens_of(script, at):
        tokens.append(token)
        if token.text == ";" or tokens[0].text == "\\":
            break
    return tokens


def _refuse_unless_harmless(command: re.Match[str]) -> None:
    if command[1] not in ("restrict", "unrestrict"):  # These only protect psql from a dump.
        remedy = (
            "dump one database with pg_dump, without --create" if command[1] == "connect" else "remove it"
        )
        raise InvalidInput(f"the sql of Postgres has the psql command {command[0].strip()!r:.60}: {remedy}")


def _rows_at(script: str, start: int, end: int) -> re.Match[str]:
    if rows := ROWS.match(script, end):
        return rows
    raise InvalidInput(
        f"the sql of Postgres has no line \\. after the rows of {script[start:end]!r:.80}: "
        "pass the whole output of pg_dump, or use INSERT"
    )
