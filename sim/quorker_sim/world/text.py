"""Provides texts that remember the data from which they were made.

A story must know that an event concerns a certain job, and must call that job "A" in one place
and by its id in another. Searching and replacing in a finished sentence would do both wrongly,
for example if a user names a counter "n1". So `fill` builds a `Text` from a template and values:

    text = fill("{} starts {}", lane("c1"), job("000000000P002"))

The result is an ordinary string with the ids of the trace, and also a tree of parts. A part that
stands for a value has a `tag` and that `value`. `values_in` reads the values, and `rewritten`
gives the parts other names. Plain strings in a text, such as users' names, are never changed.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from functools import lru_cache, partial
from operator import is_
from string import Formatter
from textwrap import shorten
from typing import Final, Self, TypeAlias

Value: TypeAlias = int | str
_CUT: Final = " …"


class Tag(StrEnum):
    """Says what a part of a text stands for. Those that a violation can be about have the same
    value as the key of `About`."""

    LANE = "who"
    JOB = "job"
    BATCH = "batch"  # It has the id and the name of a job.
    TOKEN = "token"
    LOCK = "lock"
    SESSION = "session"
    SENDER = "sender"  # the words before a group of commands that name its session
    CALL = "call"  # a client's command, by its session and its sequence number
    ENTRY = "entry"
    TERM = "term"
    KEY = "key"  # of a job, a counter or another value in the store
    NAME = "name"  # of a queue, a tenant, a task or a recurring job
    NUMBER = "number"  # In the answer to a command, it may be a token or a session.
    TIME = "time"
    LENGTH = "length"  # the duration of a fault, which its end may correct
    ENTRIES = "entries"  # a range of log entries
    LIST = "list"
    COUNT = "count"  # the words that say how often a sentence is repeated
    SINCE = "since"  # the words that say from which entry on a configuration holds
    ASIDE = "aside"  # a detail of the trace, which a sentence leaves out
    VALUE = "value"  # any value that a program has read
    REQUEST = "request"  # what a user's program asks for, such as an SQL statement
    CONNECTION = "connection"  # of a program to a database
    ORACLE = "oracle"


class Text(str):  # A subclass of str cannot have slots with values.
    """Holds a string together with its `parts`, which are plain strings or other texts."""

    parts: tuple[str, ...]
    tag: Tag | None
    value: Value

    def __new__(cls, *parts: str, tag: Tag | None = None, value: Value = "") -> Self:
        text = str.__new__(cls, "".join(parts))
        text.parts = parts
        text.tag = tag
        text.value = value
        return text

    @property
    def label(self) -> str:
        """Return the words before the value, such as "token "."""
        return self.removesuffix(str(self.value))


def tagged(tag: Tag, value: Value, label: str = "") -> Text:
    """Return a text that shows a value after its label."""
    return Text(f"{label}{value}", tag=tag, value=value)


lane: Final = lru_cache(partial(tagged, Tag.LANE))
job: Final = partial(tagged, Tag.JOB, label="job ")
job_id: Final = partial(tagged, Tag.JOB)
token: Final = partial(tagged, Tag.TOKEN, label="token ")
session: Final = partial(tagged, Tag.SESSION, label="session ")
entry: Final = partial(tagged, Tag.ENTRY, label="entry ")
lock: Final = partial(tagged, Tag.LOCK, label="lock ")


def member(number: int) -> Text:
    return lane(f"n{number}")


def client(number: int) -> Text:
    return lane(f"c{number}")


def aside(text: str) -> Text:
    return Text(text, tag=Tag.ASIDE)


def hidden(tag: Tag, value: Value) -> Text:
    """Return an empty text, which adds a value that the words around it do not name."""
    return Text(tag=tag, value=value)


def fill(template: str, /, *values: object, **named: object) -> Text:
    """Like `str.format`, but keep the values as parts. The template must be quorker's own."""
    parts = list[str]()
    positional = iter(values)
    for literal, field, spec, _ in _parsed(template):
        parts.append(literal)
        if field is not None:
            value = named[field] if field else next(positional)
            parts.append(format(value, spec) if spec else part_for(value))
    return Text(*parts)


@lru_cache(maxsize=1024)
def _parsed(template: str) -> list[tuple[str, str | None, str | None, str | None]]:
    return [*Formatter().parse(template)]


def part_for(value: object) -> str:
    if type(value) is int:
        return tagged(Tag.NUMBER, value)
    return value if isinstance(value, Text) else str(value)


def joined(separator: str, items: Iterable[object]) -> Text:
    """Like `str.join`, but keep the items as parts."""
    return Text(*[part for item in items for part in (separator, part_for(item))][1:])


def tagged_parts(text: str, *tags: Tag) -> Iterator[Text]:
    """Yield the parts with one of these tags, or with any tag, in their order."""
    waiting = [text]
    while waiting:
        if isinstance(part := waiting.pop(), Text):
            if part.tag and (part.tag in tags or not tags):
                yield part
            waiting += reversed(part.parts)


def values_in(text: str, *tags: Tag) -> list[Value]:
    """Return the values with one of these tags, in their order and each once."""
    return [*dict.fromkeys(part.value for part in tagged_parts(text, *tags))]


def rewritten(text: str, name: Callable[[Text], str | None]) -> str:
    """Replace each tagged part by its `name`. If that is None, look at its own parts instead."""
    if not isinstance(text, Text):
        return text
    if text.tag and (new := name(text)) is not None:
        return new
    parts = [rewritten(part, name) if isinstance(part, Text) else part for part in text.parts]
    return (
        text
        if all(map(is_, parts, text.parts, strict=False))
        else Text(*parts, tag=text.tag, value=text.value)
    )


def without(text: str, *tags: Tag) -> str:
    return rewritten(text, lambda part: "" if part.tag in tags else None)


def converted(text: str, convert: Callable[[str], str]) -> str:
    """Apply a function to each plain string in a text, for example to escape it."""
    if not isinstance(text, Text):
        return convert(text)
    return Text(*(converted(part, convert) for part in text.parts), tag=text.tag, value=text.value)


def clipped(text: str, chars_max: int = 90) -> str:
    """Return a text on one line. A long one is cut between two words."""
    short = shorten(text, chars_max, placeholder=_CUT)
    if short == text:
        return text
    if not isinstance(text, Text) or short == _CUT.strip():
        return short
    is_cut = short.split() != text.split()
    kept = _beginning(text, len("".join(short.removesuffix(_CUT).split()))) if is_cut else text
    return Text(converted(kept, _on_one_line), _CUT if is_cut else "")


def _on_one_line(words: str) -> str:
    return " ".join(f"<{words}>".split())[1:-1]


def _beginning(text: str, count: int) -> str:
    """Return the beginning that has `count` characters besides its spaces. A part that is cut
    loses its tag."""
    if not isinstance(text, Text):
        ends = [end for end, character in enumerate(text, 1) if not character.isspace()]
        return text if count > len(ends) else text[: ends[count - 1]]
    kept = list[str]()
    for part in text.parts:
        size = len("".join(part.split()))
        if count > 0:
            kept.append(part if size < count else _beginning(part, count))
        count -= size
    return Text(*kept) if count < 0 else Text(*kept, tag=text.tag, value=text.value)
