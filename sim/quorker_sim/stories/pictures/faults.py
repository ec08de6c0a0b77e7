"""Draws the faults of a run as labelled bands, in rows at the top of a picture."""

from collections.abc import Iterable
from typing import Final

from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.spans import StorySpan
from quorker_sim.world.units import MS

FAULT_ROWS_MAX: Final = 6


def fault_rows(faults: Iterable[StorySpan], window_ns: int) -> list[list[StorySpan]]:
    """Put each fault into the first row in which its label is free, or without a label into the
    last row. `window_ns` is the time that the picture is wide."""
    char_ns = window_ns / c.WIDTH * c.CHAR_INCHES
    rows: list[list[StorySpan]] = []
    free_from: list[float] = []
    for span in faults:
        row = next((row for row, at_ns in enumerate(free_from) if at_ns <= span.from_ns), len(rows))
        if row == len(rows):
            rows.append([])
            free_from.append(0)
        if row == FAULT_ROWS_MAX:
            span.text = ""
        else:
            free_from[row] = max(span.to_ns, span.from_ns + (len(span.text) + 2) * char_ns)
        rows[row].append(span)
    return rows


def draw_faults(axes: c.Drawing, rows: list[list[StorySpan]], height: float) -> None:
    """Draw the rows from y = 0 on, each with this height."""
    for row, spans in enumerate(rows):
        y = (row + 0.5) * height
        for span in spans:
            left = span.from_ns / MS
            right = span.to_ns / MS
            c.box(axes, left, right, y, 0.85 * height, color=c.tint(c.RED, 0.16), linewidth=1)
            c.write(axes, left, y, span.text, (4, 0), color=c.RED)
    if rows:
        c.write_left(axes, height / 2, "faults", color=c.RED)
