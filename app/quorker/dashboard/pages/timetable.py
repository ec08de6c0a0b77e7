"""Describes when recurring jobs run: in words, on an axis, and when the clocks change."""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final

from quorker.admin.text import exact_duration_text, in_words
from quorker.recurring import coming_slots, zone_of
from quorker_core.jobs.queries.rows import RecurringRow
from quorker_core.jobs.schedules.cron import BadSchedule, next_clock_change, slots

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
APART_MS: Final = 10 * MINUTE_MS  # Ticks that are closer than this would touch.
YEAR_MS: Final = 366 * DAY_MS
# Only intervals that divide an hour are regular.
EACH_MINUTES: Final = re.compile(r"\*/(2|3|4|5|6|10|12|15|20|30)( \*){4}")


def schedule_words(row: RecurringRow) -> str:
    """Return when a recurring job runs, in words."""
    if found := EACH_MINUTES.fullmatch(row.cron):
        return f"Every {found[1]} minutes"
    return in_words(row) or row.cron or f"Every {exact_duration_text(row.every_ms)}"


def axis_start(now_wt: int) -> int:
    """Return the start of the current hour. An axis that begins there does not move."""
    return now_wt // HOUR_MS * HOUR_MS


def day_ticks(row: RecurringRow, now_wt: int) -> list[int]:
    """Return the positions of a recurring job's coming runs on the 24-hour axis, in minutes from
    its start. Runs less than ten minutes apart share one position."""
    start = axis_start(now_wt)
    if row.paused or row.error:
        return []
    if row.every_ms:
        coming = coming_slots(row, 1, now_wt)
        first = round(coming[0].timestamp() * 1000) if coming else start + DAY_MS
        step = row.every_ms * -(-APART_MS // row.every_ms)
        found = tuple(range(first, start + DAY_MS, step))
    else:
        try:
            found = _cron_ticks(row.cron, row.zone, start)
        except BadSchedule:  # This machine does not know the time zone.
            return []
    begin_wt, end_wt = max(now_wt, row.start_wt or 0), row.end_wt or start + DAY_MS
    return [(slot - start) // MINUTE_MS for slot in found if begin_wt <= slot <= end_wt]


@lru_cache(maxsize=1000)  # a frequent schedule takes some 10 ms
def _cron_ticks(cron: str, zone: str, start: int) -> tuple[int, ...]:
    found: list[int] = []
    after = start - 1
    while slot := slots(cron, zone, after, start + DAY_MS - 1, 1):
        found += slot
        after = slot[0] + APART_MS - 1
    return tuple(found)


def clock_warning(row: RecurringRow, now_wt: int) -> tuple[datetime, str] | None:
    """Return the day and the effect of the next clock change that moves or repeats a run. Return
    None if there is no such change, and for intervals and hourly schedules."""
    parts = row.cron.split()
    if row.error or len(parts) < 5 or parts[-4].startswith("*"):
        return None
    after = max(now_wt, row.start_wt or 0)
    until_wt = min(now_wt + YEAR_MS, row.end_wt or now_wt + YEAR_MS)
    try:
        while change := next_clock_change(row.zone, after, until_wt):
            if text := _effect(row, *change):
                return datetime.fromtimestamp(change[0] / 1000, zone_of(row)), text
            after = change[0]
    except BadSchedule:
        pass
    return None


def _effect(row: RecurringRow, at_wt: int, forward_ms: int) -> str:
    """Describe what happens to the runs in the hour that a clock change skips or repeats."""
    zone = zone_of(row)
    before = datetime.fromtimestamp(at_wt / 1000 - 1, zone).replace(tzinfo=None) + timedelta(seconds=1)
    shown_wt = round((before - datetime(1970, 1, 1)).total_seconds() * 1000)
    begin_wt = shown_wt if forward_ms > 0 else shown_wt + forward_ms
    due = slots(row.cron, "UTC", begin_wt - 1, begin_wt + abs(forward_ms) - 1, 1)
    if not due:
        return ""
    time = f"{datetime(1970, 1, 1) + timedelta(milliseconds=due[0]):%H:%M}"
    if forward_ms > 0:
        runs_at = datetime.fromtimestamp(at_wt / 1000, zone)
        return f"runs at {runs_at:%H:%M}. Clocks go forward, so {time} does not exist that day."
    runs = slots(row.cron, row.zone, at_wt + forward_ms - 1, at_wt - forward_ms - 1, 1000)
    shown = [datetime.fromtimestamp(slot / 1000, zone).strftime("%H:%M") for slot in runs]
    times = "once" if shown.count(time) == 1 else "twice"
    return f"runs {times}. Clocks go back, so {time} comes twice that day."
