"""Turns the messages of a session into one line for each statement, with its values and result.

The outline of a story leaves out what drivers ask by themselves, and transactions that contain
nothing else. That is a guess, so it never hides an error, a wait or a committed change.
"""

import json
import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final, NamedTuple

from quorker_sim.programs.databases.postgres import wire
from quorker_sim.programs.databases.postgres.sql_rewriting import Token, tokens_of
from quorker_sim.programs.databases.postgres.values import decoded
from quorker_sim.programs.databases.postgres.wire import Call, Message, Reader
from quorker_sim.stories.events import NO_TRAIT, Trait
from quorker_sim.world.text import Tag, Text, fill, tagged

SQL_CHARS_MAX = 180
LIST_CHARS_MAX = 50
VALUE_CHARS_MAX = 40
ROW_CHARS_MAX = 70
ROWS_MAX = 3
WRITE_CHARS_MAX: Final = 500  # An ORM writes all columns, and any of them may be the stale one.
OF_DRIVERS: Final = re.compile(
    r"""[\s;]*+(
        $ | --\ ping | show\b | deallocate\b | discard\b | select\ 1[\s;]*$
        | set\ (time\ zone|datestyle|client_encoding)
        | select\ (pg_catalog\.)?(version|current_schema|pg_advisory_unlock_all)\(
        | select\s+(set_config|current_setting)\('(timezone|jit)' | select\ cast\('test\ \w+\ returns'
        | (select|with)\b.*\b(from|join)\s+((pg_catalog\.)?pg_(type|class|namespace|extension)|"django_migrations)\b
    )""",
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
BEGINS = ("BEGIN", "START TRANSACTION")
ENDS = ("COMMIT", "ROLLBACK")
COUNTED: Final = re.compile(r"[A-Z]+ (?:0 )?(\d+)")  # a tag such as "UPDATE 2" or "INSERT 0 1"
PLAIN_NAME: Final = re.compile(r'"[a-z_][a-z0-9_]*"')


class NarratedLine(NamedTuple):
    text: str
    traits: Trait = NO_TRAIT
    is_outlined: bool = True


def is_of_driver(call: Call) -> bool:
    return bool(OF_DRIVERS.match(call.statement.sql))


def _with_result(call: Call, result: str) -> str:
    return Text(tagged(Tag.REQUEST, sql_words(call)), f" -> {result}" if result else "")


class Narrator:
    """Follows the replies of one session."""

    def __init__(self) -> None:
        self._rows: list[str] = []
        self._count = 0  # of all rows of the current result
        self._results: list[str] = []  # A QUERY can have several statements.
        self._tags: list[str] = []
        self._begin = ""  # It is told only before a statement that is outlined.

    def lines(
        self, replies: Sequence[tuple[Message, Message]], *, has_committed: bool
    ) -> Iterator[NarratedLine]:
        lines = [line for request, reply in replies for line in self._on_reply(request, reply, has_committed)]
        is_told = any(reply == wire.COMMITTED for _, reply in replies)
        if has_committed and not is_told:
            text, traits = (
                (fill("{}, and commits", lines[-1].text), lines[-1].traits)
                if lines
                else ("commits", NO_TRAIT)
            )
            lines[-1:] = [NarratedLine(text, traits | Trait.COMMIT)]
        yield from lines

    def waits(self, owed: Sequence[Message], holders: str) -> Iterator[NarratedLine]:
        """The server holds back its first replies, so PARSE may be owed although EXECUTE waits."""
        calls = (call for kind, _, call in owed if kind == wire.EXECUTE)
        call = next(calls, owed[0].call if owed else None)
        yield from self._outlined(
            fill("waits for a lock of {}{}", holders, f": {sql_words(call)}" if call else ""), Trait.WAIT
        )

    def _outlined(self, text: str, traits: Trait = NO_TRAIT) -> Iterator[NarratedLine]:
        begin, self._begin = self._begin, ""
        yield from (
            line for line in (NarratedLine(begin, Trait.BEGIN), NarratedLine(text, traits)) if line.text
        )

    def _on_reply(self, request: Message, reply: Message, has_committed: bool) -> Iterator[NarratedLine]:
        call = request.call
        reader = Reader(reply.body)
        if reply.kind == wire.NOTIFICATION:
            reader.number()
            yield NarratedLine(
                f"is notified on {reader.text()}: {_literal(reader.text())}", Trait.NOTIFICATION
            )
        elif reply.kind == wire.ERROR:
            error = reader.fields()
            words = f"error {error[wire.CODE]}: {_cut(error[wire.MESSAGE], SQL_CHARS_MAX)}"
            self._rows = []
            self._count = 0
            self._results = []
            self._tags = []
            if call:
                yield from self._outlined(_with_result(call, words), Trait.ERROR)
            else:
                yield from self._outlined(f"gets {words}")
        elif call is not None:
            self._collect(call, reply)
            if self._tags and reply.kind in wire.LAST_REPLIES[request.kind]:
                yield from self._finished(call, has_committed=has_committed)

    def _collect(self, call: Call, reply: Message) -> None:
        statement = call.statement
        reader = Reader(reply.body)
        if reply.kind == wire.PARAMETER_TYPES:
            statement.parameter_types = reader.numbers(4)
        elif reply.kind == wire.COLUMNS:
            statement.column_types = reader.column_types()
        elif reply.kind == wire.ROW:
            self._count += 1
            if self._count <= ROWS_MAX:
                row = decoded(reader.values(), statement.column_types, call.column_formats)
                self._rows.append(f"({_cut(', '.join(map(_literal, row)), ROW_CHARS_MAX)})")
        elif reply.kind in (wire.COMPLETE, wire.SUSPENDED):
            self._tags.append(tag := reader.text())
            self._results.append(self._result(call, tag))
            self._rows = []
            self._count = 0

    def _result(self, call: Call, tag: str) -> str:
        if self._rows:
            return ", ".join(self._rows) + (f" of {self._count} rows" if self._count > ROWS_MAX else "")
        if counted := COUNTED.fullmatch(tag):
            return {"0": "no rows", "1": "1 row"}.get(counted[1], f"{counted[1]} rows")
        return "rolled back" if tag == "ROLLBACK" and tag not in call.statement.sql.upper() else ""

    def _finished(self, call: Call, *, has_committed: bool) -> Iterator[NarratedLine]:
        results = _cut("; ".join(filter(None, self._results)), SQL_CHARS_MAX)
        tags = ";".join(self._tags)
        self._results = []
        self._tags = []
        text = _with_result(call, results)
        if tags in BEGINS:
            self._begin = text
        elif tags in ENDS and self._begin:
            yield NarratedLine(f"{self._begin}; {text}", Trait.BEGIN, is_outlined=False)
            self._begin = ""
        elif not has_committed and tags not in ENDS and is_of_driver(call):
            yield NarratedLine(text, is_outlined=False)
        else:
            yield from self._outlined(text, Trait.COMMIT if tags.endswith("COMMIT") else NO_TRAIT)


def sql_words(call: Call) -> str:
    """Return a statement in one short line, with the parameters in their places."""
    values = decoded(call.parameters, call.statement.parameter_types, call.parameter_formats)
    literals = {f"${number}": _literal(value) for number, value in enumerate(values, 1)}
    tokens = [*tokens_of(call.statement.sql)]
    pieces = list[str]()
    end = 0
    names = [each.text[1:-1] if PLAIN_NAME.fullmatch(each.text) else each.text for each in tokens]
    needless = _needless(tokens, names)
    for at, token in enumerate(tokens):
        text = "" if at in needless else literals.get(token.text, names[at])
        space = " " if token.start > end else ""
        pieces += space, _cut(text, VALUE_CHARS_MAX) if token.kind == "string" else text
        end = token.end
    text = "".join(pieces).strip(" ;")
    columns, separator, rest = text.partition(" FROM ")
    if separator and columns.startswith("SELECT ") and len(columns) > LIST_CHARS_MAX:
        text = f"{columns[:LIST_CHARS_MAX].rsplit(' ', 1)[0]} … FROM {rest}"
    return _cut(text, WRITE_CHARS_MAX if text[:6].upper() in ("INSERT", "UPDATE") else SQL_CHARS_MAX)


def _needless(tokens: Sequence[Token], names: Sequence[str]) -> set[int]:
    """Return the positions of `room.` in `room.id`, if no other table is named in that way."""
    dots = [at for at, name in enumerate(names) if name == "." and tokens[at - 1].kind in ("word", "name")]
    tables = {names[at - 1] for at in dots}
    is_one_table = len(tables) == 1 and names.count(min(tables)) == len(dots) + 1
    return {*dots, *(at - 1 for at in dots)} if is_one_table else set()


def _literal(value: object) -> str:
    if value is None or isinstance(value, bool):
        return "NULL" if value is None else str(value).lower()
    if isinstance(value, int | float | Decimal):
        return _cut(str(value), VALUE_CHARS_MAX)
    if isinstance(value, bytes):
        value = f"\\x{value.hex()}"
    text = json.dumps(value, ensure_ascii=False) if type(value) in (dict, list) else str(value)
    return "'" + _cut(text, VALUE_CHARS_MAX).replace("'", "''") + "'"


def _cut(text: str, chars_max: int) -> str:
    """Leave out the middle of a long text, because a statement ends with its condition."""
    return text if len(text) <= chars_max else f"{text[: chars_max // 2]}…{text[-chars_max // 2 + 1 :]}"
