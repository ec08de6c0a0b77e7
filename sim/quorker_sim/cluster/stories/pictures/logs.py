"""Draws the members' logs side by side, as the figures of the Raft paper do: one box for each
entry, with its term."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.log_table import IN_SNAPSHOT
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.spans import StorySpan, spans_of
from quorker_sim.stories.story import Story
from quorker_sim.world.process_ids import ProcessId

COLUMNS: Final = 28
COLUMNS_MIN: Final = 14  # Fewer boxes are not stretched over the whole width.
BEFORE: Final = 6  # how many entries are shown before the first difference
INSTANTS_MAX: Final = 8
CUTS_MAX: Final = 2
HEADING: Final = 1.3  # the rows between the logs of two instants


@dataclass(frozen=True, slots=True)
class _Log:
    name: str
    state: str
    terms: list[int]
    commit_index: int


def draw_logs(
    figure: c.Drawing, story: Story, title: str, instants: Sequence[int], first: int | None
) -> None:
    """Draw the logs at each instant, from the entry `first` on."""
    if not facts_of(story).log_changes:
        raise InvalidInput("this run has no Raft logs to draw: only members of quorker have one")
    if len(instants) > INSTANTS_MAX:
        raise InvalidInput(
            f"{len(instants)} instants do not fit into one picture: pass at most {INSTANTS_MAX}"
        )
    spans = spans_of(story)
    lanes = c.members_in(story)
    end_ns = story.events[-1].at_ns
    instants = [min(at_ns, end_ns) for at_ns in instants] or _telling_instants(story, spans)
    moments = [[_log_at(story, spans, lane, at_ns) for lane in lanes] for at_ns in instants]
    logs = [log for moment in moments for log in moment]
    longest = max(1, *(len(log.terms) for log in logs))
    first = _first_shown(logs, longest) if first is None else first
    if type(first) is not int or not 1 <= first <= longest:
        raise InvalidInput(f"first is {first!r}: at these instants, the logs have the entries 1 to {longest}")
    shown = range(first, min(first + COLUMNS, longest + 1))
    axes = c.axes_of(figure, title, len(moments) * (len(lanes) + HEADING), 0.29)
    axes.set_xlim(first - 0.5, first + max(len(shown), COLUMNS_MIN) - 0.5)
    for position, (at_ns, moment) in enumerate(zip(instants, moments, strict=True)):
        top = position * (len(lanes) + HEADING) + HEADING - 0.4
        c.write_left(axes, top, f"at {c.ms_text(at_ns)}", weight="bold")
        count = max(0, max(len(log.terms) for log in moment) + 1 - first)
        for index in shown[: count : 1 if shown.stop < 1_000 else 2]:
            c.write(axes, index, top, str(index), ha="center", color=c.GREY, size=7.5)
        for row, log in enumerate(moment):
            _draw_log(axes, log, top + row + 0.85, shown)
    c.box(axes, 0, 0, 0, 0, color=c.GREY, label="the member knows that it is committed")
    c.box(axes, 0, 0, 0, 0, facecolor="white", edgecolor=c.GREY, linewidth=1, label="it knows of no commit")
    axes.plot([], [], " ", label="A box is an entry with its term. S is a snapshot.")
    c.legend(axes, below_points=10)


def _telling_instants(story: Story, spans: Sequence[StorySpan]) -> list[int]:
    """Return the instants just before the first fault, just before the first truncations or else
    the end of that fault, and at the end. Leave out those before anything was written."""
    fault = next(c.faults_among(story, spans), None)
    changes = facts_of(story).log_changes
    lengths: dict[int, int] = {}
    cuts: dict[tuple[int, ...], int] = {}  # Members that drop their entries for the same ones count once.
    for change in changes:
        if change.kept < lengths.get(change.member, 0):
            cuts.setdefault((change.kept, *change.terms[:1]), change.at_ns)
        lengths[change.member] = change.kept + len(change.terms)
    later = [*cuts.values()][:CUTS_MAX] or ([fault.to_ns] if fault else [])
    written_ns = next((change.at_ns for change in changes if any(change.terms)), 0)
    before = {at_ns - 1 for at_ns in (fault.from_ns if fault else 0, *later) if at_ns > written_ns}
    return sorted({*before, story.events[-1].at_ns})


def _log_at(story: Story, spans: Sequence[StorySpan], lane: str, at_ns: int) -> _Log:
    # The power cut that ends every run lasts for no time, and is not shown.
    begun = [
        span
        for span in spans
        if span.lane == lane and span.kind in ("life", "down") and span.from_ns <= at_ns
        if span.kind == "life" or span.to_ns > span.from_ns
    ]
    state = f"{begun[-1].text}, term {begun[-1].term}" if begun and begun[-1].kind == "life" else "down"
    return _Log(c.process_name(story, lane), state, *facts_of(story).log_at(ProcessId(lane).number, at_ns))


def _first_shown(logs: Sequence[_Log], longest: int) -> int:
    """Return an index shortly before the first at which two logs have different terms, or else
    before the end of the shortest log."""
    terms_at = ({term for log in logs for term in log.terms[at : at + 1]} for at in range(longest))
    conflicts = (at + 1 for at, terms in enumerate(terms_at) if len(terms - {IN_SNAPSHOT}) > 1)
    shortest = min((len(log.terms) for log in logs if len(log.terms) > 1), default=0)
    return max(1, min(next(conflicts, shortest + 1) - BEFORE, longest - COLUMNS + 1))


def _draw_log(axes: c.Drawing, log: _Log, y: float, shown: range) -> None:
    style: dict[str, object] = {}
    if log.state == "down":
        style["color"] = c.RED
    elif "leader" in log.state:
        style["weight"] = "bold"
    c.write_left(axes, y, f"{log.state}   {log.name}", **style)
    entries = list(zip(shown, log.terms[shown.start - 1 :], strict=False))
    edges = [c.term_color(term) if term else c.GREY for _, term in entries]
    faces = [
        edge if index <= log.commit_index else "white"
        for (index, _), edge in zip(entries, edges, strict=True)
    ]
    boxes = [(index - 0.44, 0.88) for index, _ in entries]
    axes.broken_barh(boxes, (y - 0.41, 0.82), facecolors=faces, edgecolors=edges, linewidth=1.2)
    for (index, term), face, edge in zip(entries, faces, edges, strict=True):
        c.write(axes, index, y, str(term or "S"), ha="center", color=edge if face == "white" else "white")
    if len(log.terms) >= shown.stop:
        c.write(axes, shown.stop - 0.3, y, f"… to {len(log.terms)}", color=c.GREY)
    elif not entries:
        text = f"ends at {len(log.terms)}" if log.terms else "empty"
        c.write(axes, shown.start - 0.4, y, text, color=c.GREY)
