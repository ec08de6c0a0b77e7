"""Draws the backlog of jobs over time, each job's time until its end, and the accounts of a few
jobs.

Each series is one artist of matplotlib, so that many jobs cost little more than few.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import accumulate, cycle
from operator import attrgetter
from statistics import median
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_sim.cluster.stories.accounts import Accounts
from quorker_sim.cluster.stories.job_table import JobRecord, by_task, worst_first
from quorker_sim.cluster.stories.pictures.accounts import draw_accounts
from quorker_sim.stories.pictures import canvas as c
from quorker_sim.stories.pictures.faults import draw_faults, fault_rows
from quorker_sim.stories.spans import spans_of
from quorker_sim.stories.story import Story
from quorker_sim.world.units import MS, SECOND

PANEL_INCHES: Final = 1.6
GAP_INCHES: Final = 0.55  # between the panels, for the legend of the upper one
BAR_INCHES: Final = 0.24
BARS_MAX: Final = 12
FAULT_INCHES: Final = 0.22
STAGES: Final = {"leased to a worker": c.BLUE, "waiting": "#d9a441", "called, but not yet stored": c.GREY}
TASK_COLORS: Final = (c.BLUE, "#d9730d", "#0f766e", "#7c4dab", "#b83280", "#8a5a2b")
LINEAR_RANGE: Final = 50
FEW_JOBS: Final = 300  # More jobs get smaller dots.
Period = tuple[int, int | None]
"""Has the start of a period, and its end unless it lasts to the end of the run."""


def draw_jobs(figure: c.Drawing, accounts: Accounts, title: str, begin_ns: int, end_ns: int | None) -> None:
    """Draw the time from `begin_ns` to `end_ns`."""
    story = accounts.story
    jobs = accounts.jobs
    if not jobs:
        raise InvalidInput("this run has no jobs to draw: add an `enqueue` to its `[[ops]]`")
    end_ns = c.checked_end(story, begin_ns, end_ns)
    faults = c.within(c.faults_among(story, spans_of(story)), begin_ns, end_ns)
    rows = fault_rows(faults, end_ns - begin_ns)
    top = FAULT_INCHES * len(rows) + 0.08
    present = [job for job in jobs if job.called_ns <= end_ns and job.until_ns >= begin_ns]
    barred = sorted(worst_first(present)[:BARS_MAX], key=attrgetter("called_ns"))
    bars_inches = BAR_INCHES * max(len(barred), 2)
    height = top + 2 * (PANEL_INCHES + GAP_INCHES) + bars_inches
    frame = c.axes_of(figure, f"{title}: the jobs", height, 1)
    c.time_axis(frame, begin_ns, end_ns)
    draw_faults(frame, rows, FAULT_INCHES)
    for span in faults:  # The edge keeps a short fault visible.
        frame.axvspan(span.from_ns / MS, span.to_ns / MS, color=c.tint(c.RED, 0.08), linewidth=1, zorder=0)
    backlog = _panel(frame, bars_inches + PANEL_INCHES + 2 * GAP_INCHES, "jobs that have\nnot ended")
    _draw_backlog(backlog, story, jobs)
    latency = _panel(frame, bars_inches + GAP_INCHES, "seconds from being\ndue to the end")
    _draw_latencies(
        latency, [job for job in jobs if job.due_ns is not None and begin_ns <= job.due_ns <= end_ns]
    )
    bars = _panel(frame, 0, "", bars_inches)
    draw_accounts(bars, accounts, barred, len(present))
    c.legend(backlog, below_points=4)
    c.legend(latency, below_points=4, columns=4)
    c.legend(bars, columns=3)


def _panel(frame: c.Drawing, bottom_inches: float, name: str, inches: float = PANEL_INCHES) -> c.Drawing:
    """Return transparent axes that lie on the frame, and have its times."""
    figure = frame.figure
    height = figure.get_figheight()
    axes = figure.add_axes((0, bottom_inches / height, 1, inches / height), facecolor="none")
    axes.set(xlim=frame.get_xlim(), xticks=[])
    axes.set_ylabel(name, color=c.INK, size=c.FONT)
    axes.spines[:].set_color(c.GREY)
    axes.spines[["top", "right"]].set_visible(False)
    axes.tick_params(colors=c.GREY, labelsize=c.FONT)
    return axes


def _draw_backlog(axes: c.Drawing, story: Story, jobs: Sequence[JobRecord]) -> None:
    """Draw the stages on top of each other. The periods of each stage include those below it."""
    stages: list[list[Period]] = [
        [(lease.from_ns, lease.to_ns) for job in jobs for lease in job.leases],
        [(job.stored_ns, job.ended_ns) for job in jobs],
        [(job.called_ns, job.ended_ns) for job in jobs],
    ]
    for depth, ((label, color), periods) in enumerate(zip(STAGES.items(), stages, strict=True)):
        times, counts = _open_periods(periods, story.events[-1].at_ns)
        axes.fill_between(times, counts, step="post", color=color, linewidth=0, label=label, zorder=-depth)
    axes.set_ylim(bottom=0)
    axes.locator_params(axis="y", integer=True, nbins=5)


def _open_periods(periods: Sequence[Period], last_ns: int) -> tuple[list[float], list[int]]:
    """Return the milliseconds at which the number of open periods changes, and the new numbers."""
    changes = Counter(from_ns for from_ns, _ in periods)
    changes.subtract(to_ns for _, to_ns in periods if to_ns is not None)
    times = sorted({*changes, last_ns})
    return [at_ns / MS for at_ns in times], [*accumulate(changes[at_ns] for at_ns in times)]


def _draw_latencies(axes: c.Drawing, jobs: Sequence[JobRecord]) -> None:
    """Draw a mark for each job at the time when it was due. An unended job has its time so far."""
    size = 5 if len(jobs) <= FEW_JOBS else 2
    tasks = by_task(jobs)
    for (task, of_task), color in zip(tasks.items(), cycle(TASK_COLORS)):
        outcomes = {
            ("o", "succeeded"): [job for job in of_task if job.state == SUCCEEDED],
            ("x", "given up"): [job for job in of_task if job.ended_ns and job.state != SUCCEEDED],
            ("^", "not ended, so far"): [job for job in of_task if not job.ended_ns],
        }
        for (marker, outcome), some in outcomes.items():
            if some:
                dues = [(job.due_ns or 0) / MS for job in some]
                seconds = [job.since_due_ns / SECOND for job in some]
                label = f"{c.printable(task, 30)}: {outcome}" if len(tasks) > 1 else outcome
                axes.plot(dues, seconds, marker, color=color, markersize=size, clip_on=False, label=label)
    _scale(axes, [seconds for line in axes.lines for seconds in line.get_ydata()])


def _scale(axes: c.Drawing, seconds: Sequence[float]) -> None:
    """Use a logarithmic scale if a few slow jobs would press all others against the axis."""
    if seconds and min(seconds) > 0 and max(seconds) > LINEAR_RANGE * median(seconds):
        axes.set_yscale("log")
        axes.yaxis.set_major_formatter("{x:g}")
        axes.minorticks_off()
    else:
        axes.set_ylim(0, 1.05 * axes.get_ylim()[1])
        axes.locator_params(axis="y", nbins=5)
