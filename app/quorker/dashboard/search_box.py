"""The search box: text such as `state:failed task:send_* args.user_id:42` as a search.

It takes the filters of `quorker job ls`, and the address of a page holds the whole search.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, time
from typing import Any, Final

from cyclopts import Token

from quorker.admin.search import JobSearch
from quorker.cli.jobs import SearchFilters
from quorker.cli.values import duration, suggestion
from quorker_core.errors import InvalidInput
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

TERM: Final = re.compile(r'(?:([A-Za-z]+|args[.\[][^\s:"]*):)?("[^"]*"|[^\s"]+)(?=\s|$)')
TEXTS: Final = ("task", "queue", "tag", "error")
TIMES: Final = {
    "since": "created_from",
    "after": "created_from",
    "before": "created_until",
    "changed": "changed_from",
}
NAMES: Final = (*TEXTS, "state", *TIMES, "longer")
NAMED: Final = re.compile(rf"(?<!\S)(?:{'|'.join(NAMES)}|args[.\[]\S*?):\S")
SEARCH_CHARS_MAX: Final = 1000
DAY_MS: Final = 86_400_000
OPERATORS: Final = ("not", "and", "or")


@dataclass(frozen=True, slots=True)
class Moment:
    """When a search was made, as two wall times in milliseconds.

    Terms such as `longer:10m` count back from `now_wt`. `stored_wt` is the time of the cluster's
    newest log entry. It separates the jobs that the search saw from jobs that change later, even if
    the clock of this machine is wrong.
    """

    now_wt: int
    stored_wt: int

    def __str__(self) -> str:
        return f"{self.now_wt}-{self.stored_wt}"


async def current_moment(connection: Connection, consistency: Consistency = "local") -> Moment:
    """Return the moment for a search that begins now."""
    stored_wt: int = (await connection.query("clock", {}, consistency=consistency)).value["wt"]
    return Moment(max(wall_ms(), stored_wt), stored_wt)


async def current_search(connection: Connection, text: str) -> JobSearch:
    """Parse a search with the clock that bulk actions use too. Raises `InvalidInput`."""
    return read_search(text, (await current_moment(connection)).now_wt)


def read_search(text: str, now_wt: int) -> JobSearch:
    """`now_wt`: the wall time, ms. Raises `InvalidInput`, with the term that is wrong."""
    found: dict[str, Any] = {"state": (), "where": ()}
    times: dict[str, Any] = {}
    for name, value in _terms(text):
        field = TIMES.get(name, name)
        if name == "state":
            found["state"] += tuple(value.split(","))
        elif name.startswith("args"):
            found["where"] += (f"{name.removeprefix('args.')}={value}",)
        elif field in found or field in times:
            raise InvalidInput(f"the search has {name}: twice: write it once")
        elif name in TIMES:
            times[field] = _instant(name, value, now_wt)
        else:
            found[field] = duration(None, [Token(value=value)]) if name == "longer" else value
    search: JobSearch = replace(SearchFilters(**found).search(now_wt), **times)
    return search


def _instant(name: str, text: str, now_wt: int) -> int:
    """The wall time, ms, of `2h` (ago), `13:30` (the last one), `2026-12-09` or `2026-12-09T13:30`.
    A time without a zone is UTC."""
    with suppress(InvalidInput):
        return max(0, now_wt - round(1000 * duration(None, [Token(value=text)])))
    with suppress(ValueError):
        at_wt = _utc_ms(
            datetime.combine(datetime.fromtimestamp(now_wt / 1000, UTC), time.fromisoformat(text))
        )
        return at_wt - (DAY_MS if at_wt > now_wt else 0)
    with suppress(ValueError):
        return max(0, _utc_ms(datetime.fromisoformat(text)))
    raise InvalidInput(f"{name} is {text!r}: write 2h for two hours ago, 13:30, or 2026-12-09T13:30 (UTC)")


def _utc_ms(at: datetime) -> int:
    return round((at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp() * 1000)


def with_term(text: str, name: str, value: str) -> str:
    """The search with another value for this name; "" removes it."""
    kept = [_written(*term) for term in _terms(text) if term[0] != name]
    return " ".join([*kept, *([_written(name, value)] if value else [])])


def value_of(text: str, name: str) -> str:
    """The value that a search has for this name, or ""."""
    return next((value for found, value in _terms(text) if found == name), "")


def _terms(text: str) -> Iterator[tuple[str, str]]:
    """Names and values. A word alone is a part of the name of a task."""
    if len(text) > SEARCH_CHARS_MAX:
        raise InvalidInput(f"the search has {len(text)} characters: at most {SEARCH_CHARS_MAX} are allowed")
    at, has_word = 0, False
    while text[at:].strip():
        at += len(text[at:]) - len(text[at:].lstrip())
        found = TERM.match(text, at)
        if found is None:
            raise InvalidInput(f'cannot read {text[at:]!r}: write name:value, or name:"two words"')
        name, value = found[1], found[2].strip('"')
        if name is None:
            _check_word(found[2], is_last=not text[found.end() :].strip())
            if has_word:
                raise InvalidInput(
                    "only one word can stand alone, as a part of a task's name. "
                    'To find an error, write error:"timed out"'
                )
            has_word = True
            name, value = "task", value if "*" in value else f"*{value}*"
        elif name not in NAMES and not re.match(r"args($|[.\[])", name):
            raise InvalidInput(
                f"jobs have no {name!r} to search by. {suggestion(name, (*NAMES, 'args.NAME'))}"
            )
        yield name, value
        at = found.end()


def _check_word(word: str, is_last: bool) -> None:
    """Refuse a word that was meant as an operator or a filter. It would be taken for a part of a
    task's name, so that `-mail` would match the very tasks that it was meant to exclude."""
    if word.startswith(("-", "!")) or (word.lower() in OPERATORS and not is_last):
        raise InvalidInput(
            f"cannot read {word!r}: a search has no negation and no operators, and a job must match all "
            "terms. To search for this text in the names of tasks, put it in double quotes"
        )
    if word.endswith(":") and word[:-1] in NAMES:
        raise InvalidInput(f"{word} has no value: write the value directly after the colon")


def search_in_errors(text: str) -> str:
    """The search for this text in errors; "" if the text names what to search for."""
    text = text.strip(' "')
    return "" if not text or NAMED.search(text) else _written("error", text)


def _written(name: str, value: str) -> str:
    value = value.partition('"')[0]  # no term can have one; the rest is a part of it
    return f'{name}:"{value}"' if re.search(r"\s", value) else f"{name}:{value}"
