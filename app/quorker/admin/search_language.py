"""Implements the search language: `state:failed queue:mail,sms -task:test_* args.user_id:42`.

A search is a list of terms, and a job must match all of them. The filter options of the command
line and of `app.monitoring` are turned into the same terms.
"""

import math
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import starmap
from typing import Any, Final
from zoneinfo import ZoneInfo

from quorker.admin import reads
from quorker.admin.parsing import argument, suggestion
from quorker.admin.reads import run
from quorker.admin.search import TASK_PATTERN, JobSearch, PropertyFilter, condition
from quorker.values.checks import checked_option, checked_states, parse_duration
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.records.lifecycle import SCHEDULED, STATES
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Consistency

TERM: Final = re.compile(r'(?:(-?[A-Za-z]+|args[.\[][^\s:"]*):)?("(?:[^"]|"")*"|[^\s"]+)(?=\s|$)')
TEXTS: Final = {
    "task": TASK_PATTERN,
    "queue": bounds.QUEUE,
    "tag": bounds.text("tag", 1, 64),
    "error": bounds.NAME,
    "exception": bounds.text("exception", 0, bounds.ERROR_TYPE_CHARS_MAX),
    "tenant": bounds.KEY,
}
RETRYING: Final = "retrying"
"""A search accepts this word as a state. It selects the scheduled jobs that wait for a retry."""
TIMES: Final = {
    "since": "created_from",
    "after": "created_from",
    "before": "created_until",
    "changed": "changed_from",
}
NAMES: Final = (*TEXTS, "state", *TIMES, "longer", "tz")
NEGATED: Final = tuple([f"-{name}" for name in (*TEXTS, "state")])
LISTS: Final = ("task", "queue")
"""These search terms take several values, separated by commas. In other terms, such as a tag or an
error, a comma is ordinary text."""
NAMED: Final = re.compile(rf"(?<!\S)-?(?:{'|'.join(NAMES)}|args[.\[]\S*?):\S")
_CONSTANT: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?|true|false|null")
_QUOTED_CONSTANT: Final = re.compile(rf"""(["'])(?:{_CONSTANT.pattern})\1""")
_NEEDS_QUOTES: Final = r'[\s"]|^$'
SEARCH_CHARS_MAX: Final = 1000
OPERATORS: Final = ("not", "and", "or")


@dataclass(frozen=True, slots=True)
class SearchMoment:
    """Records when a search was made, as two wall times in milliseconds.

    Terms such as `longer:10m` count back from `now_wt`. `stored_wt` is the time of the cluster's
    newest log entry. It separates the jobs that the search saw from jobs that change later, even if
    the clock of this machine is wrong.
    """

    now_wt: int
    stored_wt: int

    def __str__(self) -> str:
        return f"{self.now_wt}-{self.stored_wt}"


def read_moment(text: str) -> SearchMoment | None:
    """Parse the text of a `SearchMoment`, or return None. A single number stands for both times."""
    found = re.fullmatch("([0-9]{1,15})(?:-([0-9]{1,15}))?", text)
    return SearchMoment(int(found[1]), int(found[2] or found[1])) if found else None


async def current_moment(connection: Connection, consistency: Consistency = "local") -> SearchMoment:
    """Return the moment for a search that begins now."""
    stored_wt = (await run(connection, reads.clock(consistency))).wt
    return SearchMoment(max(wall_ms(), stored_wt), stored_wt)


async def current_search(connection: Connection, text: str) -> JobSearch:
    """Parse a search whose relative times count back from `current_moment`, as they do in bulk
    changes. Raises `InvalidInput`."""
    return read_search(text, (await current_moment(connection)).now_wt)


def read_search(text: str, now_wt: int, zone: tzinfo = UTC) -> JobSearch:
    """Parse a search. Times without an offset are in `zone`, unless the search has a `tz:` term.
    Raises `InvalidInput`, which names the wrong term."""
    return search_of([*terms_of(text)], now_wt, zone)


def search_of(terms: Sequence[tuple[str, str]], now_wt: int, zone: tzinfo = UTC) -> JobSearch:
    """Build a search from terms such as `("queue", "mail")`. Raises `InvalidInput`."""
    _refuse_repeated(terms)
    zone = next((read_zone(value) for name, value in terms if name == "tz"), zone)
    states, retrying = _states(terms)
    found: dict[str, Any] = {"states": states, "retrying": retrying, "where": (), "filters": ()}
    for name, value in terms:
        if name.startswith("args"):
            found["where"] += (condition(name.removeprefix("args."), argument(value)),)
        elif name in TIMES:
            found[TIMES[name]] = _instant(name, value, now_wt, zone)
        elif name == "longer":
            found["changed_until"] = _longer(value, now_wt)
        elif name.removeprefix("-") in TEXTS:
            wanted = _filter(name, value)
            is_for_store = (
                len(wanted.values) == 1 and not wanted.is_negated and name not in ("tenant", "exception")
            )
            found |= {name: value} if is_for_store else {"filters": (*found["filters"], wanted)}
    return JobSearch(**found, text=" ".join(_written(name, value) for name, value in terms))


