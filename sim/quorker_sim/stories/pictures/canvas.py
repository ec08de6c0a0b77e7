"""Provides what all pictures share: the figure, the colors, and text that is never read as
markup."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from importlib import import_module
from io import BytesIO
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_sim.stories.events import EventKind, StoryEvent, is_process
from quorker_sim.stories.spans import StorySpan, struck_by
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import LONG_RUN_NS
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.units import MS, SECOND

Drawing: TypeAlias = Any
"""A figure or its axes. The annotations of matplotlib are incomplete."""

WIDTH: Final = 9.0  # of the axes, in inches
DPI: Final = 96
FONT: Final = 9
CHAR_INCHES: Final = 0.072  # the average width of a character
LABEL_CHARS_MAX: Final = 110
IN_SECONDS_NS: Final = 5 * SECOND  # A shorter time axis has milliseconds.
TARGETS_MAX: Final = 4  # that the label of a fault names

FORMATS: Final = (".png", ".svg", ".pdf")
INK = "#22272e"
GREY = "#6b7280"
PALE = "#e5e7eb"
RED = "#c62828"
GREEN = "#2e7d32"
BLUE = "#2f62a8"
AMBER = "#b45309"
TERM_COLORS: Final = ("#0f766e", "#6b7280", BLUE, "#d9730d", "#7c4dab", "#4d7c0f", "#b83280", "#8a5a2b")


class Picture:
    """Holds one picture of a run. A notebook shows it as the output of a cell."""

    figure: Drawing
    """The matplotlib `Figure`, which you can change before you show or save the picture."""

    def __init__(self, title: str) -> None:
        try:
            self.figure = import_module("matplotlib.figure").Figure(dpi=DPI, facecolor="white")
        except ImportError:
            raise ImportError("pictures of a run need matplotlib: pip install matplotlib") from None
        self._title = title

    def __repr__(self) -> str:
        return f"<picture: {printable(self._title)}>"

    def save(self, path: str | Path) -> None:
        """Write the picture to a file whose name ends with .png, .svg or .pdf."""
        if Path(path).suffix.lower() not in FORMATS:
            raise InvalidInput(
                f"cannot save a picture as {str(path)!r}: end the name with {', '.join(FORMATS)}"
            )
        self.figure.savefig(path, dpi=DPI, bbox_inches="tight")

    def png(self) -> bytes:
        """Return the picture in the PNG format."""
        file = BytesIO()
        self.figure.savefig(file, format="png", dpi=DPI, bbox_inches="tight")
        return file.getvalue()

    _repr_png_ = png


def axes_of(figure: Drawing, title: str, rows: float, row_inches: float) -> Drawing:
    """Return bare axes that fill the figure, with y from 0 at the top to `rows` at the bottom."""
    figure.set_size_inches(WIDTH, rows * row_inches)
    axes = figure.add_axes((0, 0, 1, 1), facecolor="white")
    axes.set(ylim=(rows, 0), xticks=[], yticks=[])
    axes.spines[:].set_visible(False)
    write(axes, 0, 0, title, (0, 8), xycoords=("axes fraction", "data"), va="bottom", size=11, weight="bold")
    return axes


def time_axis(axes: Drawing, begin_ns: int, end_ns: int) -> float:
    """Make x the time in milliseconds, and return how many of them a character is wide."""
    axes.set_xlim(begin_ns / MS, end_ns / MS)
    axes.xaxis.set_major_locator(import_module("matplotlib.ticker").MaxNLocator(8, steps=(1, 2, 5, 10)))
    is_long = end_ns >= LONG_RUN_NS or end_ns - begin_ns >= IN_SECONDS_NS
    axes.xaxis.set_major_formatter(_seconds_text if is_long else "{x:,.10g} ms")
    axes.spines["bottom"].set(visible=True, color=GREY)
    axes.tick_params(colors=GREY, labelsize=FONT)
    return (end_ns - begin_ns) / MS / WIDTH * CHAR_INCHES


def _seconds_text(ms: float, _position: int) -> str:
    return f"{ms / 1000:,.10g} s"


def printable(text: str, chars_max: int = LABEL_CHARS_MAX) -> str:
    """Return the text as one short line, with escapes for control characters."""
    text = "".join(char if char.isprintable() else repr(char)[1:-1] for char in text[: chars_max + 1])
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def write(
    axes: Drawing, x: float, y: float, text: str, points: tuple[float, float] = (0, 0), **style: object
) -> None:
    """Write a text, moved by `points`. matplotlib would read "$" as the start of a formula."""
    usual = {"color": INK, "size": FONT, "va": "center", "zorder": 9, "annotation_clip": False}
    plain = {"parse_math": False, "usetex": False, "textcoords": "offset points"}
    axes.annotate(printable(text), (x, y), points, **(usual | style | plain))


def write_left(axes: Drawing, y: float, text: str, **style: object) -> None:
    """Write the name of a row to the left of the axes."""
    write(axes, 0, y, text, (-8, 0), xycoords=("axes fraction", "data"), ha="right", **style)


def box(axes: Drawing, left: float, right: float, y: float, height: float, **style: object) -> None:
    axes.broken_barh([(left, right - left)], (y - height / 2, height), **({"linewidth": 0} | style))


def arrow(axes: Drawing, start: tuple[float, float], end: tuple[float, float], color: str) -> None:
    style = {"arrowstyle": "-|>", "color": color, "shrinkA": 0, "shrinkB": 0, "mutation_scale": 11}
    axes.annotate("", end, start, arrowprops=style, zorder=5)


def legend(axes: Drawing, *, below_points: float = 22, columns: int = 6) -> None:
    """List everything that was drawn with a `label`, below the axes."""
    handles, labels = axes.get_legend_handles_labels()
    unique = dict(zip(labels, handles, strict=True))
    below = -below_points / 72 / axes.figure.get_figheight() / axes.get_position().height
    style = {"frameon": False, "fontsize": FONT, "labelcolor": INK, "borderpad": 0, "borderaxespad": 0}
    if unique:
        place = {"loc": "upper left", "bbox_to_anchor": (0, below)}
        for text in axes.legend(unique.values(), unique, ncols=columns, **place, **style).texts:
            text.set_parse_math(False)  # A label may be the name of a task.


def name_lanes(figure: Drawing, client_lane: str) -> None:
    """Say below a finished picture what the story calls the lanes that the picture names."""
    shown = " ".join(label.get_text() for axes in figure.axes for label in axes.texts)
    lanes = sorted(map(ProcessId, re.findall(r"\w+", shown)))
    first = {
        "member": next((each for each in lanes if each.is_member), None),
        "worker": next((each for each in lanes if each.is_client), None),
    }
    pairs = [
        f"{lane} is the client" if lane == client_lane else f"{lane} is {word} {lane.number}"
        for word, lane in first.items()
        if lane
    ]
    if pairs:
        bottom = figure.get_tightbbox().y0 / figure.get_figheight()
        key = f"In the story, {', and '.join(pairs)}."
        figure.text(1, bottom, key, ha="right", va="top", size=FONT - 1, color=GREY)


def term_color(term: int) -> str:
    return TERM_COLORS[term % len(TERM_COLORS)]


def tint(color: str, strength: float) -> tuple[float, ...]:
    """Return the color mixed with white."""
    return tuple(1 - strength * (1 - part / 255) for part in bytes.fromhex(color[1:]))


def fitting(texts: Iterable[str], chars: float) -> str:
    """Return the first text that fits into a width of `chars` characters, or ""."""
    return next((text for text in texts if len(text) + 1 <= chars), "")


def ms_text(at_ns: float) -> str:
    return f"{round(at_ns / MS, 1):,.10g} ms"


def violation_in(story: Story) -> StoryEvent | None:
    return next((event for event in reversed(story.events) if event.kind is EventKind.VIOLATION), None)


def checked_end(story: Story, begin_ns: int, end_ns: int | None) -> int:
    """Return the last instant of a picture. Raises `InvalidInput` for times outside the run."""
    last_ns = story.events[-1].at_ns
    end_ns = max(last_ns, 1) if end_ns is None else end_ns
    if begin_ns >= end_ns or begin_ns > last_ns:
        raise InvalidInput(
            f"nothing happens from {ms_text(begin_ns)} to {ms_text(end_ns)}: "
            f"choose a time within the run, which ends at {ms_text(last_ns)}"
        )
    return end_ns


def within(spans: Iterable[StorySpan], begin_ns: int, end_ns: int) -> list[StorySpan]:
    """Return the part of each span that lies between two instants."""
    return [
        replace(span, from_ns=max(span.from_ns, begin_ns), to_ns=min(span.to_ns, end_ns))
        for span in spans
        if span.from_ns <= end_ns and span.to_ns > begin_ns
    ]


def process_name(story: Story, lane: str) -> str:
    """Return what a scenario's story calls a lane. Other runs keep the names of their lanes."""
    if not story.ledger or not is_process(lane):
        return lane
    if lane == story.client_lane:
        return "the client"
    process = ProcessId(lane)
    return f"{'member' if process.is_member else 'worker'} {process.number}"


