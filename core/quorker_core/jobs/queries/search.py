"""Searches for jobs by several properties, and statistics over the jobs of one task.

A search walks the narrowest index that holds all matches, newest first, and examines a bounded
number of jobs and bytes per call. It may return few rows, or none, with the cursor for the next
call. So its cost depends neither on the number or size of the jobs nor on how rare a match is.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from heapq import merge
from itertools import chain, islice
from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import MaybeInstant, StateNames, refuse
from quorker_core.jobs.kernel.transitions import own_ttl_ms
from quorker_core.jobs.queries.form import EXAMINED_BYTES_MAX, Count, Start, page_end, query
from quorker_core.jobs.queries.jobs import last_error, summary
from quorker_core.jobs.queries.rows import SAMPLE_MAX, JobSummaryRow, SearchPage, TaskRow, TaskStatsRow
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import FAILED, STATES, SUCCEEDED
from quorker_core.jobs.records.ordered import OrderedIds
from quorker_core.jobs.tables import Tables

EXAMINED_MAX: Final = 1_000  # A search may share a turn of the event loop with the largest command.
EXAMINE_ACCEPTED_MAX: Final = 5_000  # A call that asks for more than `EXAMINED_MAX` gets a cursor.
ROWS_MAX: Final = 500
NEEDLES_MAX: Final = 16
NEEDLE_BYTES_MAX: Final = 1024
CREATED: Final = "created"
CHANGED: Final = "changed"
# If the store has more tasks than this, a search for a task pattern does not use the task index,
# and matches the pattern against each job that it examines.
MATCHED_TASKS_MAX: Final = 1_000
VALUES_MAX: Final = 500
SHARES: Final = (("p50", 50), ("p90", 90), ("p95", 95), ("p99", 99), ("max", 100))

Cursor: TypeAlias = tuple[str, int]


def _cursor(value: object) -> Cursor:
    items = bounds.array("after", value)
    if len(items) != 2 or items[0] not in (CREATED, CHANGED) or type(items[0]) is not str:
        refuse("after", "must be the `next` of the page before")
    return items[0], bounds.TOKEN(items[1])


AnyText: TypeAlias = Annotated[str, bounds.text("text", 0, bounds.NAME_CHARS_MAX)]
Needles: TypeAlias = Annotated[
    tuple[bytes, ...], bounds.many("args_hold", bounds.binary("args_hold", NEEDLE_BYTES_MAX), 0, NEEDLES_MAX)
]


CountedBy: TypeAlias = Literal["state", "task", "queue", "tag", "error"]
COUNTED_BY: Final[Mapping[str, Callable[[Job], Iterable[str]]]] = {
    "state": lambda job: (job.state,),
    "task": lambda job: (job.spec.task,),
    "queue": lambda job: (job.spec.queue,),
    "tag": lambda job: job.spec.tags,
    "error": lambda job: (last_error(job) or ())[:1],
}
"""Maps each property by which search results can be counted to a function that returns a job's
values for that property. Errors are counted by type."""


class Wanted(NamedTuple):
    """Holds the conditions of a search. Empty texts, empty tuples and None match anything.

    `task` is a name, or a pattern for `is_like`. `error` must occur in the type or message of the
    last failure, ignoring case. All byte strings in `args_hold` must occur in the arguments. The
    `created_*` and `changed_*` fields are wall times in ms, which bound when the job was created
    and when it entered its current state. Each range includes its start but not its end.
    """

    states: tuple[str, ...]
    task: str
    queue: str
    tag: str
    created_from: int | None
    created_until: int | None
    changed_from: int | None
    changed_until: int | None
    error: str
    args_hold: tuple[bytes, ...]

    def holds_for(self, job: Job) -> bool:
        spec = job.spec
        current = job.current
        if self.states and (current is None or current.name not in self.states):
            return False
        if self.task and not is_like(spec.task, self.task):
            return False
        if (self.queue and spec.queue != self.queue) or (self.tag and self.tag not in spec.tags):
            return False
        if not _is_between(self.created_from, job.created_wt, self.created_until):
            return False
        if not _is_between(self.changed_from, current.at_wt if current else 0, self.changed_until):
            return False
        if not all(needle in spec.args for needle in self.args_hold):
            return False
        return not self.error or self.error.casefold() in ": ".join(last_error(job) or ()).casefold()

    def wants_only_newer_than(self, job: Job, by: str) -> bool:
        """Return whether this job is too old to match. If so, all later jobs in the sort order `by`
        are too old as well."""
        if by == CREATED:
            return self.created_from is not None and job.created_wt < self.created_from
        since_wt = max(self.created_from or 0, self.changed_from or 0)
        return job.current is not None and job.current.at_wt < since_wt


def _is_between(low: int | None, instant: int, high: int | None) -> bool:
    return (low is None or low <= instant) and (high is None or instant < high)


def search_jobs(
    tables: Tables,
    count: Annotated[int, bounds.whole("count", 1, ROWS_MAX)] = 20,
    examine: Annotated[int, bounds.whole("examine", 1, EXAMINE_ACCEPTED_MAX)] = EXAMINED_MAX,
    after: Annotated[Cursor | None, bounds.maybe(_cursor)] = None,
    states: StateNames = (),
    task: AnyText = "",
    queue: AnyText = "",
    tag: AnyText = "",
    created_from: MaybeInstant = None,
    created_until: MaybeInstant = None,
    changed_from: MaybeInstant = None,
    changed_until: MaybeInstant = None,
    error: AnyText = "",
    args_hold: Needles = (),
    count_by: Annotated[
        tuple[str, ...], bounds.many("count_by", bounds.word("count_by", CountedBy), 0, len(COUNTED_BY))
    ] = (),
) -> SearchPage:
    """Return matching jobs, newest first. To continue, pass the page's `next` as `after`.

    With `count_by`, there are no rows. Instead, `counts` has the most frequent values of each named
    property among the matches that this call found.
    """
    wanted = Wanted(
        states, task, queue, tag, created_from, created_until, changed_from, changed_until, error, args_hold
    )
    by, listings = _leading(tables, wanted, after[0] if after else None)
    newest_first = _newest_first(listings, after[1] if after else bounds.INT64_MAX)
    jobs = (tables.jobs[job_id] for _, job_id in newest_first)
    return page_of_matches(jobs, wanted, by, count, examine, count_by)


def page_of_matches(
    newest_first: Iterable[Job], wanted: Wanted, by: str, count: int, examine: int, count_by: Sequence[str]
) -> SearchPage:
    """Return the answer to `search_jobs`, from jobs in the order `by`. This takes no more jobs than
    it examines."""
    rows: list[JobSummaryRow] = []
    counted: list[Job] = []
    examined = 0
    is_past = False
    job = None
    examine = min(examine, EXAMINED_MAX)
    bytes_left = EXAMINED_BYTES_MAX
    for job in islice(newest_first, examine):
        examined = examined + 1
        # Each search text costs one more pass over the arguments.
        bytes_left -= job.size + len(job.spec.args) * len(wanted.args_hold)
        is_past = wanted.wants_only_newer_than(job, by)
        if is_past:
            break
        is_match = wanted.holds_for(job)
        if is_match and count_by:
            counted.append(job)
        elif is_match:
            rows.append(summary(job))
        if len(rows) == count or bytes_left <= 0:
            break
    counters = {name: Counter(chain.from_iterable(map(COUNTED_BY[name], counted))) for name in count_by}
    is_done = is_past or (examined < examine and len(rows) < count and bytes_left > 0)
    return SearchPage(
        rows=rows,
        next=None if is_done or job is None else (by, job.created if by == CREATED else job.order),
        examined=examined,
        by=by,
        reached_wt=_changed_wt(job, by) if job else 0,
        counts={name: dict(each.most_common(VALUES_MAX)) for name, each in counters.items()},
    )


def _changed_wt(job: Job, by: str) -> int:
    """Return when the job was created or last changed its state, depending on the sort order
    `by`."""
    return job.current.at_wt if by == CHANGED and job.current else job.created_wt


def is_like(name: str, pattern: str) -> bool:
    """Return whether a name matches a pattern in which `*` is any text and `?` is one character."""
    if not _is_pattern(pattern):
        return name == pattern
    return fnmatchcase(name, pattern.replace("[", "[[]"))


def _is_pattern(task: str) -> bool:
    return "*" in task or "?" in task


def candidates(tables: Tables, wanted: Wanted, by: str, below: int) -> Iterator[tuple[int, str]]:
    """Yield (position, job id) of the jobs that a search in the order `by` would examine."""
    return _newest_first(_leading(tables, wanted, by)[1], below)


def sort_order(tables: Tables, wanted: Wanted) -> str:
    """Return the order in which a new search examines the fewest jobs."""
    return _leading(tables, wanted, None)[0]


def _has_index(tables: Tables, wanted: Wanted) -> bool:
    """Return whether a new search can go through the lists of a tag or of tasks."""
    if wanted.tag or not _is_pattern(wanted.task):
        return bool(wanted.tag or wanted.task)
    return len(tables.index.tasks) <= MATCHED_TASKS_MAX


def _leading(tables: Tables, wanted: Wanted, by: str | None) -> tuple[str, list[OrderedIds]]:
    """Return the sort order and the lists of jobs that a search must scan. A new search uses the
    index with fewer jobs, and a continued search keeps its order `by`. The lists of states lack the
    jobs without a state, so they replace a task's or tag's list only if the search names states."""
    if by is None and not _has_index(tables, wanted):
        by = CHANGED
    elif by is None and not wanted.states:
        by = CREATED
    created = None if by == CHANGED else _by_creation(tables, wanted)
    changed = [tables.index.states.get(name) for name in wanted.states or tuple(tables.index.states)]
    by_change = [listing for listing in changed if listing is not None]
    if by is None:
        is_narrower = created is not None and _size(created) <= _size(by_change)
        by = CREATED if is_narrower else CHANGED
    return (CREATED, created or []) if by == CREATED else (CHANGED, by_change)


def _by_creation(tables: Tables, wanted: Wanted) -> list[OrderedIds] | None:
    """Return the lists of the tag or task index that hold all possible matches, or None if the
    search names neither a tag nor a task."""
    if wanted.tag:
        listing = tables.index.tags.get(wanted.tag)
        return [] if listing is None else [listing]
    if _is_pattern(wanted.task):
        return [listing for name, listing in tables.index.tasks.items() if is_like(name, wanted.task)]
    if wanted.task:
        listing = tables.index.tasks.get(wanted.task)
        return [] if listing is None else [listing]
    return None


def _size(listings: Iterable[OrderedIds]) -> int:
    return sum(listing.size for listing in listings)


def _newest_first(listings: list[OrderedIds], below: int) -> Iterator[tuple[int, str]]:
    if len(listings) == 1:
        return listings[0].before(below)
    return merge(*(listing.before(below) for listing in listings), reverse=True)


# Tasks


def tasks(tables: Tables, start: Start = 0, count: Count = 20) -> list[TaskRow]:
    """Return a page of task names in sorted order, each with its number of stored jobs."""
    names = tables.index.task_names.page(start, page_end(start, count))
    return [TaskRow(task=name, jobs=tables.index.tasks[name].size) for (name,) in names]


def task_figures(
    tables: Tables,
    task: Annotated[str, bounds.text("task", 1, bounds.TASK_CHARS_MAX)],
    sample: Annotated[int, bounds.whole("sample", 1, SAMPLE_MAX)] = SAMPLE_MAX,
) -> TaskStatsRow:
    """Return statistics of the newest `sample` jobs of a task, or of fewer if they are large. The
    percentiles are computed with the nearest-rank method."""
    listing = tables.index.tasks.get(task)
    ids = listing.page(0, sample, newest_first=True) if listing else []
    return figures_of(tables, task, listing.size if listing else 0, map(tables.jobs.__getitem__, ids))


def figures_of(tables: Tables, task: str, total: int, newest_first: Iterable[Job]) -> TaskStatsRow:
    """Return the answer to `task_figures` for these jobs. This reads only the clock and the
    settings of the tables, so any thread may call it."""
    jobs = list[Job]()
    bytes_left = EXAMINED_BYTES_MAX
    for job in newest_first:
        jobs.append(job)
        bytes_left -= job.size
        if bytes_left <= 0:
            break
    states: dict[str, int] = dict.fromkeys(STATES, 0)
    for job in jobs:
        states[job.state] = states.get(job.state, 0) + 1
    done = [dict(job.current.data) for job in jobs if job.current and job.current.name == SUCCEEDED]
    return TaskStatsRow(
        task=task,
        total=total,
        sampled=len(jobs),
        states={name: number for name, number in states.items() if name and number},
        latency_ms=_percentiles(data.get("latency_ms") for data in done),
        duration_ms=_percentiles(data.get("duration_ms") for data in done),
        old_failures=sum(_is_old_failure(tables, job) for job in jobs),
    )


def _is_old_failure(tables: Tables, job: Job) -> bool:
    """Return whether a job failed so long ago that it would have expired if it had succeeded."""
    if job.current is None or job.current.name != FAILED:
        return False
    own_ms = own_ttl_ms(job.spec.retention_ms, SUCCEEDED)
    kept_ms = tables.keep_ms(job.spec, SUCCEEDED, own_ms, tables.limits.succeeded_ttl_ms)
    return kept_ms is not None and job.current.at_wt + kept_ms <= tables.wt


def _percentiles(values: Iterable[object]) -> dict[str, int] | None:
    ordered = sorted(value for value in values if type(value) is int)
    if not ordered:
        return None
    return {name: ordered[max(0, -(-share * len(ordered) // 100) - 1)] for name, share in SHARES}


QUERIES: Final = {each.__name__: query(each) for each in (search_jobs, tasks, task_figures)}
