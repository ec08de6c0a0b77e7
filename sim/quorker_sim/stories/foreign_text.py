"""Finds values in the texts that reach a story as plain strings. No other module does so.

Such texts are the `detail` of a violation, which users' oracles write too, the logs and errors of
production code, and the strings in an answer. Each is read once, when it enters the story. Whatever
the simulator says itself is built with `fill` instead.
"""

import re
from collections.abc import Iterable
from typing import Final

from quorker_sim.world.text import Tag, Text, aside, tagged, without
from quorker_sim.world.violation import Reference, Violation

JOB: Final = re.compile(r"\b\w000[0-9A-Z]{9}\b")
TIMESTAMP: Final = re.compile(
    r"2023-11-1[45][T ][\d:.,]+|(?<!-\d\d )\b\d\d:\d\d:\d\d[.,\d]*|\b1700\d{6,15}(\.\d+)?"
)
"""Matches the times of the day on which all runs take place."""
_VALUES: Final = {
    Tag.CALL: r"\b(?P<call>call \d+ of session \d+)",
    Tag.SESSION: r"\b(?:the )?session(?:_ids)? (?P<session>\d+)",
    Tag.TOKEN: r"\btoken (?P<token>\d+)\b",
    Tag.BATCH: rf"\bbatch(?:_id)? (?P<batch>{JOB.pattern})",
    Tag.JOB: rf"(?:\bjob )?(?P<job>{JOB.pattern})",
    Tag.ENTRY: r"\bentry (?P<entry>\d+)\b",
    Tag.TERM: r"\bterm (?P<term>\d+)\b",
    Tag.LANE: r"(?<!`)\b(?P<who>[nc]\d+)\b",
    Tag.TIME: r"(?<![\w.])(?P<time>[\d.]+ m?s)\b",
    Tag.NUMBER: r"(?<![\w.])(?P<number>\d{15,}\b|\d{5,}\b(?![.]\d| bytes\b))",
}
_OF_NUMBERS: Final = (Tag.SESSION, Tag.TOKEN, Tag.ENTRY, Tag.TERM, Tag.NUMBER)
_NOUN: Final = r"\b(?P<noun>(?:member|node) (?=n\d+\b)|(?:worker|client) (?=c\d+\b))"
_ANY_VALUE: Final = "|".join([r"\bits session (?P<own>\d+)", _NOUN, *_VALUES.values()])
_LABELS: Final = {
    "key": r"(?<=key )|(?<=counter )|(?<=queue )|(?<=[`'])",
    "lock": r"(?<=lock )|(?<=lock on )|(?<=[`'])",
    "job": r"\bjob |(?=[0-9a-f]{32}\b)",  # A random id of the storage API needs no label.
}
_ACTOR: Final = re.compile(r"(?:the \w+ of )?([nc]\d+)\b")
_IDENTIFIER: Final = re.compile(r"(?<![\w.])(?=\w*\d)\w{5,}\b(?![.]\d| [mn]s\b)")
_QUOTED: Final = re.compile(r"(?<!\w)'([\w-]+)'")


def recognized(text: str, things: Iterable[Reference] = ()) -> str:
    """Return the same text, with tags on the ids and lanes in it. The keys, locks and jobs among
    `things` may have names that a user has chosen, so nothing inside them is taken for an id."""
    if isinstance(text, Text):
        return text
    names = [each for each in things if each[0] in _LABELS and str(each[1]) in text]
    names.sort(key=lambda each: (-len(str(each[1])), str(each)))
    chosen = [
        rf"(?P<name{at}>(?:{_LABELS[kind]}){re.escape(str(name))})(?!\w)"
        for at, (kind, name) in enumerate(names)
        if kind != "job" or not JOB.fullmatch(str(name))
    ]
    parts = list[str]()
    end = 0
    for found in re.finditer("|".join([*chosen, _ANY_VALUE]), text):
        parts += [text[end : found.start()], _part_for(found, names)]
        end = found.end()
    return Text(*parts, text[end:])


def _part_for(found: re.Match[str], names: list[Reference]) -> Text:
    group = found.lastgroup or ""
    if group == "own":
        return Text("its session", aside(tagged(Tag.SESSION, int(found[group]), " ")))
    if group == "noun":  # A sentence names the process with a noun of its own.
        return aside(found[0])
    if group.startswith("name"):
        kind, name = names[int(group.removeprefix("name"))]
        return Text(found[0], tag=Tag(kind), value=name)
    tag = Tag(group)
    return Text(found[0], tag=tag, value=int(found[group]) if tag in _OF_NUMBERS else found[group])


def clause_of(violation: Violation, names: Iterable[Reference]) -> str:
    """Return the `detail` of a violation without its full stop. `names` are those of the run."""
    return recognized(violation.detail.removesuffix("."), violation.subjects.union(names))


def actor_in(detail: str) -> str:
    """Return the member or client that is the subject of a sentence, or ""."""
    found = _ACTOR.match(detail)
    return found[1] if found else ""


def pattern_for(text: str) -> re.Pattern[str] | None:
    """Return a pattern for users' own values in a text: identifiers and quoted words. It is a
    guess, because a user's oracle names no subjects. Return None if the text has no such value."""
    rest = without(text, Tag.CALL, Tag.SESSION, Tag.TOKEN, Tag.JOB, Tag.BATCH, Tag.ENTRY, Tag.TERM)
    words = [*_IDENTIFIER.findall(rest), *_QUOTED.findall(rest)]
    return re.compile(rf"\b(?:{'|'.join(words)})\b") if words else None
