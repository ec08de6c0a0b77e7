"""Lists the jobs that wait for a retry, and groups them by task and error.

The store has an index of the scheduled jobs that have failed before. Not all of them wait for a
retry, because a job may have been postponed since. This module reads that index in small pages, and
leaves such jobs out. If the index is long, evenly spaced pages stand for the rest.
"""

from collections import defaultdict
from collections.abc import Sequence
from math import ceil
from typing import Annotated, Final

from quorker.admin import reads
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.records import Page
from quorker.values.checks import shortened
from quorker_core.jobs.queries.rows import JobSummaryRow, ReplyRow
lazy from quorker.admin.search import is_retrying
lazy from quorker.admin.search_language import RETRYING, with_term

EXAMINED_MAX: Final = 2_000
ROWS_AT_A_TIME: Final = 100
MESSAGE_CHARS: Final = 300


class RetryGroup(ReplyRow):
    """The jobs of one task that wait for a retry after one type of error."""

    task: str
    error: str
    message: Annotated[str, "The message of one of the errors."]
    jobs: int
    search: Annotated[str, "The search for exactly these jobs."]


class RetryGroups(ReplyRow):
    """All groups of retries, the largest first."""

    groups: Sequence[RetryGroup]
    total: int
    is_exact: Annotated[bool, "False if the numbers are estimates, and small groups may be missing."]


def retry_page(limit: int, after: str = "") -> Operation[Page[JobSummaryRow]]:
    """Return the jobs that wait for a retry, the next one first. Any page may be short."""
    page = yield from reads.retry_jobs(limit, after)
    return Page((yield from _retries_among(page.items)), page.after)


def retry_groups(*, exact: bool = False) -> Operation[RetryGroups]:
    """Count the retries by task and error. Without `exact`, read at most `EXAMINED_MAX` jobs."""
    indexed = (yield from reads.statistics())["retries"]
    is_exact = exact or indexed <= EXAMINED_MAX
    step = ROWS_AT_A_TIME if is_exact else -(-indexed * ROWS_AT_A_TIME // EXAMINED_MAX)
    counts = defaultdict[tuple[str, str], float](float)
    messages = dict[tuple[str, str], str]()
    for start in range(0, indexed, step):
        reply = yield QueryRequest("retry_jobs", {"start": start, "count": ROWS_AT_A_TIME})
        for row in (yield from _retries_among([*map(JobSummaryRow.of, reply)])):
            error, message = row.error or ("", "")
            counts[row.task, error] += max(1, min(step, indexed - start) / ROWS_AT_A_TIME)
            messages[row.task, error] = message
    groups = [_group(*key, messages[key], round(counts[key])) for key in sorted(counts)]
    groups.sort(key=lambda group: -group.jobs)
    return RetryGroups(groups=groups, total=round(sum(counts.values())), is_exact=is_exact)


def is_rough(jobs: int, found: RetryGroups) -> bool:
    """Return whether an estimate may rest on a single page, and so be many times too high."""
    return not found.is_exact and jobs <= ceil(found.total * ROWS_AT_A_TIME / EXAMINED_MAX)


def retries_text(found: RetryGroups) -> str:
    """Return text such as `379 waiting for a retry`, or "" if there are no retries."""
    return f"{'' if found.is_exact else 'about '}{found.total} waiting for a retry" if found.total else ""


def _retries_among(rows: Sequence[JobSummaryRow]) -> Operation[tuple[JobSummaryRow, ...]]:
    found: list[JobSummaryRow] = []
    for row in rows:
        found += [row] if (yield from is_retrying(row)) else []
    return tuple(found)


def _group(task: str, error: str, message: str, jobs: int) -> RetryGroup:
    of_task = with_term(f"state:{RETRYING}", "task", task)
    search = with_term(of_task, "exception", error) if error else f'{of_task} exception:""'
    return RetryGroup(
        task=task, error=error, message=shortened(message, MESSAGE_CHARS), jobs=jobs, search=search
    )
