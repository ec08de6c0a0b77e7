"""Explains an event by its causal past, reduced to what a person can read.

The past of an event is its causes and what its process did before, back to the last restart. Of a
long past, these are shown: the life of the job, lock or command that the event names, the nearest
direct causes, what became of the things that they name, and troubles of processes and links. The
others are counted.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from quorker_sim.stories.story import NEMESIS, NOTHING, RUN, EventKind, Story, StoryEvent
from quorker_sim.stories.subjects import subjects_of

EVENTS_MAX: Final = 100
RARE: Final = frozenset(
    {
        EventKind.VIOLATION,
        EventKind.FAULT,
        EventKind.FAULT_END,
        EventKind.CRASH,
        EventKind.START,
        EventKind.PAUSE,
        EventKind.RESUME,
        EventKind.DISK_FAILED,
        EventKind.ROLE,
        EventKind.CONFIG,
        EventKind.SNAPSHOT,
        EventKind.PHASE,
    }
)
OF_THINGS: Final = frozenset(
    {EventKind.VIOLATION, EventKind.HOLD, EventKind.LET_GO, EventKind.DECISION, EventKind.OPERATION}
)
"""The texts of these kinds of events name the jobs, tokens and entries of a run."""
ROUTINE: Final = frozenset(
    {EventKind.SEND, EventKind.DELIVER, EventKind.PERSIST, EventKind.DURABLE, EventKind.TIMER}
)
"""These kinds of events are shown only if they are direct causes."""
OUTLINED: Final = (RARE | OF_THINGS) - {EventKind.CONFIG, EventKind.SNAPSHOT}
OUTLINE_MAX: Final = 60
PROBE: Final = re.compile(r"c\d{3}")  # matches the clients that only test the recovery
# matches an id or a token, but not the name of a lane
NAME: Final = re.compile(r"(?<![\w.])(?![nc]\d+\b)(?=\w*\d)\w{2,}")
NAMING: Final = 3  # how many direct causes are searched for names of jobs and sessions
COMMON: Final = 40  # names that occur in more events than this are ignored
DIRECT_PART: Final = 2  # direct causes take up to half of an explanation's lines
OTHER_PART: Final = 4  # each other group of events takes up to a quarter of the lines


class NothingToExplain(ValueError):
    """Raised if the run broke no guarantee, the requested event does not exist, or the limit is
    below 1."""


def violation_of(story: Story) -> StoryEvent:
    """Return the event of the violation."""
    for event in reversed(story.events):
        if event.kind is EventKind.VIOLATION:
            return event
    raise NothingToExplain("this run broke no promise: give the number of an event")


def previous_events(story: Story) -> list[int]:
    """Return, by event number, the previous event of the same process since its start. Index 0 is
    unused."""
    before: list[int] = [NOTHING]
    last: dict[str, int] = {}
    for event in story.events:
        continues = event.lane[0] in "nc" and event.lane[1:].isdigit() and event.kind is not EventKind.START
        before.append(last.get(event.lane, NOTHING) if continues else NOTHING)
        last[event.lane] = event.number
    return before


def causal_past(story: Story, number: int) -> list[int]:
    """Return the numbers of the event and of all events that may have influenced it, in order."""
    if story[number].kind is EventKind.VIOLATION and story[number].lane in (NEMESIS, RUN):
        # Any event may have caused a violation that concerns the whole cluster.
        return list(range(1, number + 1))
    before = previous_events(story)
    return sorted(_reached(number, lambda each: (*story[each].causes, before[each])))


def direct_past(story: Story, number: int) -> list[int]:
    """Return the event and its direct and indirect causes, in order."""
    return sorted(_reached(number, lambda each: story[each].causes))


def _reached(number: int, back: Callable[[int], Iterable[int]]) -> set[int]:
    seen = {number}
    waiting = [number]
    while waiting:
        for cause in back(waiting.pop()):
            if cause and cause not in seen:
                seen.add(cause)
                waiting.append(cause)
    return seen


def chosen(story: Story, number: int, limit: int) -> tuple[list[int], int]:
    """Return at most `limit` events of the causal past, in order, and how many there are in all."""
    past = causal_past(story, number)
    if len(past) <= limit:
        return past, len(past)
    direct = [each for each in direct_past(story, number) if story[each].kind is not EventKind.TIMER]
    trouble = [each for each in past if story[each].kind in RARE]
    others = [each for each in past if story[each].kind not in ROUTINE]
    kept = {number}
    for group, part in (
        (_life_of_subject(story, number, past, limit // OTHER_PART), OTHER_PART),
        (direct, DIRECT_PART),
        (_same_things(story, direct, others), OTHER_PART),
        (trouble, OTHER_PART),
        (others, 1),
    ):
        nearest = [each for each in reversed(group) if each not in kept]
        kept.update(nearest[: min(limit // part, limit - len(kept))])
    return sorted(kept), len(past)


def _life_of_subject(story: Story, number: int, past: Sequence[int], limit: int) -> list[int]:
    """Return the first and the last events of `past` that mention the same job, lock or command as
    event `number`."""
    subjects = subjects_of(story[number].text)
    life = [each for each in past[:-1] if subjects and subjects.search(story[each].text)]
    if len(life) > limit:  # Leave out the replication and the disk writes.
        life = [
            each for each in life if story[each].kind not in ROUTINE or story[each].lane[0] == "c"
        ] or life
    first = limit // 2
    return life if len(life) <= limit else life[:first] + life[len(life) - limit + first :]


def _same_things(story: Story, direct: Sequence[int], others: Iterable[int]) -> list[int]:
    """Return the events of `others` that name the same jobs, tokens or log entries as the direct
    causes."""
    naming = [each for each in direct if story[each].kind in OF_THINGS][-NAMING:]
    names = {name for each in naming for name in NAME.findall(story[each].text)}
    named = {each: names.intersection(NAME.findall(story[each].text)) for each in others}
    common = Counter(name for found in named.values() for name in found)
    return [each for each, found in named.items() if any(common[name] <= COMMON for name in found)]


def explain(story: Story, number: int | None = None, limit: int = EVENTS_MAX) -> Iterator[str]:
    """Yield lines that explain what led to the violation, or to event `number`."""
    if limit < 1:
        raise NothingToExplain(f"the limit is {limit} events: it must be at least 1")
    if number is not None and not 1 <= number <= len(story.events):
        raise NothingToExplain(f"there is no event {number}: this run has events 1 to {len(story.events)}")
    event = violation_of(story) if number is None else story[number]
    shown, whole = chosen(story, event.number, limit)
    yield f"{event.lane} {event.text}"
    yield f"{len(shown)} of the {whole} events that led to it, of {len(story.events)} in the run:"
    yield ""
    width = len(str(event.number))
    positions = {each: position for position, each in enumerate(causal_past(story, event.number))}
    previous = -1
    for each in shown:
        left_out, previous = positions[each] - previous - 1, positions[each]
        if left_out:
            yield f"{'':{width + 1}}  … {left_out} more"
        yield _line(story[each], width)


def _line(event: StoryEvent, width: int) -> str:
    why = f"   (after {', '.join(f'#{cause}' for cause in event.causes)})" if event.causes else ""
    return f"#{event.number:<{width}}  {event.at_ns / 1e6:12.6f} ms  {event.lane:<7} {event.text}{why}"


def outline(story: Story, limit: int = OUTLINE_MAX) -> Iterator[str]:
    """Yield the story without its messages: faults, leaders, calls and decisions. Of a long story,
    it yields `limit` events from the beginning and the end."""
    events = outlined(story)
    lines = [f"{event.at_ns / 1e6:9.1f} ms  {event.lane:<7} {event.text}" for event in events]
    if len(lines) > limit:
        lines[limit // 3 : limit // 3 - limit] = [f"{'':14}… {len(lines) - limit} more"]
    yield from lines


def outlined(story: Story) -> list[StoryEvent]:
    """Return the events that tell the course of the run without its messages."""
    events = [event for event in story.events if _is_outlined(event)]
    while events and events[-1].kind is EventKind.CRASH:  # the power cut that ends every run
        events.pop()
    return events


def _is_outlined(event: StoryEvent) -> bool:
    if event.kind is EventKind.ROLE:
        return event.details.get("role") == "leader"
    is_restart = event.at_ns > 0 and not PROBE.fullmatch(event.lane)
    return event.kind in OUTLINED and (event.kind is not EventKind.START or is_restart)
