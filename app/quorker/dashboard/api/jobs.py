"""Defines the handlers that enqueue, find, signal and change jobs."""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime
from functools import partial
from typing import Final

from starlette.responses import Response

from quorker.admin import bulk, changes, kinds, reads, steps
from quorker.admin.changes import REQUEUE, JobVerb
from quorker.admin.editing import edit_job
from quorker.admin.enqueueing import (
    IDEMPOTENCY_SECONDS,
    JobRequest,
    PreparedJobs,
    key_of_item,
    naming_job,
    prepare_jobs,
    submit_prepared,
)
from quorker.admin.parsing import Json
from quorker.admin.search import JobSearch, count_jobs, search_page, time_limit
from quorker.admin.search_language import current_moment, current_search, read_moment, read_search
from quorker.client.operations import ConnectionHost
from quorker.dashboard.api import responses, schemas
from quorker.dashboard.api.parsing import field_value, fields_of, read_json, read_limit, read_object
from quorker.dashboard.api.resources import ROWS
from quorker.dashboard.api.responses import ChangedResponse, Ending, ResultResponse, document, json_response
from quorker.dashboard.api.schemas import WAIT_SECONDS_MAX
from quorker.dashboard.job_actions import JobButton
from quorker.dashboard.proxies import root_of
from quorker.dashboard.routing import Quota, SiteRequest
from quorker.errors import BadPayload, JobCancelled, JobFailed, JobPending
from quorker.jobs import JobHandle
from quorker.records import unknown_page
from quorker.values.checks import parse_duration
from quorker.values.payload import DEPTH_MAX, measure_depth
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.queries.search import COUNTED_BY

JOBS_PER_PAGE: Final = 50
SEARCH_SECONDS: Final = 0.5
COUNT_SECONDS: Final = 0.3
VALUES_MAX: Final = 20
BULK_BYTES_MAX: Final = 2 << 20
ENDINGS: Final[Mapping[type, Ending]] = {JobPending: "pending", JobFailed: "failed", JobCancelled: "deleted"}
WAITING_CALLERS: Final = Quota("callers that wait for a result", 800)
"""This quota limits the requests that wait for a result. Each uses one of the 1,024 requests that a
member allows a connection to have open."""


# Enqueueing -------------------------------------------------------------------------------------


async def enqueue(request: SiteRequest) -> Response:
    body = await read_json(request)
    fields = fields_of(body, schemas.NEW_JOB, "a job")
    job = _job_request(body, request.headers.get("idempotency-key"))
    prepared = await request.run(prepare_jobs([job], _remedy(fields)))
    (job_id,), notes = await _submit(request, prepared)
    return json_response(
        responses.EnqueuedResponse(id=job_id, **notes), 201, Location=f"{root_of(request)}/jobs/{job_id}"
    )


async def enqueue_many(request: SiteRequest) -> object:
    fields = await read_object(request, schemas.NEW_JOBS, "a list of jobs", BULK_BYTES_MAX)
    items = field_value(fields, "jobs", list, "a list")
    key = request.headers.get("idempotency-key")
    if not 1 <= len(items) <= JOBS_PER_COMMAND_MAX:
        raise InvalidInput(f"jobs has {len(items)} items: send 1 to {JOBS_PER_COMMAND_MAX} in one request")
    jobs: list[JobRequest] = []
    for index, item in enumerate(items):
        with naming_job(index):
            fields_of(item, schemas.JOB_CALL, "a job", "the item")
            jobs.append(_job_request(item, key and key_of_item(key, index)))
    prepared = await request.run_in_thread(prepare_jobs(jobs, _remedy(fields)))
    ids, notes = await _submit(request, prepared)
    return responses.EnqueuedManyResponse(ids=ids, **notes)


def _remedy(fields: Mapping[str, Json]) -> str | None:
    """Return the advice for a task that no worker has, or None if the request allows such tasks."""
    return None if field_value(fields, "unchecked", bool, "true or false") else 'Send "unchecked": true'


