"""Folds the events that a reader takes as one step into one line.

A program's write is folded with its sync. A host of a protocol handles each input in no time, so
the input is folded with all that the host writes and sends in response. Only neighbours are folded,
so a crash between a write and its sync keeps them apart. The story itself keeps every event.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Final, TypeAlias

from quorker_sim.stories.events import EventKind, FileChange, StoryEvent
from quorker_sim.world.text import joined

K = EventKind
INPUTS: Final = frozenset({K.DELIVER, K.TIMER, K.START})
ACTS: Final = frozenset({K.PERSIST, K.DURABLE, K.SEND})
STEP_EVENTS_MAX: Final = 10  # A longer response continues on the next line.
Step: TypeAlias = list[StoryEvent]
"""Holds the events of one line. A step has the number of its first event."""


def is_of_protocol(events: Sequence[StoryEvent]) -> bool:
    """Return whether these are the events of `Hosts`. Unlike members, hosts report no terms."""
    has_hosts = any(event.kind is K.START and event.process.is_member for event in events)
    return has_hosts and not any("term" in event.details for event in events)


def steps_of(events: Sequence[StoryEvent], *, of_protocol: bool = False) -> list[Step]:
    steps: list[Step] = []
    for event in events:
        if steps and (_responds(steps[-1], event) if of_protocol else _syncs(steps[-1][-1], event)):
            steps[-1].append(event)
        else:
            steps.append([event])
    return steps


def _responds(step: Step, event: StoryEvent) -> bool:
    first = step[0]
    if len(step) >= STEP_EVENTS_MAX and not _syncs(step[-1], event):
        return False
    if event.kind not in ACTS or (event.lane, event.at_ns) != (first.lane, first.at_ns):
        return False
    if first.kind in ACTS:  # The input came earlier, for example while the host was frozen.
        return event.causes[:1] == first.causes[:1]
    return first.kind in INPUTS and first.number in event.causes


def _syncs(write: StoryEvent, sync: StoryEvent) -> bool:
    if (write.kind, sync.kind) != (K.PERSIST, K.DURABLE) or write.lane != sync.lane:
        return False
    if not (isinstance(write.data, FileChange) and isinstance(sync.data, FileChange)):
        return False
    return bool(write.data.synced) and write.data.path == sync.data.path


def folded(steps: Sequence[Step]) -> list[StoryEvent]:
    """Return one event for each step. A cause that is part of a step becomes that step."""
    firsts = {event.number: step[0].number for step in steps for event in step}

    def fold(step: Step) -> StoryEvent:
        causes = dict.fromkeys(firsts.get(cause, cause) for cause in step[0].causes)
        text = joined("; ", _phrases(step)) if len(step) > 1 else step[0].tagged_text
        return step[0].changed(text=text, causes=tuple(causes))

    return [*map(fold, steps)]


def _phrases(step: Step) -> Iterable[str]:
    """Yield what a step does, in order. Equal neighbours, such as a broadcast, share a phrase."""
    for words, equals in groupby(steps_of(step), _words):
        events = [part[0] for part in equals]
        if events[0].kind is K.SEND:
            yield f"-> {', '.join(map(_receiver, events))} {words}"
        else:
            yield words if len(events) == 1 else f"{words} ({len(events)} times)"


def _words(part: Step) -> str:
    first = part[0]
    if len(part) > 1 and isinstance(first.data, FileChange):
        return first.data.synced
    return first.words if first.kind is K.SEND else first.tagged_text


def _receiver(send: StoryEvent) -> str:
    return f"{send.details['to']}{' (lost)' if 'lost' in send.details else ''}"
