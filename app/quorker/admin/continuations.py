"""Finds the continuations that a delete changes, for its confirmation and its answer.

When a job is deleted, the store deletes the jobs that wait for its success or failure, and the jobs
that wait for those in turn. It starts the jobs that wait for its deletion or for any end. The reply
to a delete mentions none of this, so the continuations are read before the delete. The count can
therefore be wrong about a continuation that someone adds or starts in between.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Final

from quorker.admin import reads
from quorker.admin.search import JobSearch, search_page
from quorker.client.gateway import QueryRequest
from quorker.client.operations import PAGE_ROWS, Operation
from quorker_core.jobs.queries.rows import WaitingRow
from quorker_core.jobs.records.lifecycle import AWAITING

EXAMINED_MAX: Final = 1000  # A confirmation examines at most this many matches or children.
WAITING_MAX: Final = 5000  # If a page of jobs has more continuations, their count says "at least".


@dataclass(frozen=True, slots=True)
class ContinuationCounts:
    """Counts the continuations that a delete deletes and starts. If `is_complete` is false, there
    may be more."""

    deleted: int = 0
    started: int = 0
    is_complete: bool = True

    def __add__(self, other: ContinuationCounts) -> ContinuationCounts:
        is_complete = self.is_complete and other.is_complete
        return ContinuationCounts(self.deleted + other.deleted, self.started + other.started, is_complete)

    def __str__(self) -> str:
        return f"{self.deleted}-{self.started}{'' if self.is_complete else '-more'}"

    def exceeds(self, announced: ContinuationCounts) -> bool:
        """Return whether more continuations change than a confirmation has announced."""
        return announced.is_complete and (
            self.deleted > announced.deleted or self.started > announced.started
        )

    @classmethod
    def read(cls, text: str) -> ContinuationCounts:
        """Parse the result of `str`. Any other text stands for no continuations."""
        found = re.fullmatch("([0-9]{1,15})-([0-9]{1,15})(-more)?", text)
        return cls(int(found[1]), int(found[2]), not found[3]) if found else cls()

    def text(self, *, is_done: bool = False) -> str:
        """Return text such as `also deletes 3 continuations`, or "" if no other job changes."""
        verbs = ("deleted", "started") if is_done else ("deletes", "starts")
        least = "" if self.is_complete else "at least "
        parts = [
            f"{verb} {least}{count:,} continuation{'' if count == 1 else 's'}"
            for verb, count in zip(verbs, (self.deleted, self.started), strict=True)
            if count
        ]
        if parts:
            return f"also {' and '.join(parts)}"
        return "" if self.is_complete else f"also {' or '.join(verbs)} their continuations, if any"


@dataclass(frozen=True, slots=True)
class Continuations:
    """Holds the ids of the continuations that a delete deletes and starts."""

    deleted: frozenset[str] = frozenset()
    started: frozenset[str] = frozenset()
    is_complete: bool = True


def counted(found: Collection[Continuations], selected: Collection[str] = ()) -> ContinuationCounts:
    """Count each continuation once, and leave out the jobs that the user has `selected`."""
    deleted = {job_id for each in found for job_id in each.deleted}.difference(selected)
    started = {job_id for each in found for job_id in each.started}.difference(selected)
    return ContinuationCounts(len(deleted), len(started), all(each.is_complete for each in found))


@dataclass(frozen=True, slots=True)
class WaitingJobs:
    """Holds the continuations below some jobs, by parent. If `is_complete` is false, some are
    missing."""

    children: Mapping[str, Sequence[WaitingRow]]
    is_complete: bool

    def changed_with(self, ids: Iterable[str]) -> Continuations:
        """Return the continuations that change if these jobs are deleted."""
        deleted = set[str]()
        started = set[str]()
        pending = list(ids)
        while pending:
            for child in self.children.get(pending.pop(), ()):
                if child.is_started_by_delete:
                    started.add(child.id)
                elif child.id not in deleted:
                    deleted.add(child.id)
                    pending.append(child.id)
        return Continuations(frozenset(deleted), frozenset(started), self.is_complete)


def waiting_below(ids: Sequence[str]) -> Operation[WaitingJobs]:
    """Read the continuations below at most `PAGE_ROWS` jobs, with one query."""
    rows = yield QueryRequest("waiting_below", {"job_ids": ids, "count": WAITING_MAX + 1}, "local")
    children = defaultdict[str, list[WaitingRow]](list)
    for row in map(WaitingRow.of, rows[:WAITING_MAX]):
        children[row.parent_id].append(row)
    return WaitingJobs(children, len(rows) <= WAITING_MAX)


def count_for_jobs(ids: Collection[str]) -> Operation[ContinuationCounts]:
    """Count the other jobs that change if these jobs are deleted."""
    found = list[Continuations]()
    for page in batched(ids, PAGE_ROWS, strict=False):
        waiting = yield from waiting_below(page)
        found.append(waiting.changed_with(page))
    return counted(found, ids)


def count_for_search(search: JobSearch, total: int) -> Operation[ContinuationCounts]:
    """Count the other jobs that change if the `total` matches of a search are deleted."""
    if not total or not (yield from reads.state_counts()).get(AWAITING):
        return ContinuationCounts()
    rows, after = yield from search_page(search, min(total, EXAMINED_MAX))
    found = yield from count_for_jobs([row.id for row in rows])
    if after and AWAITING in search.states:  # The continuations may be among the unread matches.
        return ContinuationCounts(is_complete=False)
    return found + ContinuationCounts(is_complete=not after)
