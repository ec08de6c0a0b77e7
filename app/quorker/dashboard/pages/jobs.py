"""Serves the list of jobs with its search, the list of retries, and the page of a job."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Final

from starlette.responses import Response

from quorker.admin import kinds, reads, steps
from quorker.admin.editing import EDITED_STATES, HAS_STEPS, why_not
from quorker.admin.retries import retry_page
from quorker.admin.search import MatchCounts, reached_wt, search_page, time_limit
from quorker.admin.search_language import (
    current_moment,
    other_types,
    read_search,
    search_in_errors,
    states_text,
    value_of,
    with_term,
)
from quorker.admin.side_effects import SideEffectCounts
from quorker.dashboard.job_actions import ACTIONS, RESULTS, actions_for
from quorker.dashboard.pages.rendering import ROWS, page, redirect
from quorker.dashboard.pages.steps import TimeAxis, last_try_wt, skipped_signals
from quorker.dashboard.routing import SiteRequest, route
from quorker.values.failure import error_line
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import ERROR_TYPE_CHARS_MAX
from quorker_core.jobs.queries.rows import JobSummaryRow, StateRow
from quorker_core.jobs.records.lifecycle import (
    AWAITING,
    DELETED,
    ENDED,
    FAILED,
    PROCESSING,
    QUARANTINED,
    SCHEDULED,
    STATES,
    SUCCEEDED,
)
from quorker_transport.clock import wall_ms

JOBS_PER_PAGE: Final = 50
SEARCH_SECONDS: Final = 0.5
VALUES_SHOWN: Final = 8
FACETS: Final = {"error": "exception", "queue": "queue"}
"""Maps each property that is counted beside a search to the term that selects exactly one value."""
CONTINUATIONS_MAX: Final = 1000  # A member lists at most this many continuations of a job.

FRAME: Final = re.compile(r'^  File "(.*?)", line \d+', re.MULTILINE)
LIBRARY: Final = re.compile(r"[/\\](site-packages|dist-packages|python3\.\d+)[/\\]|^<frozen ")


ENDINGS: Final = (SUCCEEDED, FAILED, DELETED, QUARANTINED)
"""These states are shown as a part of the attempt that they ended."""


@dataclass(frozen=True, slots=True)
class Facet:
    """The most frequent values of the property `name`, each with its number of jobs. `chosen` is
    the value of `term` in the search, or "". If `is_complete` is false, only the newest jobs were
    counted. `others` counts the values that are left out."""

    name: str
    term: str
    values: Sequence[tuple[str, int]]
    chosen: str
    is_complete: bool
    others: int


async def search(request: SiteRequest) -> Response:
    """Show a page of the jobs that match the search, or the job whose id was entered."""
    text = request.parameter("q").strip()
    after = request.parameter("after")
    if await _is_job_id(request, text):
        return redirect(request, f"/jobs/{text}")
    render = partial(page, request, "jobs.html", q=text, after=after, in_errors=search_in_errors(text))
    try:
        at = await current_moment(request.connection)
        wanted = read_search(text, at.now_wt)
        rows, following = await request.run(
            search_page(wanted, JOBS_PER_PAGE, after, is_over=time_limit(SEARCH_SECONDS))
        )
        facets = [await _facet(request, text, name) for name in FACETS]
        counts = await request.sources.counts.get(with_term(text, "", ""))
        by_state = await _state_counts(request, text)
    except InvalidInput as error:
        return await render(
            400,
            error=str(error).removeprefix("--"),
            with_term=_only_term,
            rows=(),
            next="",
            state="",
            sides=(),
            by_state=await _state_counts(request, ""),
            total=None,
            other_types=(),
        )
    has_stopped_early = bool(following) and len(rows) < JOBS_PER_PAGE
    return await render(
        error="",
        at=at,
        with_term=with_term,
        rows=rows,
        next=following,
        reached_wt=await request.run(reached_wt(wanted, following)) if has_stopped_early else 0,
        state=states_text(text).capitalize(),
        by_state=by_state,
        actions=actions_for(*[row.state for row in rows]),
        other_types=() if rows else other_types(text),
        sides=[facet for facet in facets if facet.values],
        total=counts.total if counts.is_complete else None,
    )


async def _is_job_id(request: SiteRequest, text: str) -> bool:
    try:
        kinds.JOB.checked([text])
    except InvalidInput:
        return False
    return bool(await request.run(reads.job_state(text)))


async def _state_counts(request: SiteRequest, text: str) -> MatchCounts:
    """Count the jobs that a search finds in each state if its own `state:` term is replaced."""
    if others := with_term(text, "state", ""):
        return await request.sources.counts.get(others)
    return MatchCounts({"state": Counter(await request.run(reads.state_counts()))}, is_complete=True)


async def _facet(request: SiteRequest, text: str, name: str) -> Facet:
    term = FACETS[name]
    found = await request.sources.counts.get(with_term(text, term, ""))
    shown = found.by[name].most_common(VALUES_SHOWN)
    others = len(found.by[name]) - len(shown)
    return Facet(name, term, shown, value_of(text, term), found.is_complete, others)


def _only_term(text: str, name: str, value: str) -> str:
    """Return a search that has only the term `name:value`. If the search of a page cannot be
    parsed, the page builds its links with this function instead of `with_term`."""
    return f"{name}:{value}" if value else ""


async def retries(request: SiteRequest) -> Response:
    """Show the jobs that wait for another attempt: their groups, and a page of them."""
    at = await current_moment(request.connection)
    rows = await request.run(retry_page(JOBS_PER_PAGE, request.parameter("start")))
    groups = await request.sources.retries.get(None)
    return await page(
        request, "retries.html", at=at, rows=rows, retries=groups, actions=actions_for(SCHEDULED)
    )


async def show(request: SiteRequest) -> Response:
    """Show a job with its steps, attempts, progress and log. Raises `JobNotFound`."""
    job = await request.run(reads.job(request.path_params["job_id"]))
    alike, others, has_counted_all = await _same_failures(request, job)
    recorded = await request.run_in_thread(steps.recorded(job.id, ROWS, request.parameter("start")))
    # Hide the buttons that cannot work for this durable job. For example, "Run now" would not end
    # its wait.
    useless = {
        "run": recorded.version and job.state == AWAITING,
        "cancel": recorded.committed or recorded.closing,
        "restore": recorded.closing == "cancel",
    }
    why_not_editable = HAS_STEPS if recorded.total else await request.sources.compute(partial(why_not, job))
    actions = dict(actions_for(job.state))
    # Offer to cancel the job, because deleting it would not undo its steps.
    if recorded.version and job.state == QUARANTINED:
        actions["cancel"] = ACTIONS["cancel"]
    if job.state not in ENDED and (recorded.committed or recorded.closing == "failure"):
        actions["delete"] = ACTIONS["delete"]  # Nothing else can stop the job.
    return await page(
        request,
        "job.html",
        job=job,
        actions={name: each for name, each in actions.items() if not useless.get(name)},
        recorded=recorded,
        axis=TimeAxis.of(recorded.steps.items, job.state_wt if job.state in ENDED else wall_ms()),
        last_try_wt=last_try_wt,
        skipped=skipped_signals(recorded.steps.items),
        has_ended=job.state in ENDED,
        is_editable=not why_not_editable,
        why_not_editable=why_not_editable if job.state in EDITED_STATES else "",
        result=_result(request),
        steps=phases_of(job.history, job.deliveries),
        parts_of=parts_of,
        continuations_max=CONTINUATIONS_MAX,
        alike=alike,
        others=others,
        has_counted_all=has_counted_all,
    )


def _result(request: SiteRequest) -> str:
    """Return the message about the change that led to the page of a job, or ""."""
    result = RESULTS.get(request.parameter("done"), "")
    others = SideEffectCounts.read(request.parameter("others")).text(is_done=True)
    return f"{result} That {others}." if result and others else result


def is_searchable(error_type: str) -> bool:
    """Return whether a type of error can be written as a search term."""
    return 0 < len(error_type) <= ERROR_TYPE_CHARS_MAX


async def _same_failures(request: SiteRequest, job: JobSummaryRow) -> tuple[str, int, bool]:
    """Return a search for the jobs of the same task that failed with the same type of error, their
    number without this job, and whether all failed jobs of the task were counted."""
    if not job.error or not is_searchable(job.error[0]):
        return "", 0, True
    of_task = f"state:failed task:{job.task}"
    alike = with_term(of_task, "exception", job.error[0])
    found = await request.sources.counts.get(of_task)
    others = found.by["error"][job.error[0]]
    if job.state == FAILED:
        others = max(0, others - 1)  # The cached count may not include this job.
    return alike, others, found.is_complete


# The attempts of a job, and their tracebacks ----------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    """Describes a period in the life of a job: an attempt, or the time between attempts. Between
    attempts, `attempt` is 0. `lasted_ms` is None if the period has not ended."""

    state: str
    at_wt: int
    lasted_ms: int | None
    attempt: int = 0
    worker: str = ""
    about: str = ""
    trace: str = ""


def phases_of(states: Sequence[StateRow], deliveries: int) -> list[Phase]:
    """Return the phases of a job, the newest first. `deliveries` counts all attempts, including
    those whose states the store no longer has."""
    phases: list[Phase] = []
    # `deliveries` can be too low, because a client of the low-level storage API sets the state
    # Processing without increasing it.
    attempt = max(deliveries, sum(each.name == PROCESSING for each in states))
    for index, entry in enumerate(states):
        # Other records, such as "Acknowledged" of the Celery broker, do not end an attempt.
        after = next((each for each in reversed(states[:index]) if each.name in STATES), None)
        before = next((each.name for each in states[index + 1 :] if each.name in STATES), "")
        lasted_ms = None if after is None else max(0, after.at_wt - entry.at_wt)
        if entry.name == PROCESSING:
            phases.append(_attempt(entry, after, attempt, lasted_ms))
            attempt -= 1
        elif before != PROCESSING or entry.name not in ENDINGS:
            phases.append(Phase(state=entry.name, at_wt=entry.at_wt, lasted_ms=lasted_ms, about=entry.reason))
    return phases


def _attempt(entry: StateRow, after: StateRow | None, number: int, lasted_ms: int | None) -> Phase:
    ending = after if after is not None and after.name in ENDINGS else None
    data = {name: str(value or "") for name, value in ending.data.items()} if ending else {}
    if data.get("error_type"):
        about = error_line(data["error_type"], data.get("message", ""))
    else:
        about = (after or entry).reason
    return Phase(
        state=ending.name if ending else PROCESSING,
        at_wt=entry.at_wt,
        lasted_ms=lasted_ms,
        attempt=number,
        worker=str(entry.data.get("worker") or ""),
        about=about,
        trace=data.get("trace", ""),
    )


@dataclass(frozen=True, slots=True)
class Part:
    """Holds a part of a traceback. If `frames` is above 0, the part has that many library frames
    and can be folded. Otherwise it is always shown."""

    text: str
    frames: int = 0


def parts_of(trace: str) -> Sequence[Part]:
    """Split a traceback so that the frames of libraries can be folded. Nothing is folded if no
    frame belongs to the user's own code."""
    sections = [(section, _is_library(section)) for section in _sections(trace)]
    if not any(FRAME.match(section) and not is_library for section, is_library in sections):
        return [Part(trace)]
    groups = [
        (is_library, [section for section, _ in group])
        for is_library, group in groupby(sections, itemgetter(1))
    ]
    return [Part("".join(group), len(group) if is_library else 0) for is_library, group in groups]


def _is_library(section: str) -> bool:
    found = FRAME.match(section)
    return found is not None and LIBRARY.search(found[1]) is not None


def _sections(trace: str) -> list[str]:
    """Split a traceback into frames with their code, and the text between the frames."""
    sections: list[str] = []
    for line in trace.splitlines(keepends=True):
        goes_on = line.startswith("    ") and sections and FRAME.match(sections[-1])
        if goes_on or (sections and not FRAME.match(line) and not FRAME.match(sections[-1])):
            sections[-1] += line
        else:
            sections.append(line)
    return sections


ROUTES: Final = (
    route("/jobs", get=search),
    route("/jobs/{job_id}", get=show),
    route("/retries", get=retries),
)
