"""Reads a story back from the page that draws it, or from the JSON in that page."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from quorker_sim.stories.story import Event, Kind, Story

EVENTS_MAX: Final = 1_000_000
_START_TAG: Final = b'<script type="application/json" id="story">'


class NoStory(ValueError):
    """The text holds no story, or a damaged one."""


def read_story(text: bytes) -> Story:
    """The inverse of `diagram.page_of`. Raises `NoStory`."""
    _, tag, rest = text.partition(_START_TAG)
    try:
        content = json.loads(rest.partition(b"</script>")[0] if tag else text)
        return _story(content, content["events"])
    except (KeyError, TypeError, ValueError, IndexError, AttributeError, RecursionError) as error:
        raise NoStory(f"it holds no story: {type(error).__name__}") from None


def _story(content: Mapping[str, Any], columns: Mapping[str, Sequence[Any]]) -> Story:
    story, lanes, kinds = Story(), content["lanes"], content["kinds"]
    names = ("at", "lane", "kind", "text", "causes", "details")
    rows = zip(*(columns[name] for name in names), strict=True)
    last_ns = 0
    for number, (at_ns, lane, kind, text, causes, details) in enumerate(rows, start=1):
        is_right = (
            type(at_ns) is int and at_ns >= last_ns and number <= EVENTS_MAX and lane >= 0 and kind >= 0
        )
        if not (is_right and all(type(cause) is int and 0 < cause < number for cause in causes)):
            raise NoStory("its events are out of order")
        last_ns = at_ns
        about = {str(name): _detail(value) for name, value in details.items()}
        event = Event(number, at_ns, str(lanes[lane]), Kind(kinds[kind]), str(text), tuple(causes), about)
        story.events.append(event)
    return story


def _detail(value: Any) -> Any:
    return value if type(value) is int else str(value)