def _refuse_repeated(terms: Sequence[tuple[str, str]]) -> None:
    seen: set[str] = set()
    for name, _ in terms:
        if name in NAMES and name != "state" and TIMES.get(name, name) in seen:
            example = f", as in {name}:a,b" if name in LISTS else ""
            raise InvalidInput(f"the search has {name}: twice: write it once{example}")
        seen.add(TIMES.get(name, name))


def searched_states(given: str | Sequence[str]) -> list[str]:
    """Like `checked_states`, but also accept `RETRYING`."""
    names = (given,) if isinstance(given, str) else given
    return [
        RETRYING if str(name).lower() == RETRYING else checked_states("state", [name])[0] for name in names
    ]


def _states(terms: Sequence[tuple[str, str]]) -> tuple[tuple[str, ...], bool | None]:
    """Return the fields `states` and `retrying` of a search."""
    wanted, excluded = (
        searched_states([each for name, value in terms if name == term for each in value.split(",")])
        for term in ("state", "-state")
    )
    if SCHEDULED in wanted and RETRYING in wanted:
        raise InvalidInput(
            "the state scheduled has both retries and delayed jobs: write either retrying or scheduled"
        )
    if SCHEDULED in excluded:
        excluded.append(RETRYING)
    kept = [each for each in wanted or STATES if each not in excluded]
    if not kept:  # The store would take an empty list for all states.
        raise InvalidInput("-state excludes every state of this search, so no job can match")
    states = tuple(dict.fromkeys(SCHEDULED if each == RETRYING else each for each in kept))
    is_split = RETRYING in (excluded if SCHEDULED in kept else kept)
    return states if wanted or excluded else (), RETRYING in kept if is_split else None


def _filter(term: str, value: str) -> PropertyFilter:
    name = term.removeprefix("-")
    values = value.split(",") if name in LISTS and "," in str(value) else [value]
    return PropertyFilter(
        name, tuple([checked_option(name, each, TEXTS[name]) for each in values]), term != name
    )


def read_zone(name: str) -> tzinfo:
    """Return the time zone with this IANA name. Raises `InvalidInput`."""
    try:
        return UTC if name.upper() == "UTC" else ZoneInfo(name)
    except KeyError, ValueError, OSError:
        raise InvalidInput(
            f"there is no time zone {name!r}: write UTC or a name like Europe/Berlin"
        ) from None


def _ago(text: str, now_wt: int) -> int | None:
    """Return the wall time that lies a duration back, or None if the text is not a duration."""
    seconds = parse_duration(text)
    if seconds is None or not 0 <= seconds < math.inf:
        return None
    return now_wt - round(min(1000 * seconds, now_wt))


def _longer(text: str, now_wt: int) -> int:
    until_wt = _ago(text, now_wt + 1)
    if until_wt is None:
        raise InvalidInput(f"longer: {text!r} is not a duration: write 90, 90s, 250ms, 10m, 2h or 1d")
    return until_wt


def _instant(name: str, text: str, now_wt: int, zone: tzinfo) -> int:
    """Parse a time in a search, and return it as a wall time in milliseconds. The text can be `2h`
    for two hours ago, `13:30` for the most recent 13:30, `2026-12-09` or `2026-12-09T13:30`."""
    if day := _compact_date(text):
        raise InvalidInput(f"{name} is {text!r}, which can be a date or seconds: write {day} or {text}s")
    if (ago_wt := _ago(text, now_wt)) is not None:
        return ago_wt
    with suppress(ValueError):
        clock = time.fromisoformat(f"0{text}" if text[1:2] == ":" else text)
        today = datetime.combine(datetime.fromtimestamp(now_wt / 1000, clock.tzinfo or zone), clock)
        return _wall_ms(today - timedelta(days=_wall_ms(today, zone) > now_wt), zone)
    with suppress(ValueError):
        return _wall_ms(datetime.fromisoformat(text), zone)
    raise InvalidInput(f"{name} is {text!r}: write 2h for two hours ago, 13:30, or 2026-12-09T13:30 ({zone})")


def _compact_date(text: str) -> date | None:
    """Parse a date without hyphens, such as `20261209`, or return None."""
    try:
        return date.fromisoformat(text) if re.fullmatch("(19|20)[0-9]{6}", text) else None
    except ValueError:
        return None


