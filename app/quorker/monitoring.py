"""`app.monitoring`: reads about jobs, queues, workers and tasks.

A read costs what it returns, however many jobs are stored.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, TypedDict, TypeVar, Unpack

from quorker.admin.records import (
    AwaitingJob,
    FetchedJob,
    JobDetails,
    JobSummary,
    LimitFacts,
    LockFacts,
    Page,
    QueueFacts,
    TaskFigures,
    WorkerFacts,
    awaiting_job,
    fetched_job,
    job_details,
    job_summary,
    limit_info,
    lock_info,
    queue_info,
    task_figures,
    unknown_page,
    worker_info,
)
from quorker.admin.search import TASK_PATTERN, JobSearch, condition, search_page
from quorker.batches import BatchFacts, read_batches
from quorker.client.gateway import QueryRequest
from quorker.client.operations import PAGE_ROWS, Operation, all_rows, run_async, run_sync
from quorker.jobs import read_job
from quorker.limits import positional
from quorker.options import known_options
from quorker.tasks import Registry
from quorker.values.checks import Duration, JobState, checked_option, checked_states, instant_ms, milliseconds
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.queries.search import SAMPLE_MAX

T = TypeVar("T")
States = JobState | Sequence[JobState]
Ended = Literal["succeeded", "failed", "deleted"]
Unit = Literal["day", "hour"]
Span = tuple[datetime | None, datetime | None]

JOBS_PER_PAGE: Final = 50
_LIMIT: Final = bounds.whole("limit", 1, 10_000)
_FORMS: Final = {"day": "%Y-%m-%d", "hour": "%Y-%m-%d-%H"}


class SearchOptions(TypedDict, total=False):
    """What `app.monitoring.jobs(...)` looks for. A job must match all that is given."""

    state: States
    """In this state, or in one of these."""
    task: str
    """A name, or a pattern as in "send_*"."""
    queue: str
    """In this queue."""
    tag: str
    """With this tag."""
    error: str
    """Part of the type or message of the last failure, in upper or lower case."""
    where: Mapping[str, object]
    """Arguments with their values: `{"user_id": 42, "order.lines[0].sku": "x1", "args[0]": 7}`.
    Positional arguments have names if this app has the task."""
    created: Span
    """Created from the first instant on, before the second one: aware datetimes, or None."""
    changed: Span
    """The same for the last change of state."""
    longer: Duration
    """In their state for at least this long. Waiting jobs enter the state "Enqueued" when they
    could start, so a delay does not count."""


class Monitoring:
    """Reads about jobs, queues, workers and tasks. Methods that begin with `a` are for async code.

    Lists come in pages: `after` is the `after` of the previous page. Jobs that come and go
    meanwhile can be missed.
    """

    def __init__(self, host: Registry) -> None:
        self._host = host

    def jobs(
        self, *, limit: int = JOBS_PER_PAGE, after: str = "", **search: Unpack[SearchOptions]
    ) -> Page[JobSummary]:
        """Search jobs. The newest come first: by their last change of state, or by their creation
        if the search names a task or a tag. Raises `InvalidInput`."""
        found = self._found("Monitoring.jobs", search, limit, after)
        return run_sync(self._host, "app.monitoring.ajobs(...)", found)

    async def ajobs(
        self, *, limit: int = JOBS_PER_PAGE, after: str = "", **search: Unpack[SearchOptions]
    ) -> Page[JobSummary]:
        """Like `jobs`, for async code."""
        return await run_async(self._host, self._found("Monitoring.ajobs", search, limit, after))

    def job(self, job_id: str) -> JobDetails:
        """All details of a job. Raises `JobNotFound`."""
        return run_sync(self._host, "app.monitoring.ajob(...)", _job(job_id))

    async def ajob(self, job_id: str) -> JobDetails:
        """Like `job`, for async code."""
        return await run_async(self._host, _job(job_id))

    def statistics(self) -> Mapping[str, int]:
        """How many jobs there are by state, queues and servers. `succeeded` and `deleted` count all
        since the cluster began."""
        return run_sync(self._host, "app.monitoring.astatistics()", _read("statistics"))

    async def astatistics(self) -> Mapping[str, int]:
        """Like `statistics`, for async code."""
        return await run_async(self._host, _read("statistics"))

    def history(
        self, what: Ended, unit: Unit = "hour", count: int = 24
    ) -> builtins.list[tuple[datetime, int]]:
        """How many jobs ended this way in each of the last `count` hours or days (UTC), newest
        first.

        The cluster keeps 24 hours and 31 days.
        """
        return run_sync(self._host, "app.monitoring.ahistory(...)", _history(what, unit, count))

    async def ahistory(
        self, what: Ended, unit: Unit = "hour", count: int = 24
    ) -> builtins.list[tuple[datetime, int]]:
        """Like `history`, for async code."""
        return await run_async(self._host, _history(what, unit, count))

    def queues(self, *, first: int = 5) -> builtins.list[QueueFacts]:
        """The queues by name, each with its `first` jobs (at most 100)."""
        return run_sync(self._host, "app.monitoring.aqueues()", _queues(first))

    async def aqueues(self, *, first: int = 5) -> builtins.list[QueueFacts]:
        """Like `queues`, for async code."""
        return await run_async(self._host, _queues(first))

    def enqueued_jobs(self, queue: str, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[JobSummary]:
        """The jobs that wait in a queue, the next one first."""
        page = _in_queue(job_summary, "enqueued_jobs", queue, limit, after)
        return run_sync(self._host, "app.monitoring.aenqueued_jobs(...)", page)

    async def aenqueued_jobs(
        self, queue: str, *, limit: int = JOBS_PER_PAGE, after: str = ""
    ) -> Page[JobSummary]:
        """Like `enqueued_jobs`, for async code."""
        return await run_async(self._host, _in_queue(job_summary, "enqueued_jobs", queue, limit, after))

    def fetched_jobs(self, queue: str, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[FetchedJob]:
        """The jobs of a queue that workers have, and which worker has each."""
        page = _in_queue(fetched_job, "fetched_jobs", queue, limit, after)
        return run_sync(self._host, "app.monitoring.afetched_jobs(...)", page)

    async def afetched_jobs(
        self, queue: str, *, limit: int = JOBS_PER_PAGE, after: str = ""
    ) -> Page[FetchedJob]:
        """Like `fetched_jobs`, for async code."""
        return await run_async(self._host, _in_queue(fetched_job, "fetched_jobs", queue, limit, after))

    def scheduled_jobs(self, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[JobSummary]:
        """The jobs that wait for their time, retries included; the next one first."""
        page = _page(job_summary, limit, after, "scheduled_jobs")
        return run_sync(self._host, "app.monitoring.ascheduled_jobs()", page)

    async def ascheduled_jobs(self, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[JobSummary]:
        """Like `scheduled_jobs`, for async code."""
        return await run_async(self._host, _page(job_summary, limit, after, "scheduled_jobs"))

    def awaiting_jobs(self, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[AwaitingJob]:
        """The jobs that wait for another job or a batch, with the state of that; the longest
        waiting first."""
        return run_sync(self._host, "app.monitoring.aawaiting_jobs()", _awaiting(limit, after))

    async def aawaiting_jobs(self, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[AwaitingJob]:
        """Like `awaiting_jobs`, for async code."""
        return await run_async(self._host, _awaiting(limit, after))

    def batches(self, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[BatchFacts]:
        """The batches, newest first, and how their members have ended."""
        return run_sync(self._host, "app.monitoring.abatches()", read_batches(limit, after))

    async def abatches(self, *, limit: int = JOBS_PER_PAGE, after: str = "") -> Page[BatchFacts]:
        """Like `batches`, for async code."""
        return await run_async(self._host, read_batches(limit, after))

    def locks(self) -> builtins.list[LockFacts]:
        """The locks that are held."""
        return run_sync(self._host, "app.monitoring.alocks()", all_rows(lock_info, "locks"))

    async def alocks(self) -> builtins.list[LockFacts]:
        """Like `locks`, for async code."""
        return await run_async(self._host, all_rows(lock_info, "locks"))

    def limits(self) -> builtins.list[LimitFacts]:
        """The keys that limit jobs now, by name."""
        return run_sync(self._host, "app.monitoring.alimits()", all_rows(limit_info, "limits"))

    async def alimits(self) -> builtins.list[LimitFacts]:
        """Like `limits`, for async code."""
        return await run_async(self._host, all_rows(limit_info, "limits"))

    def workers(self) -> builtins.list[WorkerFacts]:
        """The connected processes, the longest connected first."""
        return run_sync(self._host, "app.monitoring.aworkers()", all_rows(worker_info, "sessions"))

    async def aworkers(self) -> builtins.list[WorkerFacts]:
        """Like `workers`, for async code."""
        return await run_async(self._host, all_rows(worker_info, "sessions"))

    def tasks(self) -> Mapping[str, int]:
        """How many jobs are stored of each task, by name."""
        return dict(run_sync(self._host, "app.monitoring.atasks()", all_rows(_name_and_jobs, "tasks")))

    async def atasks(self) -> Mapping[str, int]:
        """Like `tasks`, for async code."""
        return dict(await run_async(self._host, all_rows(_name_and_jobs, "tasks")))

    def task(self, name: str, *, sample: int = SAMPLE_MAX) -> TaskFigures:
        """States of the newest `sample` jobs of a task, and percentiles of how long they waited and
        ran."""
        return run_sync(self._host, "app.monitoring.atask(...)", _task(name, sample))

    async def atask(self, name: str, *, sample: int = SAMPLE_MAX) -> TaskFigures:
        """Like `task`, for async code."""
        return await run_async(self._host, _task(name, sample))

    def _found(
        self, method: str, search: SearchOptions, limit: int, after: str
    ) -> Operation[Page[JobSummary]]:
        wanted = _search(self._host.gateway().now_wt(), **known_options(method, search, SearchOptions))
        checked_option("limit", limit, _LIMIT)
        rows, following = yield from search_page(wanted, limit, after, self._names)
        return Page(tuple(map(job_summary, rows)), following)

    def _names(self, task: str) -> Sequence[str]:
        registered = self._host.tasks.get(task)
        return () if registered is None else [each.name for each in positional(registered.signature)]


def _search(
    now_wt: int,
    state: States = (),
    task: str = "",
    queue: str = "",
    tag: str = "",
    error: str = "",
    where: Mapping[str, object] | None = None,
    created: Span = (None, None),
    changed: Span = (None, None),
    longer: Duration | None = None,
) -> JobSearch:
    for name, value, check in (
        ("task", task, TASK_PATTERN),
        ("queue", queue, bounds.QUEUE),
        ("tag", tag, bounds.text("tag", 1, 64)),
        ("error", error, bounds.NAME),
    ):
        if value:
            checked_option(name, value, check)
    ends = [_wall_ms("changed", changed[1])]
    ends += [] if longer is None else [max(0, now_wt - milliseconds(longer, "longer") + 1)]
    return JobSearch(
        states=checked_states("state", state),
        task=task,
        queue=queue,
        tag=tag,
        error=error,
        where=tuple(condition(path, value) for path, value in (where or {}).items()),
        created_from=_wall_ms("created", created[0]),
        created_until=_wall_ms("created", created[1]),
        changed_from=_wall_ms("changed", changed[0]),
        changed_until=min((end for end in ends if end is not None), default=None),
    )


def _wall_ms(name: str, at: datetime | None) -> int | None:
    return None if at is None else instant_ms(at, name)


# ---------------------------------------- requests to the store


def _read(query: str) -> Operation[Any]:
    return (yield QueryRequest(query, {}))


def _job(job_id: str) -> Operation[JobDetails]:
    checked_option("job id", job_id, bounds.JOB_ID)
    return job_details((yield from read_job(job_id, "job_details")))


def _history(what: Ended, unit: Unit, count: int) -> Operation[list[tuple[datetime, int]]]:
    rows = yield QueryRequest("history", {"what": what, "unit": unit, "count": count})
    return [(datetime.strptime(label, _FORMS[unit]).replace(tzinfo=UTC), number) for label, number in rows]


def _queues(first: int) -> Operation[list[QueueFacts]]:
    checked_option("first", first, bounds.whole("first", 0, 100))
    return (yield from all_rows(queue_info, "queues", PAGE_ROWS // (first + 1), first=first))


def _name_and_jobs(row: Mapping[str, Any]) -> tuple[str, int]:
    return row["task"], row["jobs"]


def _task(name: str, sample: int) -> Operation[TaskFigures]:
    checked_option("task", name, bounds.TASK)
    return task_figures((yield QueryRequest("task_figures", {"task": name, "sample": sample})))


def _in_queue(
    of: Callable[[Mapping[str, Any]], T], query: str, queue: str, limit: int, after: str
) -> Operation[Page[T]]:
    checked_option("queue", queue, bounds.QUEUE)
    return _page(of, limit, after, query, queue=queue)


def _awaiting(limit: int, after: str) -> Operation[Page[AwaitingJob]]:
    return _page(awaiting_job, limit, after, "jobs_by_state", state="Awaiting", newest_first=False)


def _page(
    of: Callable[[Mapping[str, Any]], T], limit: int, after: str, query: str, **args: Any
) -> Operation[Page[T]]:
    """A page by rank, without jobs that are gone. One row more is read, to know whether a page
    follows."""
    if after and not (after.isascii() and after.isdigit() and len(after) < 19):
        raise unknown_page(after)
    start = int(after or 0)
    wanted = checked_option("limit", limit, _LIMIT) + 1
    found: list[Mapping[str, Any] | None] = []
    while len(found) < wanted:
        count = min(PAGE_ROWS, wanted - len(found))
        answer = yield QueryRequest(query, {**args, "start": start + len(found), "count": count})
        rows = answer["rows"] if query == "jobs_by_state" else [row for _, row in answer]
        found += rows
        if len(rows) < count:
            break
    items = tuple([of(row) for row in found[:limit] if row is not None])
    return Page(items, str(start + limit) if len(found) > limit else "")
