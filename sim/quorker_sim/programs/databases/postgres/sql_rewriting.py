"""Rewrites the few words of SQL that would use a real clock, and are no functions.

`CURRENT_DATE` becomes `pg_catalog.CURRENT_DATE()`, and `SET lock_timeout` becomes
`SET quorker.lock_timeout`. There is no parser: a lexer that follows "Lexical Structure" in
PostgreSQL's manual finds the words, and their neighbours decide. Strings, comments and quoted names
never change. The dollar-quoted body of a function or of `DO` is code, and has the same rules.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorker_sim.programs.databases.postgres.catalog import CLOCK_KEYWORDS
from quorker_sim.programs.databases.postgres.timeout_settings import PREFIX, TIMEOUTS

LETTER: Final = r"A-Za-z_\x80-\U0010ffff"
COMMENT: Final = r"--[^\n\r]*+"
NEXT_LINE: Final = rf"'(?:[ \t\f\v]|{COMMENT})*+[\n\r](?:\s|{COMMENT})*+'"  # A string continues there.
TOKEN: Final = re.compile(
    rf"""(?P<comment> {COMMENT} | /\* )
    | (?P<string> [eE]'(?: [^'\\]++ | \\. | '' | {NEXT_LINE} )*+'? | '(?: [^']++ | '' )*+'? )
    | (?P<name> "(?: [^"]++ | "" )*+"? )
    | (?P<dollars> (?P<tag> \$(?:[{LETTER}][{LETTER}0-9]*+)?\$ ) .*? (?: (?P=tag) | \Z ) )
    | (?P<word> [{LETTER}][{LETTER}0-9$]*+ )
    | (?P<number> \$?[0-9]++ )
    | (?P<sign> :: | := | \.\. | \S )""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
COMMENT_EDGE: Final = re.compile(r"/\*|\*/")
REWRITTEN: Final = re.compile(rf"\b({'|'.join([*CLOCK_KEYWORDS, *TIMEOUTS])})\b", re.IGNORECASE)
RELATIVE_WORD: Final = r"(?:now|today|tomorrow|yesterday)"
BESIDE_TIME: Final = r"[\W\d]|[ap]m|utc|gmt|infinity"  # PostgreSQL even accepts 'now()' and '[now,)'.
ZONE: Final = r"(?<=:\d\d )[\w/]+"
RELATIVE_TIME: Final = re.compile(
    rf"(?:{BESIDE_TIME})*+{RELATIVE_WORD}(?:{ZONE}|{BESIDE_TIME}|{RELATIVE_WORD})*+", re.IGNORECASE
)
TIME_TYPE: Final = re.compile(r"date|time(stamp)?(tz)?|zone|(date|ts|tstz)(multi)?range")
UNSIMULATED: Final = {
    word: effect
    for effect, words in {
        "shows the real server's process ids or times": (
            "pg_stat_activity pg_locks pg_blocking_pids pg_postmaster_start_time pg_xact_commit_timestamp"
        ),
        "does not follow the seed": (
            "gen_random_bytes gen_salt pgp_sym_encrypt pgp_pub_encrypt uuid_generate_v1 uuid_generate_v1mc "
            "tablesample array_sample array_shuffle"
        ),
    }.items()
    for word in words.split()
}
NOT_LOST: Final = (
    "which loses no data in a simulated crash: leave it out in the test, or name the host in `spared`"
)
NOT_ENFORCED: Final = "in a function, where it is not enforced: set it before the call"
REAL_CLOCK: Final = (
    "in a string of a function, where it would use the real clock: "
    "write it directly in a body between $$, or use now() or set_config()"
)
OFF: Final = ("off", "false", "no", "0")
FORBIDDEN_ROLES: Final = ("pg_execute_server_program", "pg_read_server_files", "pg_write_server_files")
WORDS: Final = (
    *CLOCK_KEYWORDS,
    *UNSIMULATED,
    *FORBIDDEN_ROLES,
    "unlogged",
    "synchronous_commit",
    "timeout",
    "now",
    "day",
    "tomorrow",
    "listen",
)
"""SQL without any of these needs no lexer."""
DEFINES_CODE: Final = re.compile(r"(do|create (or replace )?(function|procedure)) ")
BEGINNINGS: Final = ("", "begin", "then", "else", "loop")  # A statement of PL/pgSQL can follow these.


class Token(NamedTuple):
    kind: str  # the name of a group of `TOKEN`
    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)


def tokens_of(sql: str, at: int = 0) -> Iterator[Token]:
    """Yield everything but spaces and comments. An open quote or comment reaches to the end."""
    while found := TOKEN.search(sql, at):
        at = _end_of_comment(sql, found.start()) if found[0] == "/*" else found.end()
        if found.lastgroup != "comment":
            yield Token(str(found.lastgroup), found[0], found.start())


def _end_of_comment(sql: str, start: int) -> int:
    depth = 0
    for edge in COMMENT_EDGE.finditer(sql, start):
        depth += 1 if edge[0] == "/*" else -1
        if not depth:
            return edge.end()
    return len(sql)


@dataclass(slots=True)
class Rewritten:
    """Holds SQL for the server. Each doubt and refusal continues a sentence about the client."""

    sql: str
    sets_timeout: bool = False
    doubts: list[str] = field(default_factory=list[str])
    refusals: list[str] = field(default_factory=list[str])


def rewritten(sql: str) -> Rewritten:
    result = Rewritten(sql)
    lower = sql.lower()
    result.sets_timeout = "set_config" in lower and any(name in lower for name in TIMEOUTS)
    if any(word in lower for word in WORDS):
        result.sql = _rewrite(sql, result, is_body=False)
    return result