async def _submit(
    request: SiteRequest, prepared: PreparedJobs
) -> tuple[Sequence[str], Mapping[str, Sequence[str]]]:
    """Enqueue the jobs. Return their ids, and the field `warnings` if an option was not applied."""
    is_idempotent = "idempotency-key" in request.headers
    ids = await request.run(submit_prepared(request.actor, prepared.jobs, is_idempotent))
    return ids, {"warnings": prepared.warnings} if prepared.warnings else {}


def _job_request(body: Mapping[str, Json], key: str | None) -> JobRequest:
    """Options that are null are kept, because a request can do without a key in that way."""
    options = {name: value for name, value in body.items() if name in schemas.JOB_OPTIONS}
    fields = {name: value for name, value in body.items() if value is not None}
    if key is not None and fields.keys() & {"unique", "debounce"}:
        raise InvalidInput("Idempotency-Key becomes the unique key: send it without unique and debounce")
    if "at" in fields:
        options["at"] = _instant(options["at"])
    return JobRequest(
        task=fields.get("task", ""),
        args=field_value(fields, "args", list, "a list"),
        kwargs=field_value(fields, "kwargs", dict, "an object"),
        options=options if key is None else {**options, "unique": key, "unique_for": IDEMPOTENCY_SECONDS},
    )


def _instant(value: Json) -> datetime:
    try:
        found = datetime.fromisoformat(value)
    except TypeError, ValueError:
        found = None
    if found is None or found.utcoffset() is None:
        raise InvalidInput(f"at is {value!r}: write a time with its zone, 2027-01-01T12:00:00+00:00")
    return found


# Reading ----------------------------------------------------------------------------------------


async def search(request: SiteRequest) -> object:
    wanted = await current_search(request.connection, request.parameter("q"))
    limit = read_limit(request) or JOBS_PER_PAGE
    after = request.parameter("after")
    rows, following = await request.run(search_page(wanted, limit, after, is_over=time_limit(SEARCH_SECONDS)))
    return {"jobs": [*map(document, rows)], "next": following}


async def count(request: SiteRequest) -> object:
    name = request.parameter("by")
    part = request.parameter("part").casefold()
    if name not in COUNTED_BY:
        raise InvalidInput(f"by is {name!r}: write {', '.join(COUNTED_BY)}")
    wanted = await current_search(request.connection, request.parameter("q"))
    found = await request.run(count_jobs(wanted, time_limit(COUNT_SECONDS), name))
    counts = [
        responses.ValueCount(value=value, jobs=jobs)
        for value, jobs in found.by[name].most_common()
        if part in value.casefold()
    ]
    return responses.CountsResponse(
        matches=found.total, is_complete=found.is_complete, counts=counts[:VALUES_MAX]
    )


async def read(request: SiteRequest) -> object:
    job = await request.run(reads.job(request.path_params["job_id"]))
    return await request.sources.compute(partial(document, job))


async def result(request: SiteRequest) -> object:
    (job_id,) = kinds.JOB.checked([request.path_params["job_id"]])
    text = request.parameter("wait") or "0"
    seconds = parse_duration(text)
    if seconds is None or not 0 <= seconds <= WAIT_SECONDS_MAX:  # This also refuses nan.
        raise InvalidInput(f"wait is {text!r}: give 0 to {WAIT_SECONDS_MAX} seconds, as in 20 or 500ms")
    handle: JobHandle[object] = JobHandle(job_id, ConnectionHost(request.connection))
    try:
        with WAITING_CALLERS.held_by(request) if seconds else nullcontext():
            value = await handle.aresult(seconds)
    except (JobPending, JobFailed, JobCancelled) as why:
        return ResultResponse(id=job_id, outcome=ENDINGS[type(why)], result=None, message=str(why))
    if measure_depth(value, "result") > DEPTH_MAX + 2:
        raise BadPayload(f"the result is nested too deeply for JSON: read its bytes from /jobs/{job_id}")
    return ResultResponse(id=job_id, outcome="succeeded", result=value, message="")


