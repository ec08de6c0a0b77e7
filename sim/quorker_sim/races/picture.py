"""Draws the transactions of a report side by side, with the time running down."""

from itertools import cycle
from textwrap import wrap
from typing import Final

from quorker_sim.races.tally import Finding
from quorker_sim.stories.pictures import canvas as c

COLUMN_CHARS = 56
COLUMN_INCHES = 4.6
ROW_INCHES = 0.19
COLORS: Final = (c.GREEN, c.AMBER, c.GREY)


def draw_finding(figure: c.Drawing, title: str, finding: Finding) -> None:
    lanes = [*dict.fromkeys(line.who for line in finding.story if line.who)]
    colors = dict(zip(lanes, cycle(COLORS)))
    texts = [wrap(line.text, COLUMN_CHARS) for line in finding.story]
    heights = [
        len(text) + (1 if line.code else 0) + 0.6 for line, text in zip(finding.story, texts, strict=True)
    ]
    heading = f"unlike {finding.nearest}:" if finding.nearest else f"{finding.how}:"
    verdict = [heading, *finding.differences.values()]
    axes = c.axes_of(figure, title, 2 + sum(heights) + len(verdict), ROW_INCHES)
    y = 1.4
    figure.set_figwidth(len(lanes) * COLUMN_INCHES)
    axes.set_xlim(0, len(lanes))
    for x, lane in enumerate(lanes):
        c.write(axes, x + 0.02, 0.7, lane, weight="bold", color=colors[lane])
    for line, text, height in zip(finding.story, texts, heights, strict=True):
        x = lanes.index(line.who or lanes[0])
        color = c.RED if line.is_fault else colors.get(line.who, c.PALE)
        c.box(axes, x, x + 0.98, y + height / 2, height - 0.25, color=c.tint(color, 0.15))
        for row, part in enumerate(text):
            c.write(axes, x + 0.02, y + row + 0.8, part, color=c.RED if line.is_fault else c.INK)
        c.write(axes, x + 0.02, y + len(text) + 0.8, line.code, color=c.GREY, size=8)
        y += height
    for row, words in enumerate(verdict):
        c.write(axes, 0, y + row + 1, words, color=c.RED, weight="normal" if row else "bold")
