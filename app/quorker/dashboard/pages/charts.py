"""Draws bar charts of finished jobs. Successes and failures are stacked on one scale."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from quorker.admin.activity import ALL_JOBS, DAY_MS, HOUR_MS, Interval, Series, Subject, Window, read_totals
from quorker.dashboard.routing import SiteRequest
from quorker_core.errors import InvalidInput

HEIGHT: Final = 120  # This is the height of a chart, in pixels.
BAR_HEIGHT_MIN: Final = 1.5  # One failure must be visible beside many successes.


@dataclass(frozen=True, slots=True)
class Period:
    """Describes the period that a chart covers. `bar` is the name of the interval that one bar
    stands for, and every `tick`-th bar has a label."""

    title: str
    bar: str
    window: Window
    tick: int

    @property
    def is_daily(self) -> bool:
        return self.window.step_ms >= DAY_MS


LIVE: Final = Period("Last 5 minutes", "5 seconds", Window(5_000, 60), tick=12)
BY_MINUTE: Final = Period("Last hour", "one minute", Window(60_000, 60), tick=15)
BY_HOUR: Final = Period("Last 24 hours", "one hour", Window(HOUR_MS, 24), tick=6)
TOTALS: Final = {
    "hour": BY_HOUR,
    "day": Period("Last 28 days", "one day", Window(DAY_MS, 28), tick=7),
    "week": Period("Last 4 weeks", "one week", Window(7 * DAY_MS, 4), tick=1),
}
"""These are the periods that a user can choose for the chart on the overview page."""
RECENT: Final = {"minute": BY_MINUTE, "hour": BY_HOUR}
"""These are the periods that a user can choose for the chart on the page of a task or a queue."""


@dataclass(frozen=True)
class Chart:
    """Holds the time series of one bar chart, and computes the chart's scale."""

    period: Period
    series: Series

    @cached_property
    def top(self) -> int:
        """The end of the vertical axis: a round number whose half is a whole number."""
        most = max((each.succeeded + each.failed for each in self.series.intervals), default=0)
        power: int = 10 ** (len(str(most)) - 1)
        return next(factor * power for factor in (2, 4, 6, 8, 10) if factor * power >= most)

    def height(self, jobs: int) -> float:
        """Return the height of a bar in pixels."""
        return max(BAR_HEIGHT_MIN, round(HEIGHT * jobs / self.top, 1)) if jobs else 0

    def has_tick(self, interval: Interval) -> bool:
        return interval.start_wt // self.period.window.step_ms % self.period.tick == 0


@dataclass(frozen=True, slots=True)
class Charts:
    """Holds the two charts at the top of a page: the live chart, and the chart of a longer period.
    `by` names that period, and is one of `periods`."""

    live: Chart
    longer: Chart
    by: str
    periods: Sequence[str]


async def read_chart(request: SiteRequest, period: Period, subject: Subject) -> Chart:
    """Return the chart of the finished jobs that are in memory, for a task, a queue or all jobs."""
    activity = await request.sources.activity.get(period.window)
    return Chart(period, activity.series(subject))


async def read_charts(request: SiteRequest, subject: Subject) -> Charts:
    """Return the two charts at the top of a page. Raises `InvalidInput` for an unknown period."""
    periods = TOTALS if subject == ALL_JOBS else RECENT
    by = request.parameter("by", next(iter(periods)))
    if by not in periods:
        raise InvalidInput(f"by is {by!r}: write {', '.join(periods)}")
    if subject == ALL_JOBS:
        longer = Chart(periods[by], await read_totals(request.connection, periods[by].window))
    else:
        longer = await read_chart(request, periods[by], subject)
    return Charts(await read_chart(request, LIVE, subject), longer, by, list(periods))
