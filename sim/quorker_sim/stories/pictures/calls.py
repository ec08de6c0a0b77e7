"""Draws the calls of a run's clients over time, one in each row, between the faults and the
lines that the workload has logged."""

from dataclasses import dataclass
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.stories.calls import OK, CallRecord, made
from quorker_sim.stories.events import RUN, EventKind, StoryEvent
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.spans import spans_of
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import format_duration
from quorker_sim.world.units import MS

ROWS_MAX: Final = 40
NAME_CHARS_MAX: Final = 48
COLORS: Final = {"ok": c.BLUE, "failed": c.GREY, "unknown": c.AMBER, "fault": c.RED}
LEGEND: Final = {"ok": "call that succeeded", "failed": "call that failed", "unknown": "outcome unknown"}


@dataclass(frozen=True, slots=True)
class _Row:
    from_ns: int
    number: int
    to_ns: int
    kind: str  # a key of `COLORS`, or "note"
    name: str
    result: str = ""


def draw_calls(
    figure: c.Drawing, story: Story, title: str, begin_ns: int, end_ns: int | None, *, kind: str = ""
) -> None:
    """Draw what begins from `begin_ns` to `end_ns`. Of many rows, only the last are drawn."""
    last_ns = story.events[-1].at_ns if story.events else 0
    end_ns = last_ns if end_ns is None else end_ns
    calls = _calls(story, last_ns, kind)
    if not calls:
        raise InvalidInput("this run has no calls to draw: add `[[ops]]` or a workload")
    every = [row for row in (*calls, *_others(story)) if begin_ns <= row.from_ns <= end_ns]
    if not every:
        raise InvalidInput(
            f"no call begins from {c.ms_text(begin_ns)} to {c.ms_text(end_ns)}: "
            f"this run has calls from {c.ms_text(calls[0].from_ns)} to {c.ms_text(calls[-1].from_ns)}"
        )
    rows = sorted(every, key=lambda row: (row.from_ns, row.number))[-ROWS_MAX:]
    part = f", last {ROWS_MAX} of {len(every)} rows" if len(every) > ROWS_MAX else ""
    violation = c.violation_in(story)
    violation = violation if violation and violation.at_ns <= end_ns else None
    row_count = len(rows) + 1 if violation else len(rows)
    axes = c.axes_of(figure, f"{title}: the calls{part}", row_count + 0.3, 0.25)
    figure.set_figwidth(c.WIDTH * 0.75)  # The names of the rows need the rest.
    first_ns = rows[0].from_ns
    final_ns = max(first_ns + MS, *(row.from_ns if row.kind == "fault" else row.to_ns for row in rows))
    margin_ns = (final_ns - first_ns) // 50
    c.time_axis(axes, first_ns - margin_ns, final_ns + 5 * margin_ns)
    for position, row in enumerate(rows):
        _draw_row(axes, row, position + 0.5, margin_ns / 4)
    if violation is not None:
        place = {"xycoords": ("axes fraction", "data"), "ha": "right"}
        c.write(
            axes,
            1,
            len(rows) + 0.6,
            story.names.renamed(violation.tagged_text),
            (0, 0),
            color=c.RED,
            weight="bold",
            **place,
        )
    c.legend(axes)


def _calls(story: Story, last_ns: int, kind: str) -> list[_Row]:
    events = [each for each in story.events if "call" in each.details and kind in ("", each.details["call"])]
    if not events:  # The calls of a scenario's operations are no events.
        return [_operation(story, call, last_ns) for call in made(story.calls) if kind in ("", call.kind)]
    returns = {event.details["began"]: event for event in events if "outcome" in event.details}
    return [
        _call(event, returns.get(event.number), last_ns) for event in events if "outcome" not in event.details
    ]


def _operation(story: Story, call: CallRecord, last_ns: int) -> _Row:
    to_ns = last_ns if call.returned_ns is None else call.returned_ns
    result = format_duration(to_ns - call.called_ns) if call.outcome == OK else call.result
    caller = "no leader" if call.lane == "n0" else c.process_name(story, call.lane)
    return _Row(call.called_ns, 0, to_ns, call.outcome, f"{caller}: {call.kind}", result)


def _call(begin: StoryEvent, end: StoryEvent | None, last_ns: int) -> _Row:
    name = f"{begin.lane} {begin.text}"
    if end is None:
        return _Row(begin.at_ns, begin.number, last_ns, "unknown", name, "no answer yet")
    outcome = str(end.details["outcome"])
    result = str(end.details["result"])
    return _Row(begin.at_ns, begin.number, end.at_ns, outcome, name, result)


def _others(story: Story) -> list[_Row]:
    faults = c.faults_among(story, spans_of(story))
    notes = [each for each in story.events if each.lane == RUN and each.kind is EventKind.OPERATION]
    return [
        *(_Row(each.from_ns, each.number, each.to_ns, "fault", each.text) for each in faults),
        *(_Row(each.at_ns, each.number, each.at_ns, "note", each.text) for each in notes),
    ]


def _draw_row(axes: c.Drawing, row: _Row, y: float, least_ns: float) -> None:
    name = c.printable(row.name, NAME_CHARS_MAX)
    left = row.from_ns / MS
    axes.axhline(y, color=c.PALE, linewidth=0.6, zorder=0)
    if row.kind == "note":
        c.write_left(axes, y, name, color=c.GREEN, style="italic")
        axes.plot([left], [y], "D", color=c.GREEN, markersize=5, label="logged line")
        return
    right = max(row.to_ns, row.from_ns + least_ns) / MS
    color = COLORS[row.kind]
    c.write_left(axes, y, name, color=c.RED if row.kind == "fault" else c.INK)
    face = c.tint(color, 0.3 if row.kind == "fault" else 1)
    c.box(axes, left, right, y, 0.6, color=face, label=LEGEND.get(row.kind, row.kind))
    backing = {"facecolor": "white", "edgecolor": "none", "pad": 1}
    if row.result:
        c.write(axes, right, y, c.printable(row.result, NAME_CHARS_MAX), (4, 0), color=color, bbox=backing)