def faults_among(story: Story, spans: Sequence[StorySpan]) -> Iterator[StorySpan]:
    """Yield the faults that had an effect, with short names. A picture shows their duration, which
    for a SIGTERM includes the time that the process needs to shut down."""
    for span in spans:
        event = story[span.number]
        if span.kind != "fault" or "missed" in event.details:
            continue
        details = event.details
        kind = "crash" if details["fault"] == "trap" else details.get("word", details["fault"])
        names = [process_name(story, lane) for lane in struck_by(event)]
        targets = ", ".join(names) if len(names) <= TARGETS_MAX else f"{len(names)} processes"
        targets = str(details.get("task", targets))
        stopped_ns = [each.to_ns for each in spans if each.kind == "stopping" and each.number == span.number]
        yield replace(span, text=f"{kind} {targets}".rstrip(), to_ns=max([span.to_ns, *stopped_ns]))


def members_in(story: Story) -> list[str]:
    """Return the lanes of the members, or else of a user's programs. Raises `InvalidInput` if there
    are none."""
    lanes = {event.process for event in story.events if event.kind is EventKind.START}
    found = sorted(lane.number for lane in lanes if lane.is_member)
    if not lanes:
        raise InvalidInput("this run has no members to draw: a run with [store] tests one job store alone")
    return [member_id(number) for number in found] or sorted(lanes)
