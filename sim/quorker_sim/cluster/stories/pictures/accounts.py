"""Draws the account of each of a few jobs as a bar of named parts."""

from collections.abc import Sequence
from itertools import cycle
from typing import Final

from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_sim.cluster.stories.accounts import PARTS, Accounts
from quorker_sim.cluster.stories.job_table import JobRecord
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.world.units import MS

OWN_COLORS: Final = {"attempt": c.BLUE, "lost_lease": c.RED, "leader": c.INK, "commit": c.GREY}
WAIT_COLORS: Final = ("#d9a441", "#8fc7bd", "#c3a6de", "#f0b08a", "#b5cc7a", "#e8a0c4", "#9fc3ea", "#c9b79c")
EDGE: Final = {"edgecolor": "white", "linewidth": 0.5}
VISIBLE_SHARE: Final = 0.001  # of the width. A shorter part is not drawn, so the legend does not name it.


def draw_accounts(axes: c.Drawing, accounts: Accounts, jobs: Sequence[JobRecord], of_jobs: int) -> None:
    """Draw a row for each job. They are the worst of `of_jobs` jobs."""
    accounts.prepare(jobs)
    left_ms, right_ms = axes.get_xlim()
    char_ms = (right_ms - left_ms) / c.WIDTH * c.CHAR_INCHES
    axes.set(ylim=(max(len(jobs), 1) - 0.5, -0.5), yticks=[])
    colors = dict(OWN_COLORS)
    unused = cycle(WAIT_COLORS)
    for row, job in enumerate(jobs):
        c.write_left(axes, row, f"job {job.name}")
        for part in accounts.parts_of(job):
            from_ms = max(part.from_ns / MS, left_ms)
            to_ms = min(part.to_ns / MS, right_ms)
            if to_ms - from_ms < VISIBLE_SHARE * (right_ms - left_ms):
                continue
            if part.kind not in colors:
                colors[part.kind] = next(unused)
            c.box(axes, from_ms, to_ms, row, 0.8, facecolor=colors[part.kind], **EDGE, label=PARTS[part.kind])
            texts = map(accounts.written, (part.words, part._replace(circumstance="").words, part.subject))
            text = c.fitting(texts, (to_ms - from_ms) / char_ms)
            c.write(axes, from_ms, row, text, (3, 0), color="white" if part.kind in OWN_COLORS else c.INK)
        _draw_end(axes, job, row)
    if of_jobs > len(jobs):
        axes.set_ylabel(f"the worst {len(jobs)}\nof {of_jobs} jobs", labelpad=46)


def _draw_end(axes: c.Drawing, job: JobRecord, row: int) -> None:
    left_ms, right_ms = axes.get_xlim()
    if job.ended_ns is not None and left_ms <= job.ended_ns / MS <= right_ms:
        marker, color = ("o", c.GREEN) if job.state == SUCCEEDED else ("x", c.RED)
        axes.plot(job.ended_ns / MS, row, marker, color=color, markersize=5, clip_on=False, label=job.state)
