"""Counts the jobs that match a search, also by their state, task, queue, tags and error."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from quorker.admin.rows import JobRow
from quorker.admin.search import JobSearch, search_page
from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.queries.search import ROWS_MAX

VALUES_OF_ROW: Final[Mapping[str, Callable[[JobRow], Sequence[str]]]] = {
    "state": lambda row: (row.state or "",),
    "task": lambda row: (row.task,),
    "queue": lambda row: (row.queue,),
    "tag": lambda row: row.tags,
    "error": lambda row: (row.error or ())[:1],
}


@dataclass(frozen=True, slots=True)
class JobCounts:
    """The numbers of matching jobs, by property and value. Rare values may be missing.
    `is_complete` is false if the time ran out before all jobs were examined."""

    by: Mapping[str, Counter[str]]
    is_complete: bool

    @property
    def total(self) -> int:
        return self.by["state"].total()


def count_jobs(search: JobSearch, is_over: Callable[[], bool], *also_by: str) -> Operation[JobCounts]:
    """Count the matching jobs by state and by each property in `also_by`. Counting begins with the
    newest jobs, and stops early when `is_over()` returns true."""
    found: dict[str, Counter[str]] = {name: Counter() for name in ("state", *also_by)}
    if search.is_filtered_here:
        return (yield from _count_rows(search, is_over, found))
    query_args, after = {**search.query_args(), "count_by": tuple(found)}, None
    while True:
        try:
            page = yield QueryRequest("search_jobs", {**query_args, "after": after})
        except (InvalidInput, Rejected):  # a member of 0.1.0
            return (yield from _count_rows(search, is_over, found))
        for name, counts in page["counts"].items():
            found[name].update(counts)
        after = page["next"]
        if after is None or is_over():
            return JobCounts(found, after is None)


def _count_rows(
    search: JobSearch, is_over: Callable[[], bool], found: Mapping[str, Counter[str]]
) -> Operation[JobCounts]:
    after = ""
    while True:
        rows, after = yield from search_page(search, ROWS_MAX, after, is_over=is_over)
        for row in rows:
            for name, counter in found.items():
                counter.update(VALUES_OF_ROW[name](row))
        if not after or is_over():
            return JobCounts(found, not after)
