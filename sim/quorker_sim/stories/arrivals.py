"""Finds the messages of programs whose arrival a story must show.

A reader assumes that a message arrives right after the line that sends it. So an arrival gets a
line only where that is misleading: the message was late, or it changed places with another one.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from quorker_sim.stories.events import EventKind, StoryEvent
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import format_duration
from quorker_sim.world.text import fill
from quorker_sim.world.units import MS

LATE_NS: Final = 50 * MS


def sending_of(event: StoryEvent) -> int:
    """Return the event that sent the message which arrives in `event`, or 0."""
    return event.number_in("sent") if event.kind is EventKind.DELIVER else 0


def is_late(story: Story, event: StoryEvent) -> bool:
    sent = sending_of(event)
    return bool(sent) and ("held" in story[sent].details or event.at_ns - story[sent].at_ns >= LATE_NS)


def words_of(event: StoryEvent) -> str:
    """Return the text of an event, with a whole HTTP message instead of its first bytes."""
    details = event.details
    if "words" not in details:
        return event.tagged_text
    peer = f"{details['https']} (TLS)" if "https" in details else details["to"]
    return f"-> {peer} {details['words']}"


def with_delay(story: Story, event: StoryEvent) -> StoryEvent:
    """Return the event as a story shows it. A late arrival says how long the message took."""
    text = words_of(event)
    if (sent := sending_of(event)) and "words" in story[sent].details:
        text = f"<- {story[sent].lane} {story[sent].details['words']}"
    if is_late(story, event):
        text = fill("{}, sent {} ago", text, format_duration(event.at_ns - story[sent].at_ns))
    return event if text == event.text else event.changed(text=text)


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
