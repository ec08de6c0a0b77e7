"""The HTTP API: what the pages show and do, as JSON for programs in any language."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin import changes, kinds
from quorker.admin.changes import CANCEL, DELETE, REQUEUE, JobVerb
from quorker.admin.counts import count_jobs
from quorker.admin.editing import edit_job
from quorker.admin.reads import run
from quorker.admin.search import search_page, time_limit
from quorker.admin.search_language import current_search
from quorker.client.operations import ConnectionHost
from quorker.dashboard.api_cluster import ClusterApi
from quorker.dashboard.api_description import LIMIT_MAX, WAIT_SECONDS_MAX, description
from quorker.dashboard.api_enqueueing import BODY_BYTES_MAX, enqueue, read_object, value_of_field
from quorker.dashboard.api_errors import answer_error, json_answer
from quorker.dashboard.api_events import stream
from quorker.dashboard.api_matching import change_matching
from quorker.dashboard.api_parameters import check_parameters
from quorker.dashboard.api_resources import ResourceApi
from quorker.dashboard.exports import export
from quorker.dashboard.forms import read_body
from quorker.dashboard.guard import user_of
from quorker.dashboard.job_actions import ACTIONS
from quorker.dashboard.job_pages import JOBS_PER_PAGE, SEARCH_SECONDS
from quorker.dashboard.members import Reporters
from quorker.dashboard.pages import Pages
from quorker.dashboard.rendering import root_of
from quorker.errors import JobCancelled, JobFailed, JobPending
from quorker.jobs import JobHandle
from quorker.values.checks import parse_duration
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.queries.search import COUNTED_BY

COUNT_SECONDS: Final = 0.3
VALUES_MAX: Final = 20
ENDINGS: Final = {JobPending: "pending", JobFailed: "failed", JobCancelled: "deleted"}


@dataclass(frozen=True, slots=True)
class Api:
    """Answers requests over the connection of the pages."""

    pages: Pages

    async def describe(self, request: Request) -> Response:
        """The OpenAPI description."""
        return json_answer(description(root_of(request)))

    async def enqueue(self, request: Request) -> Response:
        """Store a job."""
        job_id = await enqueue(request, self.pages.connection)
        return json_answer({"id": job_id}, 201, Location=f"{root_of(request)}/jobs/{job_id}")

    async def jobs(self, request: Request) -> Response:
        """Search, a page at a time. A page may be short or empty although others follow."""
        check_parameters(request, "q", "limit", "after")
        search = await current_search(self.pages.connection, request.query_params.get("q", ""))
        limit = int(_number(request, "limit", JOBS_PER_PAGE, 1, LIMIT_MAX))
        after = request.query_params.get("after", "")
        plan = search_page(search, limit, after, is_over=time_limit(SEARCH_SECONDS))
        rows, following = await run(self.pages.connection, plan)
        return json_answer({"jobs": [row.document() for row in rows], "next": following})

    async def events(self, request: Request) -> Response:
        """Changes of jobs as they happen."""
        return await stream(request, self.pages.connection)

    async def export(self, request: Request) -> Response:
        """All jobs that match a search, as a file."""
        return await export(request, self.pages.connection)

    async def counts(self, request: Request) -> Response:
        """The most frequent values among the jobs that match a search."""
        check_parameters(request, "q", "by", "part")
        name, text = request.query_params.get("by", ""), request.query_params.get("q", "")
        if name not in COUNTED_BY:
            raise InvalidInput(f"by is {name!r}: write {', '.join(COUNTED_BY)}")
        part = request.query_params.get("part", "").casefold()
        plan = count_jobs(await current_search(self.pages.connection, text), time_limit(COUNT_SECONDS), name)
        found = await run(self.pages.connection, plan)
        values = [each for each in found.by[name].most_common() if part in each[0].casefold()]
        counts = [{"value": value, "jobs": number} for value, number in values[:VALUES_MAX]]
        return json_answer({"matches": found.total, "is_complete": found.is_complete, "counts": counts})

    async def job(self, request: Request) -> Response:
        """All about one job."""
        return json_answer(await self.pages.find_job(request.path_params["job_id"]))

    async def result(self, request: Request) -> Response:
        """Wait until the job has finished, or the time is up."""
        (job_id,) = kinds.JOB.checked([request.path_params["job_id"]])
        wait = _wait_seconds(request)
        handle: JobHandle[Any] = JobHandle(job_id, ConnectionHost(self.pages.connection))
        found = {"id": job_id, "outcome": "succeeded", "result": None, "message": ""}
        try:
            found["result"] = await handle.aresult(wait)
        except (JobPending, JobFailed, JobCancelled) as why:
            found |= {"outcome": ENDINGS[type(why)], "message": str(why)}
        return json_answer(found)

    async def requeue(self, request: Request) -> Response:
        """Run it again."""
        return await self._change(request, REQUEUE)

    async def cancel(self, request: Request) -> Response:
        """Only a job that has not finished."""
        return await self._change(request, CANCEL)

    async def edit(self, request: Request) -> Response:
        """Give a waiting job other arguments."""
        body = read_object(await read_body(request, BODY_BYTES_MAX, "body"), ("args", "kwargs"), "a call")
        args = value_of_field(body, "args", list, "a list") if "args" in body else None
        kwargs = value_of_field(body, "kwargs", dict, "an object") if "kwargs" in body else None
        (job_id,) = kinds.JOB.checked([request.path_params["job_id"]])
        await run(self.pages.connection, edit_job(user_of(request), job_id, args, kwargs))
        return json_answer({"id": job_id, "changed": True})

    async def delete(self, request: Request) -> Response:
        """In any state."""
        return await self._change(request, DELETE)

    async def _change(self, request: Request, verb: JobVerb) -> Response:
        (job_id,) = kinds.JOB.checked([request.path_params["job_id"]])
        done = await run(self.pages.connection, changes.change_job(user_of(request), verb, job_id))
        if done.ending == "skipped":
            raise Rejected("wrong_state", f"job {job_id} was not {verb.done}: {done.why}")
        return json_answer({"id": job_id, "changed": done.ending == "changed"})

    async def change_matching(self, request: Request) -> Response:
        """All that match a search, a step at a time."""
        action = ACTIONS[request.url.path.rpartition("/")[2]]
        return json_answer(await change_matching(request, self.pages.connection, action))


def make_api(pages: Pages, reporters: Reporters) -> Starlette:
    """An app to mount at `/api/v1`."""
    api = Api(pages)
    return Starlette(
        routes=[
            Route("/openapi.json", api.describe),
            Route("/jobs", api.jobs),
            Route("/jobs", api.enqueue, methods=["POST"]),
            *(Route(f"/jobs/{name}", api.change_matching, methods=["POST"]) for name in ACTIONS),
            Route("/jobs.csv", api.export),
            Route("/jobs.jsonl", api.export),
            Route("/jobs/{job_id}", api.job),
            Route("/jobs/{job_id}", api.delete, methods=["DELETE"]),
            Route("/jobs/{job_id}/result", api.result),
            Route("/jobs/{job_id}/requeue", api.requeue, methods=["POST"]),
            Route("/jobs/{job_id}/cancel", api.cancel, methods=["POST"]),
            Route("/jobs/{job_id}/edit", api.edit, methods=["POST"]),
            Route("/counts", api.counts),
            *ResourceApi(pages, reporters).routes(),
            Route("/events", api.events),
            *ClusterApi(pages).routes(),
        ],
        exception_handlers=dict.fromkeys((QuorkerError, HTTPException, Exception), answer_error),
    )


def _wait_seconds(request: Request) -> float:
    """Return the duration in the parameter `wait`. Raises `InvalidInput`."""
    text = request.query_params.get("wait") or "0"
    seconds = parse_duration(text)
    if seconds is None or not 0 <= seconds <= WAIT_SECONDS_MAX:  # also false for nan
        raise InvalidInput(f"wait is {text!r}: give 0 to {WAIT_SECONDS_MAX} seconds, as in 20 or 500ms")
    return seconds


def _number(request: Request, name: str, default: float, lowest: float, highest: float) -> float:
    """A number of the query. Raises `InvalidInput`."""
    text = request.query_params.get(name, "")
    try:
        number = float(text or default)
    except ValueError:
        number = -1.0
    if not lowest <= number <= highest:  # also false for nan
        raise InvalidInput(f"{name} is {text!r}: give {lowest} to {highest}")
    return number
