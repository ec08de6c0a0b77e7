"""Lays out a list of events (a `Story`) as a timeline, with a horizontal lane for each member and
client, and one for the faults.

Positions and widths are percentages, so the picture needs no inline styles.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from quorker.admin.text import duration_text
from quorker.values.checks import shortened
from quorker_sim.stories.events import NEMESIS, RUN, EventKind, StoryEvent, is_process
from quorker_sim.stories.explain import RARE, chosen
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.spans import StorySpan, spans_of
from quorker_sim.stories.story import Story
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, rewritten

CHARS_PER_PERCENT: Final = 1.6  # This many characters fit into one percent of a wide screen.
EVENTS_SHOWN: Final = 60
LANES_MAX: Final = 40
BARS_MAX: Final = 500  # A lane shows at most this many bars.
TEXT_CHARS_MAX: Final = 300
ROWS_MAX: Final = 4
ROW_HEIGHT: Final = 20
TICKS: Final = 6
SPAN_TEXTS: Final = {"down": "down", "frozen": "does not run"}
NOTABLE: Final = RARE - {EventKind.RESUME, EventKind.PHASE}
MARKED: Final = (EventKind.SNAPSHOT, EventKind.DISK_FAILED, EventKind.NOTE)


@dataclass(frozen=True, slots=True)
class Bar:
    """A span of time in a lane. `kind` is its CSS class."""

    kind: str
    start: float
    width: float
    row: int
    text: str
    title: str

    @property
    def has_label(self) -> bool:
        return len(self.text) + 2 <= self.width * CHARS_PER_PERCENT  # The label needs a margin on each side.

    @property
    def y(self) -> int:
        return self.row * ROW_HEIGHT + 1


@dataclass(slots=True)
class Lane:
    """Holds one lane of the timeline, which belongs to a member (`node`), a client or the faults.
    `marks` has the position and text of each single event."""

    name: str
    node: int = 0
    bars: list[Bar] = field(default_factory=list[Bar])
    marks: list[tuple[float, str]] = field(default_factory=list[tuple[float, str]])

    @property
    def height(self) -> int:
        return ROW_HEIGHT * (1 + max((bar.row for bar in self.bars), default=0)) + 2


@dataclass(frozen=True, slots=True)
class Picture:
    """Holds a timeline that is ready to be drawn. If the recorded run failed a check, `violation`
    is the position of that failure and `events` are the events that led to it. Otherwise `events`
    are the notable events. `is_cut` says that lanes or bars were left out."""

    from_ns: int
    to_ns: int
    lanes: Sequence[Lane]
    events: Sequence[StoryEvent]
    violation: float | None
    broken: str
    is_cut: bool

    def ticks(self) -> list[tuple[float, int]]:
        """Return the position and the time of each label on the axis."""
        step = (self.to_ns - self.from_ns) / TICKS
        return [(100 * tick / TICKS, round(self.from_ns + tick * step)) for tick in range(TICKS)]


def picture_of(story: Story, from_ns: int, to_ns: int) -> Picture:
    """Return the picture of the events between these two times."""
    scale = _Scale(from_ns, max(to_ns, from_ns + 1))
    lanes: dict[str, Lane] = {}
    if any(event.kind is EventKind.FAULT for event in story.events):
        lanes[NEMESIS] = Lane("Faults")
    for name in sorted({event.process for event in story.events}, key=_order):
        if is_process(name):
            lanes[name] = Lane(named(name), name.number if name.is_member else 0)
    busy: dict[str, list[int]] = {}
    for span in _joined(spans_of(story)):
        if span.lane in lanes and span.to_ns > from_ns and span.from_ns < to_ns and span.kind != "write":
            row = _row(span, busy.setdefault(span.lane, []))
            lanes[span.lane].bars.append(_bar(span, scale, row))
    violation = next((event for event in reversed(story.events) if event.kind is EventKind.VIOLATION), None)
    for event in story.events:
        is_slow = event.kind is not EventKind.NOTE or "slow" in event.details
        if event.kind in MARKED and is_slow and event.lane in lanes and from_ns <= event.at_ns <= to_ns:
            lanes[event.lane].marks.append(
                (scale.position(event.at_ns), shortened(event.text, TEXT_CHARS_MAX))
            )
    shown = [
        replace(lane, bars=lane.bars[-BARS_MAX:], marks=lane.marks[-BARS_MAX:]) for lane in lanes.values()
    ][:LANES_MAX]
    events = [
        StoryEvent(
            each.number, each.at_ns, each.lane[:20], each.kind, shortened(each.text, TEXT_CHARS_MAX), (), {}
        )
        for each in _events(story, violation, from_ns, to_ns)
    ]
    return Picture(
        scale.from_ns,
        scale.to_ns,
        shown,
        events,
        None if violation is None else scale.position(violation.at_ns),
        "" if violation is None else f"Check failed: {violation.details.get('oracle', 'unknown')}",
        is_cut=shown != list(lanes.values()),
    )


@dataclass(frozen=True, slots=True)
class _Scale:
    from_ns: int
    to_ns: int

    def position(self, at_ns: int) -> float:
        """Return the position of a time as a percentage from 0 to 100."""
        share = (at_ns - self.from_ns) / (self.to_ns - self.from_ns)
        return round(100 * min(1.0, max(0.0, share)), 3)


def named(text: str) -> str:
    """Write the lanes in a text in full: `n1` becomes "member 1", and `c1` "client 1"."""

    def name(part: Text) -> str | None:
        return f"{'member' if part[0] == 'n' else 'client'} {part[1:]}" if part.tag is Tag.LANE else None

    return str(rewritten(recognized(text), name))


def _order(lane: ProcessId) -> tuple[bool, int, str]:
    return lane.is_client, lane.number, lane


def _joined(spans: Iterable[StorySpan]) -> list[StorySpan]:
    """Merge consecutive spans in which a member stays a follower and only its term changes."""
    done: list[StorySpan] = []
    last: dict[str, StorySpan] = {}
    for span in spans:
        before = last.get(span.lane)
        if span.kind == "life":
            if before is not None and before.text == span.text == "follower" and before.to_ns == span.from_ns:
                before.to_ns = span.to_ns
                before.term = span.term
                continue
            last[span.lane] = span
        done.append(span)
    return done


def _row(span: StorySpan, busy: list[int]) -> int:
    """Return the row for a span, so that bars do not overlap. A member's role has the top row."""
    is_member = span.lane != NEMESIS and span.lane.is_member
    if is_member and span.kind != "hold":
        return 0
    first = int(is_member)
    for row, until_ns in enumerate(busy):
        if until_ns <= span.from_ns:
            busy[row] = span.to_ns
            return first + row
    if len(busy) < ROWS_MAX:
        busy.append(span.to_ns)
    return first + len(busy) - 1


def _bar(span: StorySpan, scale: _Scale, row: int) -> Bar:
    start = scale.position(span.from_ns)
    end = scale.position(span.to_ns)
    lasted = duration_text((span.to_ns - span.from_ns) // 1_000_000)
    if span.kind == "life":
        kind = span.text if span.text in ("leader", "follower") else "candidate"
        text = span.text
    else:
        kind = span.kind
        text = SPAN_TEXTS.get(kind) or named(shortened(span.text, TEXT_CHARS_MAX))
    if kind == "leader":
        text += f", term {span.term}"
    return Bar(kind, start, max(0.15, end - start), row, text, f"{text}, {lasted}")


def _events(story: Story, violation: StoryEvent | None, from_ns: int, to_ns: int) -> list[StoryEvent]:
    if violation is not None:
        numbers, _ = chosen(story, violation.number, EVENTS_SHOWN)
        return [story[number] for number in numbers]
    rare = [event for event in story.events if event.kind in NOTABLE or "slow" in event.details]
    return [event for event in rare if from_ns <= event.at_ns <= to_ns and event.lane != RUN][-EVENTS_SHOWN:]
