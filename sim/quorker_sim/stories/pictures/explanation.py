"""Draws the events that led to a violation as a sequence diagram: a vertical line for each process
and for each session of a database, and a row for each event. The rows are in order, but not to
scale, so no two labels collide."""

import re
from collections.abc import Mapping
from itertools import cycle
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.stories.arrivals import sending_of, surprising_arrivals
from quorker_sim.stories.diagram import lanes_of
from quorker_sim.stories.event_steps import Step, folded, is_of_protocol
from quorker_sim.stories.events import NEMESIS, RUN, EventKind, StoryEvent
from quorker_sim.stories.explain import chosen, chosen_steps
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import events_about
from quorker_sim.world.process_ids import ProcessId

LIMIT_MAX: Final = 200
COLUMN_INCHES: Final = 0.62
BOLD_INCHES: Final = 0.074  # the average width of a bold character
ARROW: Final = re.compile(r"(?:^|(?<=; ))(?:->|<-)")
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
SESSION_COLORS: Final = (c.GREEN, c.AMBER, c.GREY)


def draw_explanation(figure: c.Drawing, story: Story, title: str, limit: int) -> None:
    """Draw at most `limit` of the events that `explain` lists. Key events are bold."""
    violation = c.violation_in(story)
    if violation is None:
        raise InvalidInput("this run has nothing to explain, because it kept every guarantee")
    if type(limit) is not int or not 1 <= limit <= LIMIT_MAX:
        raise InvalidInput(f"limit is {limit!r}: it must be from 1 to {LIMIT_MAX}")
    steps = chosen_steps(story, _rows(story, violation.number, limit))
    events = [each.changed(text=story.names.renamed(each.tagged_text)) for each in folded(steps)]
    sends = {each.number for each in events if each.kind is K.SEND} | {*filter(None, map(sending_of, events))}
    arrivals = {sending_of(each): each for each in (*reversed(story.events), *events)}
    drawn = (*events, *(story[each] for each in sends))
    used = {_process(lane) for event in drawn for lane in (_lane(event), str(event.details.get("to", RUN)))}
    lanes = [lane for lane in lanes_of(story) if lane in used - {NEMESIS, RUN}]
    sessions = dict(zip(dict.fromkeys(map(_lane, filter(_session, events))), cycle(SESSION_COLORS)))
    lanes += sessions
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
        if color := sessions.get(_lane(event)):
            left = columns[_lane(event)] - apart / 4
            c.box(axes, left, width, row + 1.5, 0.9, color=c.tint(color, 0.2), zorder=0)
        is_key = any(each.number in keys for each in steps[row])
        _draw_event(axes, event.changed(kind=_marked_as(steps[row])), row + 1.5, columns, is_key=is_key)
    rows = {each.number: row for row, step in enumerate(steps) for each in step}
    for sent in sorted(sends):
        _draw_message(axes, story[sent], arrivals.get(sent), rows, columns)
    c.legend(axes, below_points=8)


def _rows(story: Story, violation: int, limit: int) -> list[int]:
    """Return the event of each row. A message has only the row of its sending, unless its arrival
    is surprising, or begins a step of a protocol."""
    numbers = chosen(story, violation, limit)[0]
    kept = numbers if is_of_protocol(story.events) else surprising_arrivals(story)
    return sorted({each if each in kept else sending_of(story[each]) or each for each in numbers})


def _marked_as(step: Step) -> EventKind:
    """Return the kind whose mark a step gets. It shows whether a write or a sync came last."""
    of_disk = [each.kind for each in step if each.kind in (K.PERSIST, K.DURABLE)]
    return of_disk[-1] if of_disk and step[0].kind is not K.START else step[0].kind


def _session(event: StoryEvent) -> str:
    """Return the session of a server's event, such as "web#3", or an empty text."""
    return str(event.details.get("session", "")) if event.kind is K.NOTE else ""


def _lane(event: StoryEvent) -> str:
    return f"{event.lane} {_session(event)}".strip()


def _process(lane: str) -> str:
    """Return the member for the lane of a disk, and any other lane as it is."""
    return ProcessId(lane).owner


def _words(event: StoryEvent) -> str:
    text = ARROW.sub(lambda arrow: "→" if arrow[0] == "->" else "←", event.text)
    return text if event.lane in (NEMESIS, RUN) else f"{_process(event.lane)} {text}"


def _draw_event(
    axes: c.Drawing, event: StoryEvent, y: float, columns: Mapping[str, float], *, is_key: bool
) -> None:
    marker, color, size, label = MARKS.get(event.kind, USUAL_MARK)
    lane = _process(_lane(event))
    text_x = max(columns.values(), default=0) + 0.7 * COLUMN_INCHES
    if lane in columns:
        axes.plot([columns[lane]], [y], marker, color=color, markersize=size, zorder=6, label=label)
    if color == c.RED:
        axes.axhspan(y - 0.5, y + 0.5, color=c.tint(c.RED, 0.08), linewidth=0, zorder=0)
    ink = color if color in (c.RED, c.BLUE) else c.INK
    weight = "bold" if is_key else "normal"
    c.write(axes, text_x, y, _words(event), color=ink, weight=weight)


def _draw_message(
    axes: c.Drawing,
    send: StoryEvent,
    arrival: StoryEvent | None,
    rows: Mapping[int, int],
    columns: Mapping[str, float],
) -> None:
    """Draw an arrow, or a stump if the message does not arrive."""
    y = _height(send, rows)
    start = columns.get(send.lane)
    end = columns.get(str(send.details.get("to")))
    if start is None or end is None:
        return
    if arrival is None:
        middle = start + (end - start) * 0.4
        axes.plot([start, middle], [y, y + 0.3], ":", color=c.BLUE, label="message that has not arrived")
        return
    c.arrow(axes, (start, y), (end, _height(arrival, rows)), c.BLUE)


def _height(event: StoryEvent, rows: Mapping[int, int]) -> float:
    """Return the middle of an event's row. An event without a row lies just before the next row."""
    if event.number in rows:
        return rows[event.number] + 1.5
    return max((row for number, row in rows.items() if number < event.number), default=-1) + 2.1
