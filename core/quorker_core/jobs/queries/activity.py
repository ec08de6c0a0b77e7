"""Reads recent activity: counts of finished jobs for charts, and the jobs that wait for a retry."""

from collections import Counter
from typing import Annotated, Final

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import StateName, Token
from quorker_core.jobs.commands.new_job import PLACEHOLDER_TASK
from quorker_core.jobs.queries.form import EXAMINED_BYTES_MAX, Count, Start, page_end, query
from quorker_core.jobs.queries.jobs import summary
from quorker_core.jobs.queries.rows import ActivityPage, JobSummaryRow
from quorker_core.jobs.records.lifecycle import RESTORED
from quorker_core.jobs.tables import Tables

EXAMINED_MAX: Final = 2_000


def activity(
    tables: Tables,
    state: StateName,
    step_ms: Annotated[int, bounds.whole("step_ms", 1, bounds.DURATION_MAX)] = 60_000,
    since_wt: Annotated[int, bounds.whole("since_wt", 0, bounds.INSTANT_MAX)] = 0,
    above: Token = 0,
    below: Token = bounds.INT64_MAX,
) -> ActivityPage:
    """Count the jobs that entered `state` at `since_wt` or later, newest first.

    The store numbers every change of state. Only changes between `above` and `below` (both
    exclusive) are counted, up to `EXAMINED_MAX` jobs or `EXAMINED_BYTES_MAX` bytes. A job that was
    restored to its state is left out, because it has not failed again.
    """
    listing = tables.index.states.get(state)
    counts = Counter[tuple[int, str, str]]()
    newest = 0
    following = None
    reached_wt = 0
    bytes_left = EXAMINED_BYTES_MAX
    for examined, (number, job_id) in enumerate(listing.before(below) if listing else ()):
        newest = max(newest, number)
        job = tables.jobs[job_id]
        at_wt = job.current.at_wt if job.current else 0
        if number <= above or at_wt < since_wt:
            break
        if examined == EXAMINED_MAX or bytes_left <= 0:
            following = number + 1
            reached_wt = at_wt
            break
        bytes_left -= job.size
        is_restored = job.current is not None and job.current.reason == RESTORED
        if job.spec.task != PLACEHOLDER_TASK and not is_restored:
            counts[at_wt - at_wt % step_ms, job.spec.task, job.spec.queue] += 1
    rows = [(*key, jobs) for key, jobs in counts.items()]
    return ActivityPage(counts=rows, newest=newest, next=following, reached_wt=reached_wt)


def retry_jobs(tables: Tables, start: Start = 0, count: Count = 20) -> list[JobSummaryRow]:
    """Return the scheduled jobs that have failed before, the soonest first."""
    rows = tables.index.retries.page(start, page_end(start, count))
    return [summary(tables.jobs[job_id]) for _, _, job_id in rows]


QUERIES: Final = {each.__name__: query(each) for each in (activity, retry_jobs)}
