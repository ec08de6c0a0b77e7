"""Draws the events that led to a violation as a sequence diagram: a vertical line for each process,
and a row for each event. The rows are in order, but not to scale, so no two labels collide."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.pictures import canvas as c
from quorker_sim.stories.diagram import lanes_of
from quorker_sim.stories.explain import chosen
from quorker_sim.stories.story import NEMESIS, RUN, EventKind, Story, StoryEvent
from quorker_sim.stories.subjects import events_about

LIMIT_MAX: Final = 200
COLUMN_INCHES: Final = 0.62
BOLD_INCHES: Final = 0.074  # the average width of a bold character
K = EventKind
MARKS: Final = {  # the marker, its color and size, and its name in the legend
    K.VIOLATION: ("*", c.RED, 14, ""),
    K.CRASH: ("X", c.RED, 9, "crash"),
    K.DISK_FAILED: ("D", c.RED, 7, "disk error"),
    K.FAULT: ("v", c.RED, 7, ""),
    K.PAUSE: ("v", c.RED, 7, "freeze"),
    K.START: ("o", c.GREEN, 7, "start"),
    K.PERSIST: ("s", c.AMBER, 6, "disk write"),
    K.DURABLE: ("s", c.GREEN, 6, "synced"),
    K.SEND: ("o", c.BLUE, 4, ""),
}
USUAL_MARK: Final = ("o", c.INK, 5, "")


def draw_explanation(figure: c.Drawing, story: Story, title: str, limit: int) -> None:
    """Draw at most `limit` of the events that `explain` lists. A message is one row, and key
    events are bold."""
    violation = c.violation_in(story)
    if violation is None:
        raise InvalidInput("this run has nothing to explain, because it kept every guarantee")
    if type(limit) is not int or not 1 <= limit <= LIMIT_MAX:
        raise InvalidInput(f"limit is {limit!r}: it must be from 1 to {LIMIT_MAX}")
    numbers = {_sent(story[number]) or number for number in chosen(story, violation.number, limit)[0]}
    events = [story[number] for number in sorted(numbers)]
    arrivals = {_sent(event): event for event in reversed(story.events) if _sent(event) in numbers}
    used = {_process(lane) for event in events for lane in (event.lane, str(event.details.get("to", RUN)))}
    lanes = [lane for lane in lanes_of(story) if lane in used - {NEMESIS, RUN}]
    apart = max(COLUMN_INCHES, *((len(lane) + 2) * BOLD_INCHES for lane in lanes), 0)
    columns = {lane: (position + 0.4) * apart for position, lane in enumerate(lanes)}
    width = len(lanes) * apart + max(len(c.printable(_words(event))) for event in events) * BOLD_INCHES
    keys = {violation.number, *events_about(story, violation.number)}
    axes = c.axes_of(figure, title, len(events) + 1.2, 0.215)
    figure.set_figwidth(width)
    axes.set_xlim(0, width)
    for lane, x in columns.items():
        c.write(axes, x, 0.45, lane, ha="center", weight="bold")
        axes.vlines(x, 1, len(events) + 1.2, color=c.tint(c.GREY, 0.4), linewidth=1.2, zorder=1)
    for row, event in enumerate(events):
        if not row or c.ms_text(event.at_ns) != c.ms_text(events[row - 1].at_ns):
            c.write_left(axes, row + 1.5, c.ms_text(event.at_ns), color=c.GREY, size=8)
        _draw_event(axes, event, row + 1.5, columns, is_key=event.number in keys)
        if event.kind is K.SEND:
            _draw_message(axes, events, row, arrivals.get(event.number), columns)
    c.legend(axes, below_points=8)


def _sent(event: StoryEvent) -> int:
    """Return the event that sent the message which arrives in `event`, or 0."""
    return int(str(event.details.get("sent", 0))) if event.kind is K.DELIVER else 0


def _process(lane: str) -> str:
    """Return the member for the lane of a disk, and any other lane as it is."""
    return f"n{lane[1:]}" if lane[0] == "d" and lane[1:].isdigit() else lane


def _words(event: StoryEvent) -> str:
    text = event.text.replace("->", "→", 1) if event.kind is K.SEND else event.text
    return text if event.lane in (NEMESIS, RUN) else f"{_process(event.lane)} {text}"


def _draw_event(
    axes: c.Drawing, event: StoryEvent, y: float, columns: Mapping[str, float], *, is_key: bool
) -> None:
    marker, color, size, label = MARKS.get(event.kind, USUAL_MARK)
    lane, text_x = _process(event.lane), max(columns.values(), default=0) + 0.7 * COLUMN_INCHES
    if lane in columns:
        axes.plot([columns[lane]], [y], marker, color=color, markersize=size, zorder=6, label=label)
    if color == c.RED:
        axes.axhspan(y - 0.5, y + 0.5, color=c.tint(c.RED, 0.08), linewidth=0, zorder=0)
    ink = color if color in (c.RED, c.BLUE) else c.INK
    weight = "bold" if is_key else "normal"
    c.write(axes, text_x, y, _words(event), color=ink, weight=weight)


def _draw_message(
    axes: c.Drawing,
    events: Sequence[StoryEvent],
    row: int,
    arrival: StoryEvent | None,
    columns: Mapping[str, float],
) -> None:
    """Draw an arrow to just before the first row after the arrival, or a stump if none arrives."""
    send = events[row]
    start, end = columns.get(send.lane), columns.get(str(send.details.get("to")))
    if start is None or end is None:
        return
    if arrival is None:
        middle = start + (end - start) * 0.4
        axes.plot(
            [start, middle], [row + 1.5, row + 1.8], ":", color=c.BLUE, label="message that has not arrived"
        )
        return
    after = bisect_left(events, arrival.number, key=lambda event: event.number)
    c.arrow(axes, (start, row + 1.5), (end, after + 1.1), c.BLUE)
