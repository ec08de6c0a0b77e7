"""Finds the events that a violation is about.

quorker's own oracles name their subjects as data. For a user's simulation, and for an event that is
no violation, the text must do: it names a job, token or session by its id, a command as "7 of
session S", a log entry as "entry 7" and an election as "term 7". A user's oracle quotes values.
If the violation of a user's protocol names nothing, the last steps of its hosts stand in.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from quorker_sim.stories.story import LOG, EventKind, Story, StoryEvent
from quorker_sim.stories.words import fields_words
from quorker_sim.world.violation import Subject

IDENTIFIER: Final = re.compile(r"(?<![\w.])(?=\w*\d)\w{5,}\b(?![.]\d| [mn]s\b)")
"""Matches the id of a job, a token or a session. Terms and log indexes are shorter."""
LOCK: Final = re.compile(r"\b(?:(?:resource|leased) \d+|owned)\b")
"""Matches the names that the clients give their locks."""
COMMAND: Final = re.compile(r"\b(\d+)((?: (?:for|with) \w+ \w+(?: \d+)?)*) of session (\d+)\b")
SESSION: Final = re.compile(r"\bsession \d+")
JOB: Final = re.compile(r"\b\w000[0-9A-Z]{9}\b")
KEY: Final = re.compile(r"\bkey \w+")
QUOTED: Final = re.compile(r"(?<!\w)'([\w-]+)'")
ENTRY: Final = re.compile(r"\bentry (\d+)\b")
TERM: Final = re.compile(r"\bterm (\d+)\b")
HOST: Final = re.compile(r"n\d+")  # matches lanes
OF_STORE: Final = frozenset({"job", "token", "lock", "session", "call", "key"})  # kinds of subjects
_KEYS: Final = re.compile(r"(?:key|queues?|tenant|name|recurring_id) ([^,()]+)")
REPEATS_MAX: Final = 3  # a message that a process sends or receives more often is like a heartbeat


def keys_in(record: object) -> list[str]:
    """Return the keys, queues, tenants and names in a command or a new job."""
    return [key for found in _KEYS.findall(fields_words(record)) for key in found.split(" and ")]


def pattern_for(text: str) -> re.Pattern[str] | None:
    """Return a pattern that matches texts about the same jobs, locks, commands or values as `text`,
    or None if `text` names none.

    The pattern matches a whole session only if `text` names nothing else, because the session's
    other commands would hide the rest.
    """
    rest = COMMAND.sub(r"\2", text)
    patterns = [*IDENTIFIER.findall(SESSION.sub("", rest)), *LOCK.findall(rest), *QUOTED.findall(rest)]
    patterns = patterns or IDENTIFIER.findall(rest)
    for seq, _, session in COMMAND.findall(text):
        patterns += [f"{seq} of session {session}", rf"session {session}: (?:[\w ]+, )*\w+ {seq}"]
    return re.compile(rf"\b(?:{'|'.join(patterns)})\b") if patterns else None


def events_about(story: Story, number: int) -> list[int]:
    """Return the earlier events that concern the same things as event `number`, in order."""
    if story.subjects is None or story[number].kind is not EventKind.VIOLATION:
        return _named_by(story, number) or _last_steps(story, number)
    found = {*story.key_events, *events_of_members(story, number, story.subjects)}
    things = [each for each in story.subjects if each[0] in OF_STORE]
    # The other commands of a session would hide the rest.
    if patterns := [*map(_pattern_of, [each for each in things if each[0] != "session"] or things)]:
        pattern = re.compile(rf"\b(?:{'|'.join(patterns)})\b")
        found.update(each.number for each in story.events[: number - 1] if pattern.search(each.text))
    return sorted(found) or _life_of_cause(story, number)


def _pattern_of(subject: Subject) -> str:
    kind, text = subject[0], str(subject[1])
    if kind == "call" and (pattern := pattern_for(text)):
        return pattern.pattern
    return re.escape(f"key {text}" if kind == "key" else text)


def events_of_members(story: Story, number: int, subjects: frozenset[Subject]) -> list[int]:
    """Return the events before event `number` that concern these entries, terms, files and reads.
    How an entry was replicated does not matter if the job store is concerned."""
    earlier, lane, found = story.events[: number - 1], story[number].lane, set[int]()
    is_of_store = lane == LOG or any(kind in OF_STORE for kind, _ in subjects)
    for kind, value in subjects:
        if kind == "entry" and not is_of_store:
            found.update(_life_of_entry(earlier, int(value)))
        elif kind == "term":
            found.update(
                each.number for each in earlier if each.details.get("term") == value and _elects(each)
            )
        elif kind == "file":
            found.update(_life_of_files(earlier, str(value)))
        elif kind == "read":
            found.update([each.number for each in earlier if each.lane == value and _reads(each)][-3:])
    if any(kind in ("entry", "term") for kind, _ in subjects) and not is_of_store:
        changes = [each for each in earlier if (each.kind, each.lane) == (EventKind.CONFIG, lane)]
        found.update([later.number for each, later in pairwise(changes) if each.text != later.text][-2:])
    return sorted(found)


def _reads(event: StoryEvent) -> bool:
    is_asked = event.kind is EventKind.OPERATION and "read" in event.text
    return is_asked or event.kind is EventKind.READ or event.details.get("message") in ("query", "answer")


def _life_of_files(events: Sequence[StoryEvent], member: str) -> list[int]:
    """Return a member's last writes, and what has happened to its files and its process."""
    own = [each for each in events if each.lane in (member, f"d{member[1:]}")]
    writes = [each for each in own if each.kind in (EventKind.PERSIST, EventKind.DURABLE)]
    kinds = (EventKind.NOTE, EventKind.DISK_FAILED, EventKind.SNAPSHOT, EventKind.CRASH, EventKind.START)
    rare = [each for each in own if each.kind in kinds and not each.text.startswith("commits")]
    rare = [each for each in rare if each.at_ns or each.kind is not EventKind.START]
    return [each.number for each in (*writes[-4:], *rare[-8:])]


