"""Plots runs and experiments for notebooks, and needs matplotlib.

`quorker sim html` draws an interactive diagram instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

import matplotlib.pyplot as plt

from quorker_sim.campaign.shrink import ShrinkStep
from quorker_sim.experiments.experiment import Run
from quorker_sim.experiments.lease_skew import LEASE_MS, LeaseTime, Overlap, bound_ms
from quorker_sim.mutants.hunt import hunt
from quorker_sim.mutants.mutant import Mutant
from quorker_sim.stories.spans import StorySpan, spans_of
from quorker_sim.stories.story import EventKind, StoryEvent
from quorker_sim.world.kernel import MS

Drawing: TypeAlias = Any
"""A figure or its axes. The annotations of matplotlib are incomplete."""
_plot: Any = plt
TERM_COLOURS: Final = ("#4c78a8", "#f58518", "#54a24b", "#b279a2", "#eeca3b", "#72b7b2", "#ff9da6", "#9d755d")
ROLE_HEIGHTS: Final = {"leader": 0.62, "candidate": 0.4, "pre-candidate": 0.4}
FOLLOWER_HEIGHT: Final = 0.18
FAULT_COLOUR: Final = "#d62728"
MESSAGE_COLOURS: Final = {"pre-vote": "#9467bd", "vote": "#008080", "log entry or heartbeat": "#888888"}
MESSAGES_MAX: Final = 1_500  # A figure with more arrows would be unreadable.


def members_over_time(
    run: Run, begin_ms: float = 0, end_ms: float | None = None, *, messages: bool = False
) -> Drawing:
    """Plot one row for each member, in which the color shows its term and the height its role.

    Gaps are crashes, red bands faults, dots commits. `messages` adds arrows.
    """
    last_ns = run.events[-1].at_ns if run.events else 0
    window = (int(begin_ms * MS), last_ns if end_ms is None else int(end_ms * MS))
    lanes = {f"n{node}": position for position, node in enumerate(reversed(run.case.nodes))}
    _, axes = _plot.subplots(figsize=(11, 0.9 * len(lanes) + 1.2))
    for span in spans_of(run.story):
        _draw_span(axes, span, lanes, window)
    commits = [event for event in run.events if event.kind is EventKind.COMMIT and event.lane in lanes]
    times, rows = [event.at_ns / MS for event in commits], [lanes[event.lane] - 0.32 for event in commits]
    axes.plot(times, rows, ".", color="black", markersize=3, zorder=4, label="commit")
    if messages:
        _draw_messages(axes, run.events, lanes, window)
    axes.set(
        xlim=(window[0] / MS, window[1] / MS), ylim=(-0.6, len(lanes) - 0.4), xlabel="simulated time, ms"
    )
    axes.set_yticks(list(lanes.values()), list(lanes))
    axes.set_title(f"{run.scenario.name}, seed {run.case.seed}")
    handles, labels = axes.get_legend_handles_labels()
    legend = dict(sorted(zip(labels, handles, strict=True), key=lambda entry: entry[0]))
    style = {"loc": "upper left", "bbox_to_anchor": (1, 1), "frameon": False, "alignment": "left"}
    axes.legend(
        legend.values(), legend, title="thick bar: leader\nmedium: candidate\nthin: follower", **style
    )
    _tidy_axes(axes)
    return axes


def _draw_span(axes: Drawing, span: StorySpan, lanes: dict[str, int], window: tuple[int, int]) -> None:
    begin, end = max(span.from_ns, window[0]), min(span.to_ns, window[1])
    if begin >= end:
        return
    bar = [(begin / MS, (end - begin) / MS)]
    if span.kind == "fault":
        axes.axvspan(begin / MS, end / MS, color=FAULT_COLOUR, alpha=0.10, linewidth=0, label="fault")
        axes.text(begin / MS, len(lanes) - 0.5, f" {span.text}", fontsize=7, color=FAULT_COLOUR, va="center")
    elif span.kind == "life" and span.lane in lanes:
        height = ROLE_HEIGHTS.get(span.text, FOLLOWER_HEIGHT)
        colour = TERM_COLOURS[span.term % len(TERM_COLOURS)]
        position = lanes[span.lane] - height / 2
        axes.broken_barh(bar, (position, height), color=colour, zorder=2, label=f"term {span.term:2}")
        if span.text == "leader":
            style = {"color": "white", "fontsize": 9, "va": "center", "zorder": 5}
            axes.text(begin / MS, lanes[span.lane], f" term {span.term}", **style)
    elif span.kind == "frozen" and span.lane in lanes:
        axes.broken_barh(
            bar,
            (lanes[span.lane] - 0.35, 0.7),
            hatch="///",
            facecolor="none",
            edgecolor="grey",
            label="frozen",
        )


def _draw_messages(
    axes: Drawing, events: Sequence[StoryEvent], lanes: dict[str, int], window: tuple[int, int]
) -> None:
    sent = {event.number: event for event in events if event.kind is EventKind.SEND and event.lane in lanes}
    for purpose, colour in MESSAGE_COLOURS.items():
        axes.plot([], [], color=colour, label=f"message: {purpose}")  # arrows have no legend entries
    drawn = 0
    for event in events:
        causes = [sent[cause] for cause in event.causes if cause in sent]
        if event.kind is not EventKind.DELIVER or event.lane not in lanes or not causes:
            continue
        if window[0] <= causes[0].at_ns and event.at_ns <= window[1] and drawn < MESSAGES_MAX:
            drawn += 1
            start = (causes[0].at_ns / MS, lanes[causes[0].lane])
            arrow = {"arrowstyle": "->", "color": MESSAGE_COLOURS[_purpose(causes[0])]}
            axes.annotate("", (event.at_ns / MS, lanes[event.lane]), start, arrowprops=arrow, zorder=3)


def _purpose(sent: StoryEvent) -> str:
    """Return the key of `MESSAGE_COLOURS` for a request or its response."""
    if "Vote" not in str(sent.details.get("message")):
        return "log entry or heartbeat"
    return "pre-vote" if "would" in sent.text else "vote"


def overlaps(rows: Iterable[Overlap]) -> Drawing:
    """Plot how long two processes both believed that they held a job, against wall clock skew.
    Lines show the theoretical maximum."""
    found = list(rows)
    _, axes = _plot.subplots(figsize=(8, 4.2))
    skews = sorted({row.skew_ms for row in found})
    for lease_time, colour in ((LeaseTime.SUBMITTER, "#d62728"), (LeaseTime.LOG, "#2ca02c")):
        mine = [row for row in found if row.lease_time is lease_time]
        measured = [row.overlap_ms for row in mine]
        axes.plot(
            [row.skew_ms for row in mine],
            measured,
            "o",
            color=colour,
            alpha=0.5,
            label=f"{lease_time} time: measured",
        )
        bounds = [bound_ms(lease_time, skew) for skew in skews]
        axes.plot(skews, bounds, color=colour, label=f"{lease_time} time: upper bound")
    axes.set(
        xlabel="skew of the worker's wall clock, ms",
        ylabel="time with two holders, ms",
        title=f"A lease of {LEASE_MS} ms",
    )
    axes.legend()
    _tidy_axes(axes)
    return axes


def detection(found: dict[str, Sequence[int | None]]) -> Drawing:
    """Plot, for each bug, the share of searches that had found it after a number of runs. None
    stands for a search that failed."""
    _, axes = _plot.subplots(figsize=(8, 4.2))
    for name, runs in found.items():
        reached = sorted(count for count in runs if count is not None)
        shares = [(position + 1) / len(runs) for position in range(len(reached))]
        axes.step([1, *reached], [0.0, *shares], where="post", label=name)
    axes.set(xlabel="runs", ylabel="share of searches that found it", ylim=(0, 1.02), xscale="log")
    axes.legend()
    _tidy_axes(axes)
    return axes


def sizes(steps: Sequence[ShrinkStep]) -> Drawing:
    """Plot how a failing case shrank: its remaining faults, operations, members, clients and
    changed settings, against the runs tried."""
    _, axes = _plot.subplots(figsize=(8, 3.2))
    runs = [step.runs for step in steps]
    for position, name in enumerate(
        ("faults and traps", "operations", "members", "clients", "changed settings")
    ):
        axes.step(runs, [step.size[position] for step in steps], where="post", label=name)
    axes.set(xlabel="runs tried", ylabel="number remaining")
    axes.legend()
    _tidy_axes(axes)
    return axes


def searches(mutant: Mutant, count: int = 10, runs_max: int = 60) -> list[int | None]:
    """Return how many runs each of several searches for a planted bug took."""
    found = [hunt(mutant, runs_max, number * runs_max) for number in range(count)]
    return [each.runs if each.violation else None for each in found]


def _tidy_axes(axes: Drawing) -> None:
    for side in ("top", "right"):
        axes.spines[side].set_visible(False)
