"""Finds the other jobs and batches that a delete or cancel changes, for its preview and its answer.

When a job is deleted, the store deletes the jobs that wait for its success or failure, and starts
those that wait for its deletion or for any end. It cancels the children of a durable job, and the
job's batch fails. Each job that is deleted in this way has such effects in turn.

The reply to a delete mentions none of this, so the effects are read before the delete. They can
therefore be wrong about a job that someone adds or starts in between.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Final, NamedTuple

from quorker.admin import reads
from quorker.admin.search import JobSearch, search_page
from quorker.client.gateway import QueryRequest
from quorker.client.operations import PAGE_ROWS, Operation
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.queries.rows import Effect, EffectRow, JobSummaryRow, WaitingRow
from quorker_core.jobs.records.lifecycle import AWAITING, FINISHED, QUARANTINED, SUCCEEDED, UNFINISHED

EXAMINED_MAX: Final = 1000  # A page of the dashboard examines at most this many jobs.
EFFECTS_MAX: Final = 5000  # If a page of jobs has more effects, their counts say "at least".


class _Words(NamedTuple):
    verb: str
    past: str
    one: str
    many: str


_WORDS: Final[Mapping[Effect, _Words]] = {
    "deleted": _Words("deletes", "deleted", "continuation", "continuations"),
    "started": _Words("starts", "started", "continuation", "continuations"),
    "cancelled": _Words("cancels", "cancelled", "child job", "child jobs"),
    "woken": _Words("may wake", "may have woken", "waiting durable job", "waiting durable jobs"),
    "batch": _Words("fails", "failed", "batch", "batches"),
    "result": _Words(
        "removes",
        "removed",
        "result that another job may still need",
        "results that other jobs may still need",
    ),
}
"""Has the effects that operators are told about."""


@dataclass(frozen=True, slots=True)
class SideEffectCounts:
    """Counts the effects of a delete on other jobs and batches. If `is_complete` is false, there
    may be more."""

    by_effect: Counter[Effect] = field(default_factory=Counter[Effect])
    is_complete: bool = True

    def __add__(self, other: SideEffectCounts) -> SideEffectCounts:
        return SideEffectCounts(self.by_effect + other.by_effect, self.is_complete and other.is_complete)

    def __str__(self) -> str:
        numbers = "-".join(str(self.by_effect[effect]) for effect in _WORDS)
        return numbers if self.is_complete else f"{numbers}-more"

    @property
    def has_continuations(self) -> bool:
        return bool(self.by_effect["deleted"] or self.by_effect["started"])

    def exceeds(self, announced: SideEffectCounts) -> bool:
        """Return whether more changes than a confirmation has announced. Waits do not count,
        because durable jobs begin new ones all the time."""
        more = self.by_effect - announced.by_effect
        return announced.is_complete and any(effect != "woken" for effect in more)

    @classmethod
    def read(cls, text: str) -> SideEffectCounts:
        """Parse the result of `str`. Any other text stands for no effects."""
        numbers = text.removesuffix("-more").split("-")
        if len(numbers) != len(_WORDS) or not all(re.fullmatch("[0-9]{1,15}", each) for each in numbers):
            return cls()
        return cls(Counter(dict(zip(_WORDS, map(int, numbers), strict=True))), not text.endswith("-more"))

    def text(self, *, is_done: bool = False) -> str:
        """Return text such as `also deletes 3 continuations`, or "" if nothing else changes."""
        least = "" if self.is_complete else "at least "
        parts = [
            f"{words.past if is_done else words.verb} {least}{count:,} {words.one if count == 1 else words.many}"
            for effect, words in _WORDS.items()
            if (count := self.by_effect[effect])
        ]
        if len(parts) > 1:
            return f"also {', '.join(parts[:-1])} and {parts[-1]}"
        if parts:
            return f"also {parts[0]}"
        return "" if self.is_complete or is_done else "also affects dependent jobs, if there are any"


@dataclass(frozen=True, slots=True)
class SideEffects:
    """Holds the ids that each effect of a delete applies to."""

    ids: Mapping[Effect, Collection[str]] = field(default_factory=dict[Effect, Collection[str]])
    is_complete: bool = True

    def of(self, *effects: Effect) -> set[str]:
        return {each for effect in effects for each in self.ids.get(effect, ())}


NO_SIDE_EFFECTS: Final = SideEffects()


def counted(found: Collection[SideEffects], selected: Collection[str] = ()) -> SideEffectCounts:
    """Count each job once, and leave out the jobs that the user has `selected`."""
    ids = defaultdict[Effect, set[str]](set)
    for each in found:
        for effect, affected in each.ids.items():
            ids[effect].update(affected)
    counts = Counter[Effect]({"batch": len(ids["batch"]), "result": len(ids["result"])})
    known = set(selected)
    for effect in ("cancelled", "deleted", "started", "woken"):
        counts[effect] = len(ids[effect] - known)
        known |= ids[effect]
    return SideEffectCounts(counts, all(each.is_complete for each in found))


@dataclass(frozen=True, slots=True)
class EffectGraph:
    """Holds the store's effects of deleting some jobs, by their cause. If `is_complete` is false,
    some are missing."""

    by_cause: Mapping[str, Sequence[EffectRow]] = field(default_factory=dict[str, Sequence[EffectRow]])
    is_complete: bool = True

    def of(self, ids: Iterable[str]) -> SideEffects:
        """Return the effects of deleting all these jobs."""
        return Deletions(self).add(ids)

    def named_ids(self) -> set[str]:
        """Return the ids of all that has an effect or is affected."""
        return {*self.by_cause, *(row.id for rows in self.by_cause.values() for row in rows)}

    def without(self, effect: Effect) -> EffectGraph:
        by_cause = {
            cause: [row for row in rows if row.effect != effect] for cause, rows in self.by_cause.items()
        }
        return replace(self, by_cause=by_cause)


class Deletions:
    """Follows a graph while its jobs are deleted. A batch ends only with its last pending job, so
    the effects of a job depend on the jobs before it."""

    def __init__(self, graph: EffectGraph) -> None:
        self._gone = set[str]()
        self._graph = graph
        self._losses = Counter[str]()  # by batch

    def add(self, ids: Iterable[str]) -> SideEffects:
        """Return the further effects of deleting these jobs."""
        found = defaultdict[Effect, set[str]](set)
        pending = list(ids)
        while pending:
            cause_id = pending.pop()
            rows = () if cause_id in self._gone else self._graph.by_cause.get(cause_id, ())
            self._gone.add(cause_id)
            for row in rows:
                found[row.effect].add(row.id)
                if row.effect in ("deleted", "cancelled") or self._ends_batch(row):
                    pending.append(row.id)
        return SideEffects(found, self._graph.is_complete)

    def has_ended(self, job_or_batch: str) -> bool:
        """Return whether the deletes so far have ended this job or batch."""
        return job_or_batch in self._gone

    def _ends_batch(self, row: EffectRow) -> bool:
        if not row.pending:
            return False
        self._losses[row.id] += 1
        return self._losses[row.id] >= row.pending


def read_effects(ids: Iterable[str], *, cancels: bool) -> Operation[EffectGraph]:
    """Read the effects of deleting or cancelling jobs, with one query for each `PAGE_ROWS` jobs."""
    by_cause: dict[str, list[EffectRow]] = {}
    is_complete = True
    for page in batched(ids, PAGE_ROWS, strict=False):
        rows, is_whole = yield from _read_page(page, cancels)
        is_complete &= is_whole
        of_page = defaultdict[str, list[EffectRow]](list)
        for row in rows:
            of_page[row.cause_id].append(row)
        by_cause |= of_page
    return EffectGraph(by_cause, is_complete)


def _read_page(ids: Sequence[str], cancels: bool) -> Operation[tuple[list[EffectRow], bool]]:
    """Return the effects for one page of jobs, and whether these are all."""
    args = {"job_ids": ids, "count": EFFECTS_MAX + 1}
    try:
        rows = yield QueryRequest("delete_effects", {**args, "cancels": cancels})
    except Rejected as refused:
        if refused.reason != "invalid_input":
            raise
        # A member of 0.12.0 knows only the continuations.
        rows = yield QueryRequest("waiting_below", args)
        return [*map(_effect_on, map(WaitingRow.of, rows))], False
    return [*map(EffectRow.of, rows[:EFFECTS_MAX])], len(rows) <= EFFECTS_MAX


def _effect_on(row: WaitingRow) -> EffectRow:
    effect: Effect = "started" if row.is_started_by_delete else "deleted"
    return EffectRow(id=row.id, cause_id=row.parent_id, effect=effect)


# Previews ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Preview:
    """Says what else a delete or cancel changes. `refused` has the selected jobs that cannot be
    cancelled."""

    counts: SideEffectCounts = field(default_factory=SideEffectCounts)
    refused: frozenset[str] = frozenset()


def preview(selected: Iterable[str], *, cancels: bool, batch_id: str = "") -> Operation[Preview]:
    """Return the preview for these jobs, which are read twice. It does not count the batch that is
    being cancelled."""
    graph = yield from read_effects(selected, cancels=cancels)
    ids = graph.named_ids().intersection(selected)
    effects = graph.of(ids)
    # A cancelled job needs a run to cancel its children, so some of them may start first.
    early = graph.without("cancelled").of(ids).of("started") if cancels else set[str]()
    batches = effects.of("batch") - {BATCH_REFERENCE + batch_id}
    effects = replace(
        effects, ids={**effects.ids, "batch": batches, "cancelled": effects.of("cancelled") - early}
    )
    refused = frozenset(effects.of("refused"))
    return Preview(counted([effects], ids - refused), refused)


def preview_search(
    search: JobSearch, count: int, *, cancels: bool, is_over: Callable[[], bool] = lambda: False
) -> Operation[Preview]:
    """Return the preview for the matches of a search. It examines at most `count` of them, and
    fewer once `is_over()` is true."""
    if not count:
        return Preview()
    rows, after = yield from search_page(search, count, is_over=is_over)
    found = yield from preview([row.id for row in rows], cancels=cancels)
    return (yield from _for_more_jobs(found, search.states)) if after else found


def preview_batch(batch_id: str, count: int | None = None) -> Operation[tuple[list[JobSummaryRow], Preview]]:
    """Return the first `count` jobs that cancelling a batch would cancel, and the preview. A
    quarantined job is cancelled only if it is durable."""
    page = yield from reads.jobs_of_batch(batch_id, (*UNFINISHED, QUARANTINED), count)
    found = yield from preview([row.id for row in page.items], cancels=True, batch_id=batch_id)
    rows = [row for row in page.items if row.id not in found.refused]
    found = replace(found, refused=found.refused - {row.id for row in page.items if row.state == QUARANTINED})
    return rows, (yield from _for_more_jobs(found, UNFINISHED)) if page.after else found


def _for_more_jobs(found: Preview, states: Collection[str]) -> Operation[Preview]:
    """Adapt the preview of the first jobs to all jobs, which are in these states."""
    stored = yield from reads.state_counts()
    may_depend = UNFINISHED if SUCCEEDED in states else (AWAITING,)
    # An unfinished job can have a batch or children, although no job waits for it.
    has_others = not FINISHED.issuperset(states or UNFINISHED) or any(map(stored.get, may_depend))
    if not found.counts.by_effect.total() and not has_others:
        return found
    counts = found.counts.by_effect
    if AWAITING in states:  # The continuations may be among the other selected jobs.
        counts = Counter[Effect]({"batch": counts["batch"], "result": counts["result"]})
    return replace(found, counts=SideEffectCounts(counts, is_complete=False))
