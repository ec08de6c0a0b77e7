"""Renders a story as one HTML file: a space-time diagram with zoom, filters, search and causes.

This module writes and reads the data of the page. `space_time/` has its scripts and styles.
"""

import html
import json
import re
from collections.abc import Mapping, Sequence
from importlib.resources import files
from typing import Any, Final

from quorker_core.packing import Decoded
from quorker_sim.stories.events import LOG, NEMESIS, RUN, Detail, EventKind, StoryEvent
from quorker_sim.stories.explain import OF_THINGS, OUTLINE_MAX, PROBE, outlined, previous_events
from quorker_sim.stories.names import process_lane
from quorker_sim.stories.repeated_lines import repeats
from quorker_sim.stories.spans import spans_of
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import events_about, only
from quorker_sim.world.phrases import left_out
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, rewritten
from quorker_sim.world.violation import Reference

ASSETS: Final = "space_time"
SCRIPTS: Final = ("story.js", "view.js", "looks.js", "draw.js", "panel.js", "page.js")
SHOWN_ELSEWHERE: Final = (
    "to",
    "sent",
    "message",
    "lost",
    "ends",
    "verdict",
    "voters",
)  # in a column or in a text
_NUMBERED: Final = re.compile(r"([a-z])(\d+)$")


def page_of(story: Story, title: str, subtitle: str = "") -> str:
    """Return the page as text. Title and subtitle are plain text."""
    folder = files("quorker_sim.stories") / ASSETS
    page = (folder / "page.html").read_text(encoding="utf-8")
    scripts = "\n".join((folder / name).read_text(encoding="utf-8") for name in SCRIPTS)
    parts = {
        "{{title}}": html.escape(title),
        "{{subtitle}}": html.escape(subtitle),
        "/*{{style}}*/": (folder / "page.css").read_text(encoding="utf-8"),
        "{{story}}": _as_script(content_of(story)),
        "/*{{script}}*/": scripts,
    }
    return re.sub("|".join(map(re.escape, parts)), lambda found: parts[found.group()], page)


def _as_script(content: Mapping[str, object]) -> str:
    """Return the content as JSON that cannot close a script element."""
    return json.dumps(content, separators=(",", ":"), ensure_ascii=False).replace("<", "\\u003c")


def content_of(story: Story) -> dict[str, Any]:
    """Return the data that the page draws. Events are stored column by column, and refer to lanes,
    kinds and messages by index."""
    lanes = lanes_of(story)
    kinds = [str(kind) for kind in EventKind]
    messages = sorted({str(event.details["message"]) for event in story.events if "message" in event.details})
    begin_ns = story.events[0].at_ns if story.events else 0
    outline = _outline(story)
    return {
        "lanes": lanes,
        "kinds": kinds,
        "messages": messages,
        "events": _columns(story, lanes, kinds, messages, begin_ns),
        "outline": outline,
        "sentences": story.sentences,
        "left_out": story.left_out if story.sentences else left_out(len(outline), len(outlined(story))),
        "renamed": _renamed(story),
        "earlier_steps": _earlier_steps(story),
        "subject": _about_violation(story),
        "probes": [position for position, lane in enumerate(lanes) if _is_of_simulator(story, lane)],
        "spans": [
            [
                span.kind,
                lanes.index(span.lane),
                span.from_ns - begin_ns,
                span.to_ns - begin_ns,
                span.number,
                story.names.renamed(story[span.number].text_in("what")) if span.kind == "hold" else span.text,
                span.term,
            ]
            for span in spans_of(story)
        ],
    }


def _renamed(story: Story) -> dict[int, str]:
    """Return the texts that change with the story's names. A session gets a small number, and the
    lane of its holder."""
    sessions: dict[int | str, str] = {}
    if ledger := story.ledger:
        for number, session in enumerate(ledger.sessions, 1):
            sessions[session] = f"session {number} ({process_lane(ledger.holder(session))})"

    def name(part: Text) -> str | None:
        return sessions.get(part.value) if part and part.tag is Tag.SESSION else story.names.name_for(part)

    texts = ((each, str(rewritten(each.tagged_text, name))) for each in story.events)
    return {each.number: text for each, text in texts if text != each.text}


def _earlier_steps(story: Story) -> dict[int, list[int]]:
    """Return further causes: the decisions that have made the sessions and tokens of a decision or
    of a holder's work, and the previous decision about the same job or lock."""
    found: dict[int, list[int]] = {}
    decided: dict[Reference, int] = {}
    for event in story.events:
        if event.kind in (EventKind.HOLD, EventKind.LET_GO):
            found[event.number] = [decided[each] for each in only(event.about, "token") if each in decided]
        elif event.kind is EventKind.DECISION:
            found[event.number] = sorted({decided[each] for each in event.about if each in decided})
            decided |= dict.fromkeys(only(event.about, "job", "lock"), event.number)
            for each in only(event.about, "token", "session"):
                decided.setdefault(each, event.number)
    return found