def _named_by(story: Story, number: int) -> list[int]:
    text, earlier = story[number].text, story.events[: number - 1]
    if subjects := pattern_for(text):
        return [event.number for event in earlier if subjects.search(event.text)]
    found = {each for index in ENTRY.findall(text) for each in _life_of_entry(earlier, int(index))}
    terms = [] if " commits " in text else TERM.findall(text)
    for term in map(int, terms):  # A later term counts only if nothing else was found.
        found |= {event.number for event in earlier if event.details.get("term") == term and _elects(event)}
        if found:
            break
    lane = story[number].lane
    if "voters" in text:
        found |= {event.number for event in earlier if (event.kind, event.lane) == (EventKind.CONFIG, lane)}
    if "crash" in text:
        found |= {
            event.number for event in earlier if (event.kind, event.lane) == (EventKind.NOTE, f"d{lane[1:]}")
        }
    return sorted(found) or _life_of_cause(story, number)


def events_around(story: Story, numbers: Sequence[int]) -> list[int]:
    """Return what decides the fate of the jobs in these events: the start, the last renewal and the
    end of their sessions, and the decisions about jobs that share a key with them. The last of
    `numbers` is the event to explain."""
    texts, earlier = "\n".join(story[each].text for each in numbers), story.events[: numbers[-1] - 1]
    decisions = [event for event in earlier if event.kind is EventKind.DECISION]
    sessions, keys = {*SESSION.findall(texts)}, {*KEY.findall(texts)}
    rivals = {event.text.split()[0] for event in decisions if keys.intersection(KEY.findall(event.text))}
    found = [event.number for event in decisions if " ".join(event.text.split()[:2]) in sessions]
    found += [event.number for event in decisions if event.text.split()[0] in rivals]
    if "lease" in story[numbers[-1]].text:
        replies = [each for each in earlier if each.kind is EventKind.DELIVER and " reply: " in each.text]
        last = {name: each.number for each in replies for name in SESSION.findall(each.text)}
        found += [last[name] for name in sessions if name in last]
    return sorted(found)


def _life_of_cause(story: Story, number: int) -> list[int]:
    """Return the events of the job, or of the user's call, that has led to event `number`."""
    jobs = [job for each in story[number].causes[:1] for job in JOB.findall(story[each].text)]
    if jobs:
        return [event.number for event in story.events[: number - 1] if jobs[0] in event.text]
    answer = next((story[each] for each in story[number].causes if "call" in story[each].details), None)
    request = "" if answer is None else answer.text.rpartition(" for ")[2]
    calls = (event for event in story.events[: number - 1] if "call" in event.details or event.lane == LOG)
    return [event.number for event in calls if request and request in event.text]


def _last_steps(story: Story, number: int) -> list[int]:
    """Return the last steps of the host that a violation of a user's protocol blames, or of every
    host if it blames none."""
    violation, earlier = story[number], story.events[: number - 1]
    if violation.kind is not EventKind.VIOLATION or any("term" in event.details for event in earlier):
        return []
    lanes = {violation.lane} if HOST.fullmatch(violation.lane) else {event.lane for event in earlier}
    by_host = ([event for event in earlier if event.lane == lane] for lane in lanes if HOST.fullmatch(lane))
    return sorted({each for events in by_host for each in _last_steps_of(events)})


def _last_steps_of(events: Sequence[StoryEvent]) -> list[int]:
    """Return a host's last message that is no heartbeat, the input on which it last changed a file,
    and what it wrote and sent in response to both."""
    received = [event for event in events if event.kind is EventKind.DELIVER]
    counts = Counter(event.text for event in received)
    news = [event.number for event in received if counts[event.text] <= REPEATS_MAX]
    written = [cause for event in events if event.kind is EventKind.PERSIST for cause in event.causes[:1]]
    inputs = {*news[-1:], *written[-1:]}
    acts = (event for event in events if event.kind in (EventKind.PERSIST, EventKind.SEND))
    return [*inputs, *(event.number for event in acts if inputs.intersection(event.causes[:1]))]


def _elects(event: StoryEvent) -> bool:
    if event.kind in (EventKind.SEND, EventKind.PERSIST):
        return "votes_for" in event.details
    return event.kind is EventKind.ROLE and event.details["role"] in ("candidate", "leader")


def _life_of_entry(events: Sequence[StoryEvent], index: int) -> Iterator[int]:
    """Yield the events in which members write, acknowledge or drop the entry at `index`, and the
    one in which it is committed."""
    unconfirmed, writers = set[str](), set[str]()
    is_committed = False
    for event in events:
        first, last, cut, holds = (_number(event, name) for name in ("first", "last", "cut", "holds"))
        if event.kind is EventKind.PERSIST and (
            first <= index <= last
            or (0 < cut <= index and (event.lane in writers or "seq" not in event.details))
        ):
            writers.add(event.lane)
            unconfirmed.add(event.lane[1:])
            yield event.number
        elif event.kind is EventKind.SEND and holds >= index and event.lane[1:] in unconfirmed:
            unconfirmed.remove(event.lane[1:])
            yield event.number
        elif event.kind is EventKind.COMMIT and last >= index and not is_committed:
            is_committed = True
            yield event.number


def _number(event: StoryEvent, name: str) -> int:
    value = event.details.get(name)
    return value if isinstance(value, int) else 0