# Changing ---------------------------------------------------------------------------------------


async def edit(request: SiteRequest) -> object:
    fields = await read_object(request, schemas.NEW_ARGUMENTS, "a call")
    job_id = request.path_params["job_id"]
    args = field_value(fields, "args", list, "a list") if "args" in fields else None
    kwargs = field_value(fields, "kwargs", dict, "an object") if "kwargs" in fields else None
    await request.run_in_thread(edit_job(request.actor, job_id, args, kwargs))
    return ChangedResponse(id=job_id, changed=True)


async def change(verb: JobVerb, request: SiteRequest) -> object:
    job_id = request.path_params["job_id"]
    done = await request.run(changes.change_job(request.actor, verb, job_id))
    if done.ending == "skipped":
        raise Rejected("wrong_state", f"job {job_id} was not {verb.done}: {done.why}")
    return ChangedResponse(id=job_id, changed=done.ending == "changed")


async def change_matching(action: JobButton, request: SiteRequest) -> object:
    """Change the next portion of the jobs that match a search. The cursor includes the time of the
    first request, so that later requests evaluate the search as of that same time."""
    fields = await read_object(request, schemas.MATCHING, "a change")
    if "q" not in fields:
        raise InvalidInput('q is missing: send the search in every call, or "q": "" to match all jobs')
    text = field_value(fields, "q", str, "a search")
    after = field_value(fields, "after", str, "text")
    at_text, colon, cursor = after.partition(":")
    await request.sources.require_majority()
    at = read_moment(at_text) if after else await current_moment(request.connection, "linearizable")
    if at is None or (after and not colon):
        raise unknown_page(after)
    wanted = bulk.changeable(read_search(text, at.now_wt), action.verb, action.states, at)
    if not after:
        await _check_at_most(request, fields, wanted)
    step = await bulk.change_step(request.connection, request.actor, action.verb, wanted, cursor)
    request.sources.clear()
    following = f"{at}:{step.after}" if step.after or step.error else ""
    others = step.side_effects.text(is_done=True)
    notes = {"warnings": [f"this call {others}"]} if others else {}
    return responses.ChangedManyResponse(
        changed=step.changed, left_alone=step.left_alone, error=step.error, next=following, **notes
    )


async def _check_at_most(request: SiteRequest, fields: Mapping[str, Json], wanted: JobSearch) -> None:
    if "at_most" not in fields:
        raise InvalidInput("at_most is missing: write how many jobs you expect at most")
    at_most = field_value(fields, "at_most", int, "how many jobs you expect at most")
    total = (await request.run(count_jobs(wanted, is_over=lambda: False))).total
    if total > at_most:
        raise Rejected("too_many", f"{total} jobs match, and at_most is {at_most}: nothing was changed")


# Durable jobs -----------------------------------------------------------------------------------


async def read_steps(request: SiteRequest) -> object:
    job_id = request.path_params["job_id"]
    limit = read_limit(request) or ROWS
    found = await request.run_in_thread(steps.recorded(job_id, limit, request.parameter("after")))
    rows = [*map(document, found.steps)]
    return {"steps": rows, "unread_signals": found.unread, "next": found.steps.after}


async def signal(request: SiteRequest) -> object:
    job_id = request.path_params["job_id"]
    name = request.path_params["name"]
    value = await read_json(request, if_empty=b"null")
    key = request.headers.get("idempotency-key")
    await request.run_in_thread(steps.signal(request.actor, job_id, name, value, key, is_routine=True))
    return responses.SignalledResponse(id=job_id, signal=name)


async def requeue(request: SiteRequest) -> object:
    if "from_step" not in request.query_params:
        return await change(REQUEUE, request)
    job_id = request.path_params["job_id"]
    await request.run(steps.requeue_from(request.actor, job_id, request.parameter("from_step")))
    return ChangedResponse(id=job_id, changed=True)