def _is_of_simulator(story: Story, lane: str) -> bool:
    """Return whether a lane is a probe, or the stack engine's operator with nothing to do."""
    is_operator = bool(story.facts.homes) and ProcessId(lane).is_client and lane not in story.facts.homes
    return bool(PROBE.fullmatch(lane)) or (
        is_operator and sum(each.lane == lane for each in story.events) == 1
    )


def _outline(story: Story) -> list[int]:
    """Return the events that the page shows at first. If there are many calls and decisions, only
    those that concern the violation are included."""
    events = outlined(story)
    polls = repeats(events) if story.is_of_programs else {}
    events = [each for each in events if each.number not in polls]
    if len(events) > OUTLINE_MAX:
        about = set(_about_violation(story))
        events = [
            each
            for each in events
            if each.kind not in OF_THINGS - {EventKind.VIOLATION} or each.number in about
        ]
    return [event.number for event in events]


def _about_violation(story: Story) -> list[int]:
    """Return the events that name the same job, lock, value, entry or term as the violation."""
    violations = [event for event in story.events if event.kind is EventKind.VIOLATION]
    about = events_about(story, violations[-1].number) if violations else []
    return [*about, violations[-1].number] if about else []


def _columns(
    story: Story, lanes: list[str], kinds: list[str], messages: list[str], begin_ns: int
) -> dict[str, Sequence[object]]:
    events = story.events
    lane_at = {lane: position for position, lane in enumerate(lanes)}
    message_at = {message: position for position, message in enumerate(messages)}
    kind_at = {kind: position for position, kind in enumerate(kinds)}
    return {
        "at": [event.at_ns - begin_ns for event in events],
        "lane": [lane_at[event.lane] for event in events],
        "kind": [kind_at[event.kind] for event in events],
        "text": [event.text for event in events],
        "causes": [event.causes for event in events],
        "before": previous_events(story)[1:],
        "message": [message_at.get(str(event.details.get("message")), -1) for event in events],
        "to": [lane_at.get(str(event.details.get("to")), -1) for event in events],
        "sent": [event.details.get("sent", 0) for event in events],
        "lost": [event.details.get("lost", "") for event in events],
        "details": [_details(event) for event in events],
    }


def _details(event: StoryEvent) -> dict[str, Detail]:
    return {name: value for name, value in event.details.items() if name not in SHOWN_ELSEWHERE}


def lanes_of(story: Story) -> list[str]:
    """Return the rows of the diagram from top to bottom: nemesis, run, clients, each member above
    its disk, and the log."""
    found = {event.lane for event in story.events}
    found |= {str(event.details["to"]) for event in story.events if "to" in event.details}
    return sorted(found, key=_lane_order)


def _lane_order(lane: str) -> tuple[int, int, int, str]:
    fixed = {NEMESIS: 0, RUN: 1, LOG: 9}
    numbered = _NUMBERED.match(lane)
    if lane in fixed or numbered is None:
        return fixed.get(lane, 8), 0, 0, lane
    letter = numbered.group(1)
    number = int(numbered.group(2))
    return (2, number, 0, "") if letter == "c" else (3, number, int(letter == "d"), "")


EVENTS_MAX: Final = 1_000_000
_START_TAG: Final = b'<script type="application/json" id="story">'


class NoStory(ValueError):
    """Raised if a text contains no story, or a damaged story."""


def read_story(text: bytes) -> Story:
    """Return the story in a page that `page_of` has made, or raise `NoStory`."""
    _, tag, rest = text.partition(_START_TAG)
    try:
        content = json.loads(rest.partition(b"</script>")[0] if tag else text)
        return _story(content, content["events"])
    except (KeyError, TypeError, ValueError, IndexError, AttributeError, RecursionError) as error:
        raise NoStory(f"it holds no story: {type(error).__name__}") from None


def _story(content: Mapping[str, Decoded], columns: Mapping[str, Sequence[Decoded]]) -> Story:
    story = Story()
    lanes = content["lanes"]
    kinds = content["kinds"]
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
        event = StoryEvent(
            number, at_ns, str(lanes[lane]), EventKind(kinds[kind]), str(text), tuple(causes), about
        )
        story.events.append(event)
    return story


def _detail(value: object) -> Detail:
    return value if type(value) is int else str(value)