def relative_time_words(value: str) -> str:
    return f"sends the value {value.strip().lower()!r:.20}, which as a date or time reads the real clock: use now()"


def _rewrite(sql: str, result: Rewritten, *, is_body: bool) -> str:
    statements: list[list[Token]] = [[]]
    for token in tokens_of(sql):
        if token.text == ";":
            statements.append([])
        else:
            statements[-1].append(token)
    pieces = list[str]()
    done = 0
    for tokens in statements:
        statement = _Statement(tokens, result, is_body=is_body)
        for at, token in enumerate(tokens):
            pieces += sql[done : token.start], statement.new_text(at)
            done = token.end
    return "".join([*pieces, sql[done:]])


class _Statement:
    """Decides about each token between two semicolons, and adds its findings to `result`."""

    def __init__(self, tokens: list[Token], result: Rewritten, *, is_body: bool) -> None:
        self._tokens = tokens
        self._result = result
        self._is_body = is_body
        words = self._words = [each.text.lower() for each in tokens]
        self._defines_code = bool(DEFINES_CODE.match(" ".join(words[:5])))
        self._is_definition = self._word(0) in ("alter", "create") and "update" not in words
        languages = {self._word(at + 1).strip("'\"") for at, word in enumerate(words) if word == "language"}
        self._is_sql = not languages or not languages.isdisjoint(("sql", "plpgsql"))

    def _word(self, at: int) -> str:
        return self._words[at] if 0 <= at < len(self._words) else ""

    def new_text(self, at: int) -> str:
        kind, text, _ = self._tokens[at]
        word = self._words[at]
        if word in CLOCK_KEYWORDS and not self._is_name(at):
            return f"pg_catalog.{text}{'' if self._word(at + 1) == '(' else '()'}"
        if word.strip('"') in TIMEOUTS and self._is_setting(at):
            self._note_timeout(word)
            return PREFIX + text if kind == "word" else f" {PREFIX}{text}"
        if kind == "dollars" and self._is_code(at):
            tag = text[: text.index("$", 1) + 1]
            return tag + _rewrite_body(text.removeprefix(tag), tag, self._result)
        if kind in ("string", "dollars"):
            self._note_string(at)
        else:
            self._note_name(at)
        return text

    def _is_name(self, at: int) -> bool:
        """Return whether a keyword is the name of a column, or of a variable of PL/pgSQL."""
        if self._word(at - 1) in ("", ".", "as", "declare", "into") or self._word(at + 1) == ":=":
            return True
        return self._tokens[at - 1].kind not in ("word", "sign")  # a label without AS

    def _is_setting(self, at: int) -> bool:
        verb = at - 2 if self._word(at - 1) in ("local", "session") else at - 1
        begins = verb == 0 or (self._is_body and self._word(verb - 1) in BEGINNINGS)
        is_whole_name = self._word(at + 1) != "."
        return (
            self._word(verb) in ("set", "reset", "show") and (begins or self._is_definition) and is_whole_name
        )

    def _is_code(self, at: int) -> bool:
        return self._defines_code and self._is_sql and (self._word(0) == "do" or self._word(at - 1) == "as")

    def _note_timeout(self, name: str) -> None:
        self._result.sets_timeout = True
        if self._is_body or self._defines_code or self._word(1) in ("function", "procedure"):
            self._result.doubts.append(f"sets {name} {NOT_ENFORCED}")

    def _note_string(self, at: int) -> None:
        value = self._words[at].removeprefix("e").strip("'$")
        caller = self._word(at - 2)
        if value in TIMEOUTS and caller in ("set_config", "current_setting"):
            if caller == "set_config":
                self._note_timeout(value)
        elif RELATIVE_TIME.fullmatch(value):
            is_cast = self._word(at + 1) == "::" or (caller, self._word(at + 1)) == ("cast", "as")
            is_certain = TIME_TYPE.fullmatch(self._word(at + 2 if is_cast else at - 1))
            (self._result.refusals if is_certain else self._result.doubts).append(relative_time_words(value))
        elif (self._is_body or self._is_code(at)) and (found := REWRITTEN.search(value)):
            self._result.doubts.append(f"has {found[0]} {REAL_CLOCK}")
        elif (caller, value) == ("set_config", "synchronous_commit"):
            self._note_synchronous_commit(at)

    def _note_synchronous_commit(self, at: int) -> None:
        if self._word(at + 2).strip("'\"") in OFF and self._word(at + 1) in ("=", "to", ","):
            self._result.doubts.append(f"turns synchronous_commit off, {NOT_LOST}")

    def _note_name(self, at: int) -> None:
        name = self._words[at].strip('"')
        if name in UNSIMULATED:
            self._result.doubts.append(f"uses {name}, which {UNSIMULATED[name]}")
        elif name == "unlogged" and self._word(at - 1) in ("create", "set", "into"):
            self._result.doubts.append(f"uses unlogged, {NOT_LOST}")
        elif name == "synchronous_commit":
            self._note_synchronous_commit(at)
        elif name in FORBIDDEN_ROLES:
            self._result.refusals.append(f"uses the role {name}, which can reach real files: leave it out")
        elif name == "listen" and self._is_body and self._word(at - 1) in BEGINNINGS:
            self._result.doubts.append(
                "runs LISTEN in a function, so its notifications come late: send it directly"
            )


def _rewrite_body(rest: str, tag: str, result: Rewritten) -> str:
    body = rest.removesuffix(tag)
    return _rewrite(body, result, is_body=True) + rest[len(body) :]
