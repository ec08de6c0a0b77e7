"""Serves the list of jobs with its search, the list of retries, and the page of a job."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from starlette.responses import Response

from quorker.admin import kinds, reads, steps
from quorker.admin.editing import why_not
from quorker.admin.search import reached_wt, search_page, time_limit
from quorker.admin.search_language import current_search, search_in_errors, value_of, with_term
from quorker.dashboard.job_actions import ACTIONS, RESULTS, actions_for
from quorker.dashboard.pages.attempts import parts_of, steps_of
from quorker.dashboard.pages.rendering import ROWS, page, redirect
from quorker.dashboard.pages.steps import TimeAxis, last_try_wt
from quorker.dashboard.routing import SiteRequest, route
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import ERROR_TYPE_CHARS_MAX
from quorker_core.jobs.queries.rows import JobRow
from quorker_core.jobs.records.lifecycle import AWAITING, ENDED, FAILED, QUARANTINED, SCHEDULED
from quorker_transport.clock import wall_ms

JOBS_PER_PAGE: Final = 50
SEARCH_SECONDS: Final = 0.5
VALUES_SHOWN: Final = 8
CONTINUATIONS_MAX: Final = 1000  # A member lists no more.


@dataclass(frozen=True, slots=True)
class Facet:
    """The most frequent values of the search term `name`, each with its number of jobs. `chosen` is
    the value in the search, or "". If it is not complete, only the newest jobs were counted.
    `others` counts the values that are left out."""

    name: str
    values: Sequence[tuple[str, int]]
    chosen: str
    is_complete: bool
    others: int


async def search(request: SiteRequest) -> Response:
    """Show a page of the jobs that match the search, or the job whose id was entered."""
    text, after = request.parameter("q").strip(), request.parameter("after")
    if await _is_job_id(request, text):
        return redirect(request, f"/jobs/{text}")
    render = partial(page, request, "jobs.html", q=text, after=after, in_errors=search_in_errors(text))
    try:
        wanted = await current_search(request.connection, text)
        rows, following = await request.run(
            search_page(wanted, JOBS_PER_PAGE, after, is_over=time_limit(SEARCH_SECONDS))
        )
        facets = [await _facet(request, text, name) for name in ("error", "queue")]
        counts = await request.sources.counts.get(with_term(text, "", ""))
    except InvalidInput as error:
        return await render(
            400,
            error=str(error).removeprefix("--"),
            with_term=_only_term,
            rows=(),
            next="",
            state="",
            sides=(),
            total=None,
        )
    has_stopped_early = bool(following) and len(rows) < JOBS_PER_PAGE
    return await render(
        error="",
        with_term=with_term,
        rows=rows,
        next=following,
        reached_wt=await request.run(reached_wt(wanted, following)) if has_stopped_early else 0,
        state=value_of(text, "state").capitalize(),
        actions=actions_for(*[row.state for row in rows]),
        sides=[facet for facet in facets if facet.values],
        total=counts.total if counts.is_complete else None,
    )


async def _is_job_id(request: SiteRequest, text: str) -> bool:
    try:
        kinds.JOB.checked([text])
    except InvalidInput:
        return False
    return bool(await request.run(reads.job_state(text)))


async def _facet(request: SiteRequest, text: str, name: str) -> Facet:
    found = await request.sources.counts.get(with_term(text, name, ""))
    shown = found.by[name].most_common(VALUES_SHOWN)
    return Facet(name, shown, value_of(text, name), found.is_complete, len(found.by[name]) - len(shown))


def _only_term(text: str, name: str, value: str) -> str:
    """Return a search that has only this term. This function replaces `with_term` in the links of a
    page whose search cannot be parsed."""
    return f"{name}:{value}" if value else ""


async def retries(request: SiteRequest) -> Response:
    """Show the jobs that wait for another attempt, the next one first."""
    rows = await request.run(reads.retry_jobs(JOBS_PER_PAGE, request.parameter("start")))
    return await page(request, "retries.html", rows=rows, actions=actions_for(SCHEDULED))


async def show(request: SiteRequest) -> Response:
    """Show a job with its steps, attempts, progress and log. Raises `JobNotFound`."""
    job = await request.run(reads.job(request.path_params["job_id"]))
    alike, others = await _same_failures(request, job)
    recorded = await request.sources.run_in_thread(steps.history(job.id, ROWS, request.parameter("start")))
    # "Run now" would not end the wait of a durable job.
    useless = {
        "run": recorded.version and job.state == AWAITING,
        "cancel": recorded.committed or recorded.closing,
        "restore": recorded.closing == "cancel",
    }
    actions = dict(actions_for(job.state))
    if recorded.version and job.state == QUARANTINED:  # Deleting the job would skip its undos.
        actions["cancel"] = ACTIONS["cancel"]
    return await page(
        request,
        "job.html",
        job=job,
        actions={name: each for name, each in actions.items() if not useless.get(name)},
        recorded=recorded,
        axis=TimeAxis.of(recorded.steps.items, job.state_wt if job.state in ENDED else wall_ms()),
        last_try_wt=last_try_wt,
        has_ended=job.state in ENDED,
        is_editable=not recorded.total and not await request.sources.compute(partial(why_not, job)),
        result=RESULTS.get(request.parameter("done"), ""),
        steps=steps_of(job.history, job.deliveries),
        parts_of=parts_of,
        continuations_max=CONTINUATIONS_MAX,
        alike=alike,
        others=others,
    )


def is_searchable(error_type: str) -> bool:
    """Return whether a type of error can be written as a search term."""
    return 0 < len(error_type) <= ERROR_TYPE_CHARS_MAX


async def _same_failures(request: SiteRequest, job: JobRow) -> tuple[str, int | None]:
    """Return the search for jobs of the same task that failed with the same type of error, and the
    number of other such jobs, which is None if there are too many to count."""
    if not job.error or not is_searchable(job.error[0]):
        return "", None
    alike = with_term(f"state:failed task:{job.task}", "error", job.error[0])
    found = await request.sources.counts.get(alike)
    others = max(0, found.total - (job.state == FAILED))  # the count may be older than the job
    return alike, others if found.is_complete else None


ROUTES: Final = (
    route("/jobs", get=search),
    route("/jobs/{job_id}", get=show),
    route("/retries", get=retries),
)
