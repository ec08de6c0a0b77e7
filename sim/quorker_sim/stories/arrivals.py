"""Finds the messages of programs whose arrival a story must show.

A reader assumes that a message arrives right after the line that sends it. So an arrival gets a
line only where that is misleading: the message was late, or it changed places with another one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from quorker_sim.stories.story import EventKind, Story, StoryEvent
from quorker_sim.world.kernel import MS
from quorker_sim.world.phrases import time_words

LATE_NS: Final = 50 * MS


def sending_of(event: StoryEvent) -> int:
    """Return the event that sent the message which arrives in `event`, or 0."""
    return int(str(event.details.get("sent", 0))) if event.kind is EventKind.DELIVER else 0


def is_late(story: Story, event: StoryEvent) -> bool:
    sent = sending_of(event)
    return bool(sent) and ("held" in story[sent].details or event.at_ns - story[sent].at_ns >= LATE_NS)


def with_delay(story: Story, event: StoryEvent) -> StoryEvent:
    """Add to the text of a late arrival how long the message took."""
    if not is_late(story, event):
        return event
    delay = time_words(event.at_ns - story[sending_of(event)].at_ns)
    return replace(event, text=f"{event.text}, sent {delay} ago")


def surprising_arrivals(story: Story) -> set[int]:
    by_receiver: dict[str, list[StoryEvent]] = {}
    for event in story.events:
        if (sent := sending_of(event)) and story[sent].details.get("outlined"):
            by_receiver.setdefault(event.lane, []).append(event)
    late = {each.number for arrivals in by_receiver.values() for each in arrivals if is_late(story, each)}
    return late.union(*map(_reordered, by_receiver.values()))


def _reordered(arrivals: Sequence[StoryEvent]) -> Iterator[int]:
    """Yield each arrival that was overtaken, and the newest message that has overtaken it."""
    newest = arrivals[0]
    for arrival in arrivals:
        newest = max(newest, arrival, key=sending_of)
        if sending_of(arrival) < sending_of(newest) and arrival.text != newest.text:
            yield from (newest.number, arrival.number)