def _wall_ms(at: datetime, zone: tzinfo) -> int:
    return max(0, round((at if at.tzinfo else at.replace(tzinfo=zone)).timestamp() * 1000))


def with_term(text: str, name: str, value: str) -> str:
    """Return the search text with the term `name` set to `value`. An empty value removes the
    term."""
    kept = [_written(*term) for term in terms_of(text) if term[0] != name]
    return " ".join([*kept, *([_written(name, value)] if value else [])])


def value_of(text: str, name: str) -> str:
    """Return the value that a search has for this name, or ""."""
    return next((value for found, value in terms_of(text) if found == name), "")


def states_text(text: str) -> str:
    """Return the states that a search names, as in `failed or deleted`, or ""."""
    named = [each for name, value in terms_of(text) if name == "state" for each in value.lower().split(",")]
    return " or ".join(dict.fromkeys(named))


def terms_of(text: str) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each term. A bare word stands for a part of a task's name. The
    value of an argument is read as JSON later, so a number in quotes keeps them, and is text."""
    if len(text) > SEARCH_CHARS_MAX:
        raise InvalidInput(f"the search has {len(text)} characters: at most {SEARCH_CHARS_MAX} are allowed")
    at = 0
    has_word = False
    while text[at:].strip():
        at += len(text[at:]) - len(text[at:].lstrip())
        found = TERM.match(text, at)
        if found is None:
            raise InvalidInput(f'cannot read {text[at:]!r}: write name:value, or name:"two words"')
        name = found[1]
        value = found[2].removeprefix('"').removesuffix('"').replace('""', '"')
        if name is None:
            _check_word(found[2], is_last=not text[found.end() :].strip())
            if has_word:
                raise InvalidInput(
                    "only one word can stand alone, as a part of a task's name. "
                    'To find an error, write error:"timed out"'
                )
            has_word = True
            name = "task"
            value = value if "*" in value else f"*{value}*"
        elif name.startswith("-") and name not in NEGATED:
            raise InvalidInput(f"cannot read {name}: only {', '.join(NEGATED)} exclude jobs")
        elif name not in (*NAMES, *NEGATED) and not re.match(r"args($|[.\[])", name):
            raise InvalidInput(
                f"jobs have no {name!r} to search by. {suggestion(name, (*NAMES, 'args.NAME'))}"
            )
        elif name.startswith("args") and _QUOTED_CONSTANT.fullmatch(found[2]):
            value = f'"{found[2][1:-1]}"'
        yield name, value
        at = found.end()


def _check_word(word: str, is_last: bool) -> None:
    """Raise `InvalidInput` for a bare search word that looks like an operator or a filter. A bare
    word is matched against task names, so `-mail` would not exclude the mail tasks as the user
    intends."""
    if word.startswith(("-", "!")) or (word.lower() in OPERATORS and not is_last):
        raise InvalidInput(
            f"cannot read {word!r}: a search has no operators, and no negation of a bare word. Write "
            "queue:a,b for either value, and -task:mail to exclude one. "
            "To search for this text in the names of tasks, put it in double quotes"
        )
    if word.endswith(":") and word[:-1] in NAMES:
        raise InvalidInput(f"{word} has no value: write the value directly after the colon")


def search_in_errors(text: str) -> str:
    """Return a search that looks for this text in the errors of jobs. Return "" if the text is
    empty or already has a term such as `state:failed`."""
    text = text.strip(' "')
    return "" if not text or NAMED.search(text) else _written("error", text)


def other_types(text: str) -> list[tuple[str, str]]:
    """Return searches for an argument that looks the same but has another type, such as "5" or 5.0
    for 5. Each comes after the term that differs."""
    terms = [*terms_of(text)]
    return [
        (
            _written(name, other),
            " ".join(starmap(_written, [*terms[:index], (name, other), *terms[index + 1 :]])),
        )
        for index, (name, value) in enumerate(terms)
        if name.startswith("args")
        for other in _other_spellings(value)
    ]


def _other_spellings(value: str) -> list[str]:
    bare = value.strip('"')
    if not _CONSTANT.fullmatch(bare):
        return []
    whole = re.fullmatch(r"(-?[0-9]+)(\.0)?", bare)
    numbers = [whole[1], f"{whole[1]}.0"] if whole else [bare]
    return [each for each in (f'"{bare}"', *numbers) if each != value]


def _written(name: str, value: str) -> str:
    """Return a term as it is typed. Within double quotes, a double quote is written twice."""
    if name.startswith("args") and _QUOTED_CONSTANT.fullmatch(value):
        return f"{name}:{value}" if value.startswith('"') else f'{name}:"{value}"'
    quoted = '"' + value.replace('"', '""') + '"'
    return f"{name}:{quoted if re.search(_NEEDS_QUOTES, value) else value}"
