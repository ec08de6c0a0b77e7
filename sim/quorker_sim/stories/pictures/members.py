"""Draws the roles and terms of the members over time, below the faults."""

from collections.abc import Mapping
from typing import Final

from quorker_sim.stories.events import EventKind, StoryEvent, Trait
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.pictures.faults import draw_faults, fault_rows
from quorker_sim.stories.spans import StorySpan, spans_of
from quorker_sim.stories.story import Story
from quorker_sim.world.units import MS

BAR: Final = 0.42  # the height of a member's bar, in rows
FAULT_ROW: Final = 0.36
STRENGTHS: Final = {"leader": 1.0, "candidate": 0.5, "pre-candidate": 0.35}
PURPOSES: Final = {  # by the kind of a message: its name in the legend, and its color
    kind: (purpose, color)
    for purpose, color, kinds in (
        ("vote", c.GREEN, ("RequestVote", "VoteResponse")),
        ("new entries", c.BLUE, ("AppendEntries",)),
        ("answer to entries", c.AMBER, ("AppendResponse",)),
        ("heartbeat", c.INK, ("Heartbeat", "HeartbeatResponse", "AppendEntries (empty)")),
        ("ping of a connection", "#c4c9d1", ("Ping", "Pong")),
    )
    for kind in kinds
}
PRE_VOTE: Final = ("pre-vote", "#7c4dab")
OTHER_MESSAGE: Final = ("other message", c.GREY)
MESSAGES_MAX: Final = 300  # More arrows cannot be told apart.


def draw_members(
    figure: c.Drawing, story: Story, title: str, begin_ns: int, end_ns: int | None, *, messages: bool
) -> c.Drawing:
    """Draw the time from `begin_ns` to `end_ns`, and return the axes."""
    lanes = c.members_in(story)
    last_ns = story.events[-1].at_ns
    end_ns = c.checked_end(story, begin_ns, end_ns)
    spans = spans_of(story)
    faults = fault_rows(c.within(c.faults_among(story, spans), begin_ns, end_ns), end_ns - begin_ns)
    top = FAULT_ROW * len(faults)
    rows = {lane: top + position + 0.5 for position, lane in enumerate(lanes)}
    axes = c.axes_of(figure, title, top + len(lanes), 0.9 if messages else 0.6)
    char_ms = c.time_axis(axes, begin_ns, end_ns)
    draw_faults(axes, faults, FAULT_ROW)
    for lane, y in rows.items():
        c.write_left(axes, y, c.process_name(story, lane), weight="bold")
        if not story.facts.has_logs:  # Users' hosts have no roles.
            c.box(axes, begin_ns / MS, min(end_ns, last_ns) / MS, y, BAR, color=c.PALE, label="running")
    for span in c.within(spans, begin_ns, end_ns):
        if span.lane in rows and span.to_ns > span.from_ns:
            _draw_span(axes, span, rows[span.lane], char_ms)
    events = [event for event in story.events if begin_ns <= event.at_ns <= end_ns]
    _draw_events(axes, events, rows)
    if messages:
        _draw_messages(axes, events, rows)
    c.legend(axes)
    return axes


def _draw_span(axes: c.Drawing, span: StorySpan, y: float, char_ms: float) -> None:
    left = span.from_ns / MS
    right = span.to_ns / MS
    middle = (left + right) / 2
    chars = (right - left) / char_ms
    if span.kind == "life" and span.term:
        color = c.tint(c.term_color(span.term), STRENGTHS.get(span.text, 0.22))
        c.box(axes, left, right, y, BAR, color=color)
        texts = (f"{span.text}, term {span.term}", span.text, f"term {span.term}")
        ink = "white" if span.text == "leader" else c.INK
        c.write(axes, middle, y, c.fitting(texts, chars), ha="center", color=ink)
    elif span.kind == "down":
        c.box(axes, left, right, y, BAR + 0.04, color="white")
        axes.plot([left, right], [y, y], ":", color=c.RED, linewidth=1.5)
        c.write(axes, left, y, c.fitting(["down"], chars - 1), (8, 7), color=c.RED)
    elif span.kind == "frozen":
        style = {"facecolor": "none", "edgecolor": c.GREY, "hatch": "/////", "label": "frozen"}
        c.box(axes, left, right, y - BAR * 0.72, BAR * 0.4, **style)


def _draw_events(axes: c.Drawing, events: list[StoryEvent], rows: Mapping[str, float]) -> None:
    commits = [event for event in events if event.kind is EventKind.COMMIT and event.lane in rows]
    if commits:
        times = [each.at_ns / MS for each in commits]
        heights = [rows[each.lane] + BAR * 0.7 for each in commits]
        axes.plot(times, heights, "|", color=c.INK, markersize=4, label="commits an entry")
    for event in events:
        if event.kind is EventKind.CRASH and event.lane in rows and event.at_ns < events[-1].at_ns:
            marker, label = ("s", "shuts down") if _is_orderly(event) else ("x", "crash")
            style = {"color": c.RED, "markeredgewidth": 2, "zorder": 6, "label": label}
            axes.plot([event.at_ns / MS], [rows[event.lane]], marker, **style)
        elif event.kind is EventKind.VIOLATION:
            style = {"color": c.RED, "linewidth": 3, "clip_on": False, "label": "a guarantee breaks"}
            axes.vlines(event.at_ns / MS, min(rows.values()) - 0.4, max(rows.values()) + 0.4, **style)


def _is_orderly(end: StoryEvent) -> bool:
    return Trait.EXIT in end.traits and Trait.DEATH not in end.traits


def _draw_messages(axes: c.Drawing, events: list[StoryEvent], rows: Mapping[str, float]) -> None:
    sent = {each.number: each for each in events if each.kind is EventKind.SEND and each.lane in rows}
    pairs = [
        (sent[cause], event)
        for event in events
        if event.kind is EventKind.DELIVER and event.lane in rows
        for cause in event.causes
        if cause in sent and cause == event.details.get("sent")
    ]
    for send, arrival in pairs[:MESSAGES_MAX]:
        start = rows[send.lane]
        end = rows[arrival.lane]
        purpose, color = _purpose(send)
        edge = BAR / 2 if end > start else -BAR / 2
        c.arrow(axes, (send.at_ns / MS, start + edge), (arrival.at_ns / MS, end - edge), color)
        axes.plot([], [], color=color, label=purpose)  # An arrow has no entry in the legend.
    if len(pairs) > MESSAGES_MAX:
        axes.plot([], [], " ", label=f"only the first {MESSAGES_MAX} messages: choose a shorter time")


def _purpose(send: StoryEvent) -> tuple[str, str]:
    """Return the name of a message in the legend, and its color."""
    if getattr(send.body, "pre_vote", False):
        return PRE_VOTE
    return PURPOSES.get(str(send.details.get("message")), OTHER_MESSAGE)
