"""Counts the jobs that end, in total, by day and by hour. The counters have Hangfire's names."""

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final

from quorker_core.jobs.records.lifecycle import DELETED, FAILED, SUCCEEDED
from quorker_core.jobs.tables import Tables

HOUR_MS: Final = 3600 * 1000
DAY_TTL_MS: Final = 31 * 24 * HOUR_MS
HOUR_TTL_MS: Final = 24 * HOUR_MS
LAST_HOUR: Final = 253402300799999 // HOUR_MS  # the last hour of the year 9999
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
COUNTED: Final = {SUCCEEDED: "stats:succeeded", FAILED: "stats:failed", DELETED: "stats:deleted"}


@lru_cache(maxsize=4)
def bucket_names(hour: int) -> tuple[str, str]:
    """Return (`yyyy-MM-dd`, `yyyy-MM-dd-HH`) of an hour since the epoch, UTC."""
    day = EPOCH + timedelta(hours=min(hour, LAST_HOUR))
    return day.strftime("%Y-%m-%d"), day.strftime("%Y-%m-%d-%H")


def count_ended(tables: Tables) -> None:
    """Add the jobs that ended in this log entry to the counters. A job that leaves Succeeded or
    Deleted is subtracted from that state's total."""
    counters = tables.collections.counters
    ended = tables.ended_counts
    left = tables.left_counts
    day, hour = bucket_names(tables.wt // HOUR_MS)
    for state, key in COUNTED.items():
        if state not in ended and state not in left:
            continue
        entered = ended.get(state, 0)
        change = entered - left.get(state, 0)
        if change:
            counters.add(key, change)
        if entered:
            counters.add(f"{key}:{day}", entered, _whole_hours(tables.lt + DAY_TTL_MS))
            counters.add(f"{key}:{hour}", entered, _whole_hours(tables.lt + HOUR_TTL_MS))
    ended.clear()
    left.clear()


def _whole_hours(lt: int) -> int:
    """Round a log time up to an hour, so that a counter's expiry does not move with every job."""
    return -(-lt // HOUR_MS) * HOUR_MS
