"""Serves the overview of all jobs, and the similar pages that show the jobs of one queue or one
task."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from starlette.responses import Response

from quorker.admin import kinds, reads
from quorker.admin.activity import ALL_JOBS
from quorker.admin.members import read_findings
from quorker.admin.rows import QueueView
from quorker.admin.search import JobSearch, search_page
from quorker.admin.search_language import with_term
from quorker.dashboard.pages.charts import BY_MINUTE, Chart, read_chart, read_charts
from quorker.dashboard.pages.jobs import is_searchable
from quorker.dashboard.pages.pausing import QUEUE_PAUSING
from quorker.dashboard.pages.rendering import ROWS, one_page, page
from quorker.dashboard.routing import SiteRequest, route
from quorker.dashboard.sources import TASK_SAMPLE
from quorker_core.member.findings import TASK_KEEPS_FAILING, Finding

QUEUES_SHOWN: Final = 10
FINDINGS_SHOWN: Final = 3  # The overview shows this many health warnings of each kind.
ALL_FAILED: Final = "state:failed"
FAILURES_SHOWN: Final = 5
JOBS_SHOWN: Final = 10
WORKERS_SHOWN: Final = 20


@dataclass(frozen=True, slots=True)
class FailureGroup:
    """The failed jobs of one task with one type of error, and the search that finds them. If the
    count is not complete, there are at least that many `jobs`."""

    task: str
    error: str
    jobs: int
    is_complete: bool
    search: str


async def overview(request: SiteRequest) -> Response:
    """Show what needs attention, the charts of all jobs, and the most urgent queues."""
    queues = (await _queues_by_lateness(request))[:QUEUES_SHOWN]
    return await page(
        request,
        "overview.html",
        findings=_finding_groups(await request.sources.findings.get(None)),
        failures=await _failure_groups(request, ALL_FAILED),
        retries=await request.sources.retries.get(None),
        charts=await read_charts(request, ALL_JOBS),
        queues=queues,
        last_hour=await _last_hour(request, "queue", [row.name for row in queues]),
    )


async def queues(request: SiteRequest) -> Response:
    """Show the queues, or the queue that the parameter `name` selects."""
    rows = await _queues_by_lateness(request)
    if name := request.parameter("name"):
        return await _queue(request, name, [row for row in rows if row.name == name])
    shown = one_page(request, rows)
    last_hour = await _last_hour(request, "queue", [row.name for row in shown])
    return await page(request, "queues.html", queues=shown, last_hour=last_hour)


async def _queue(request: SiteRequest, name: str, rows: Sequence[QueueView]) -> Response:
    """Show one queue. `rows` is empty if the store has forgotten the queue because it was idle."""
    kinds.QUEUE.checked([name])
    workers = [row for row in await request.run(reads.workers()) if name in row.queues]
    return await page(
        request,
        "queue.html",
        name=name,
        queues=rows,
        last_hour=await _last_hour(request, "queue", [name]),
        result=QUEUE_PAUSING.result(request, any(row.paused for row in rows)),
        failures=await _failure_groups(request, f"state:failed queue:{name}"),
        charts=await read_charts(request, ("queue", name)),
        running=await request.run(reads.running_jobs(name, JOBS_SHOWN)),
        waiting=await request.run(reads.enqueued_jobs(name, JOBS_SHOWN)),
        workers=reads.page_from(0, workers, WORKERS_SHOWN),
    )


async def tasks(request: SiteRequest) -> Response:
    """Show the tasks, or the task that the parameter `name` selects."""
    if name := request.parameter("name"):
        return await _task(request, name)
    rows = await request.run(reads.tasks(ROWS, request.parameter("start")))
    findings = await read_findings(request.connection)
    return await page(
        request,
        "tasks.html",
        failing={each.subject for each in findings if each.code == TASK_KEEPS_FAILING.code},
        rows=rows,
        stats={row.task: await request.sources.task_stats.get(row.task) for row in rows},
        retries=await request.sources.retries.get(None),
        sample=TASK_SAMPLE,
        last_hour=await _last_hour(request, "task", [row.task for row in rows]),
    )


async def _task(request: SiteRequest, name: str) -> Response:
    stats = await request.run(reads.task_stats(name))
    newest, _ = await request.run(search_page(JobSearch(task=name), JOBS_SHOWN))
    workers = [row for row in await request.run(reads.workers()) if name in row.tasks]
    return await page(
        request,
        "task.html",
        name=name,
        stats=stats,
        failures=await _failure_groups(request, f"state:failed task:{name}"),
        retries=await request.sources.retries.get(None),
        charts=await read_charts(request, ("task", name)),
        jobs=newest,
        workers=reads.page_from(0, workers, WORKERS_SHOWN),
    )


def _finding_groups(findings: Sequence[Finding]) -> list[tuple[Sequence[Finding], int]]:
    """For each kind of health warning, return the first few and the number that are left out."""
    by_code: dict[str, list[Finding]] = {}
    for finding in findings:
        by_code.setdefault(finding.code, []).append(finding)
    return [
        (alike[:FINDINGS_SHOWN], len(alike[FINDINGS_SHOWN:]) + sum(each.unlisted for each in alike))
        for alike in by_code.values()
    ]


async def _queues_by_lateness(request: SiteRequest) -> list[QueueView]:
    """Return the queues with the longest wait first, and the paused queues last."""
    rows = await request.run(reads.queues())
    return sorted(rows, key=lambda row: (row.paused, row.waiting_since_wt or math.inf, row.name))


async def _last_hour(
    request: SiteRequest, kind: Literal["task", "queue"], names: Sequence[str]
) -> dict[str, Chart]:
    return {name: await read_chart(request, BY_MINUTE, (kind, name)) for name in names}


async def _failure_groups(request: SiteRequest, search: str) -> list[FailureGroup]:
    """Return the largest groups among the failed jobs that match a search. If these groups do not
    cover all failed jobs, add a last group, without a task, for the total."""
    counts = request.sources.counts
    groups = list[FailureGroup]()
    for task, _ in (await counts.get(search)).by["task"].most_common(FAILURES_SHOWN):
        of_task = with_term(search, "task", task)
        found = await counts.get(of_task)
        groups += [
            FailureGroup(task, error, jobs, found.is_complete, with_term(of_task, "exception", error))
            for error, jobs in found.by["error"].items()
            if is_searchable(error)
        ]
    groups = sorted(groups, key=lambda group: -group.jobs)[:FAILURES_SHOWN]
    found = await counts.get(search)
    total = FailureGroup("", "", found.total, found.is_complete, search)
    if search == ALL_FAILED and not found.is_complete:
        stored = await request.run(reads.statistics())
        total = FailureGroup("", "", stored["failed"], not stored["uncertain"], search)
    if total.jobs > sum(group.jobs for group in groups):
        groups.append(total)
    return groups


ROUTES: Final = (
    route("/", get=overview),
    route("/queues", get=queues),
    *QUEUE_PAUSING.routes(),
    route("/tasks", get=tasks),
)
