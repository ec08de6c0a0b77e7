"""Defines the table of all operations of the HTTP API, and the app and description made from it."""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from quorker.admin import kinds, rules
from quorker.admin.changes import CANCEL, DELETE, RESTORE
from quorker.admin.kinds import Kind
from quorker.admin.search_language import NAMES
from quorker.dashboard.api import jobs, resources, schemas, streams
from quorker.dashboard.api.responses import STALE_HEADER, error_response, json_response, to_json
from quorker.dashboard.api.schemas import FLAG, SCHEMAS, TEXT, WHOLE, Schema
from quorker.dashboard.guard import ROLE
from quorker.dashboard.job_actions import ACTIONS
from quorker.dashboard.pages import backups
from quorker.dashboard.proxies import root_of
from quorker.dashboard.routing import ERRORS, SiteRequest, route
from quorker.dashboard.sources import Sources
from quorker.errors import Busy
from quorker_core.errors import InvalidInput, QuorkerError, Rejected
from quorker_core.jobs.queries.search import COUNTED_BY
from quorker_core.member.membership_changes import Action
from quorker_core.version import VERSION
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.dashboard")

CACHE_BUSTER: Final = "_"  # jQuery and other clients add this parameter to bypass caches.
WARNING_HEADER: Final = "Quorker-Warning"
DRY_RUN: Final = re.compile(r"dry[-_]?run|preview|simulate", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter in the query, in the path or in a header."""

    name: str
    text: str
    schema: Schema = field(default_factory=TEXT.copy)
    where: str = "query"
    is_required: bool = False


@dataclass(frozen=True, slots=True)
class ApiRoute:
    """Describes one operation of the HTTP API, such as `GET /jobs`. `result` is the name of the
    response's schema, or the media type of a stream. `body` is a pair: the name of the request's
    schema, and an example."""

    request: str
    name: str
    handler: Callable[[SiteRequest], Awaitable[object]]
    result: str
    summary: str
    parameters: Sequence[Parameter] = ()
    body: tuple[str, object] | None = None
    status: int = 200

    @property
    def query_names(self) -> list[str]:
        return [each.name for each in self.parameters if each.where == "query"]


KEY: Final = Parameter(
    "Idempotency-Key",
    "For 24 hours, the same call with the same key returns the first job.",
    {**TEXT, "minLength": 1, "maxLength": 512},
    "header",
)
SIGNAL_KEY: Final = replace(KEY, text="For 24 hours, the job ignores further signals with the same key.")
FROM_STEP: Final = Parameter("from_step", "Run a durable job again from this step, such as `charge#2`.")
SEARCH: Final = Parameter("q", "As in the search box: `state:failed task:send_*`.")
PAGE: Final = (
    Parameter("limit", "Rows on a page.", {"type": "integer", "minimum": 1, "maximum": schemas.LIMIT_MAX}),
    Parameter("after", "`next` of the previous page."),
)
COUNTS: Final = (
    SEARCH,
    Parameter("by", "What to count by.", {"enum": list(COUNTED_BY)}, is_required=True),
    Parameter("part", "Only values that contain this text."),
)
WAIT: Final = Parameter(
    "wait",
    "Time to wait for the job: seconds, or text such as 500ms.",
    {**schemas.DURATION, "maximum": schemas.WAIT_SECONDS_MAX},
)
EVENTS: Final = (
    Parameter("Last-Event-ID", "Continue after this event.", where="header"),
    Parameter("after", "The same as `Last-Event-ID`."),
    Parameter("task", "A name, or a pattern: `send_*`."),
    Parameter("queue", "Name of the queue."),
)
REASON: Final = Parameter("reason", "Shown to other operators.")
ADDRESS: Final = Parameter("address", "`HOST:PORT`, as other members reach it.")
BACKUP: Final = (
    Parameter("stale", "Copy all that one member has, even without a majority.", FLAG),
    Parameter("member", "Id of the member to copy. Default: the member that the dashboard uses.", WHOLE),
    Parameter("no_history", "Leave out the finished jobs on disk.", FLAG),
)
EXAMPLE_JOB: Final = {"task": "welcome", "args": [42]}


def _matching(name: str) -> ApiRoute:
    action = ACTIONS[name]
    summary = f"{action.text} all jobs that match a search, for about a second."
    body = "MatchingChange", {"q": f"state:{action.states[0].lower()}", "at_most": 1000}
    handler = partial(jobs.change_matching, action)
    return ApiRoute(f"POST /jobs/{name}", f"{name}Matching", handler, "ChangedMany", summary, body=body)


# fmt: off
def _pausing(path: str, name: str, kind: Kind) -> tuple[ApiRoute, ...]:
    return (
        ApiRoute(f"POST {path}/pause", f"pause{name}", partial(resources.pause, kind), "Changed",
                 f"Pause a {kind.noun}. Running jobs finish.", [REASON]),
        ApiRoute(f"POST {path}/resume", f"resume{name}", partial(resources.resume, kind), "Changed",
                 f"Resume a {kind.noun}."),
    )


def _rule(path: str, name: str, kind: Kind, example: object) -> tuple[ApiRoute, ...]:
    schema = f"{name}Settings"
    return (
        ApiRoute(f"POST {path}", f"set{name}", partial(resources.set_rule, kind, schema), "RuleSet",
                 f"Change some settings of a {kind.noun}, also for waiting jobs.", body=(schema, example)),
        ApiRoute(f"DELETE {path}", f"reset{name}", partial(resources.reset_rule, kind), "Changed",
                 f"Remove the rule of a {kind.noun}."),
    )


ENDPOINTS: Final = (
    ApiRoute("GET /jobs", "searchJobs", jobs.search, "Jobs", "Search jobs.", [SEARCH, *PAGE]),
    ApiRoute("POST /jobs", "enqueue", jobs.enqueue, "Enqueued",
             "Enqueue a job.", [KEY], ("NewJob", EXAMPLE_JOB), status=201),
    ApiRoute("POST /jobs/bulk", "enqueueMany", jobs.enqueue_many, "EnqueuedMany",
             "Enqueue several jobs, all or none.", [KEY], ("NewJobs", {"jobs": [EXAMPLE_JOB]}), status=201),
    *map(_matching, ACTIONS),
    ApiRoute("GET /jobs.csv", "exportTable", streams.export_csv, "text/csv",
             "Export matching jobs for a spreadsheet.", [SEARCH]),
    ApiRoute("GET /jobs.jsonl", "exportLines", streams.export_lines, "application/jsonl",
             "Export matching jobs as JSON lines.", [SEARCH]),
    ApiRoute("GET /events", "followJobs", streams.events, "text/event-stream",
             "Follow all changes of jobs, as server-sent events.", EVENTS),
    ApiRoute("GET /jobs/{job_id}", "readJob", jobs.read, "JobDetails", "Read everything about a job."),
    ApiRoute("DELETE /jobs/{job_id}", "deleteJob", partial(jobs.change, DELETE), "Changed",
             "Delete a job in any state."),
    ApiRoute("GET /jobs/{job_id}/result", "readResult", jobs.result, "Result",
             "Wait for the result of a job.", [WAIT]),
    ApiRoute("POST /jobs/{job_id}/requeue", "requeueJob", jobs.requeue, "Changed",
             "Run a job again, with all its attempts.", [FROM_STEP]),
    ApiRoute("GET /jobs/{job_id}/steps", "readSteps", jobs.read_steps, "Steps",
             "Read the steps, waits and children of a durable job.", PAGE),
    ApiRoute("POST /jobs/{job_id}/signals/{name:path}", "signalJob", jobs.signal, "Signalled",
             "Send a signal to a durable job.", [SIGNAL_KEY], ("SignalValue", {"approved": True})),
    ApiRoute("POST /jobs/{job_id}/edit", "editJob", jobs.edit, "Changed",
             "Replace the arguments of a job.", body=("NewArguments", {"args": [42], "kwargs": {}})),
    ApiRoute("POST /jobs/{job_id}/cancel", "cancelJob", partial(jobs.change, CANCEL), "Changed",
             "Delete a job unless it has finished. A durable job undoes its steps first."),
    ApiRoute("POST /jobs/{job_id}/restore", "restoreJob", partial(jobs.change, RESTORE), "Changed",
             "Return a deleted job to its former state and due time."),
    ApiRoute("GET /counts", "countJobs", jobs.count, "Counts", "Count matching jobs by value.", COUNTS),
    ApiRoute("GET /retries", "readRetries", resources.retries, "Jobs",
             "Read the jobs that wait for another attempt. Unlike the search `state:retrying`, this also "
             "lists jobs that were postponed after a failure.", PAGE),
    ApiRoute("GET /retries/groups", "readRetryGroups", resources.retry_groups, "RetryGroups",
             "Count the jobs that wait for another attempt, by task and error."),

    ApiRoute("GET /tasks", "readTasks", resources.tasks, "Tasks", "Read the tasks of stored jobs.", PAGE),
    ApiRoute("GET /tasks/{task}", "readTask", resources.task, "Task", "Read the statistics of a task."),
    ApiRoute("GET /queues", "readQueues", resources.queues, "Queues", "Read the queues.", PAGE),
    *_pausing("/queues/{queue}", "Queue", kinds.QUEUE),
    ApiRoute("GET /recurring", "readRecurring", resources.recurring, "Recurring",
             "Read the recurring jobs.", PAGE),
    *_pausing("/recurring/{recurring_id}", "Recurring", kinds.RECURRING),
    ApiRoute("POST /recurring/{recurring_id}/trigger", "triggerRecurring", resources.trigger, "Enqueued",
             "Enqueue a job of a recurring job now. If a job holds its unique key, return that job with a warning.", status=201),
    ApiRoute("DELETE /recurring/{recurring_id}", "removeRecurring", resources.remove_recurring, "Changed",
             "Remove a recurring job, but not the jobs that it has enqueued."),
    ApiRoute("GET /batches", "readBatches", resources.batches, "Batches", "Read the batches.", PAGE),
    ApiRoute("GET /batches/{batch_id}", "readBatch", resources.batch, "Batch", "Read a batch's progress."),
    ApiRoute("GET /workers", "readWorkers", resources.workers, "Workers", "Read the workers.", PAGE),
    *_pausing("/workers/{worker:path}", "Worker", kinds.WORKER),
    ApiRoute("GET /limits", "readLimits", resources.limits, "Limits", "Read the limit keys in use.", PAGE),
    ApiRoute("GET /limits/held", "readHeldKeys", resources.held_keys, "HeldKeys",
             "Read the ordered keys that a failed job holds.", PAGE),
    ApiRoute("GET /limits/rules", "readLimitRules", resources.limit_rules, "LimitRules",
             "Read the rules that override the limits in the code.", PAGE),
    *_rule("/limits/rules/{name:path}", "Limit", rules.LIMIT, {"rate": "10/s"}),
    ApiRoute("GET /tenants", "readTenants", resources.tenants, "Tenants", "Read the tenants.", PAGE),
    ApiRoute("GET /tenants/{name:path}", "readTenant", resources.tenant, "Tenant", "Read a tenant."),
    *_rule("/tenants/{name:path}", "Tenant", rules.TENANT, {"weight": 3}),
    ApiRoute("GET /locks", "readLocks", resources.locks, "Locks", "Read the locks that are held.", PAGE),
    ApiRoute("GET /audit", "readAudit", resources.audit_trail, "Audit", "Read who changed what.",
             (*PAGE, Parameter("operators_only", "Leave out the routine changes of apps.", FLAG))),

    ApiRoute("GET /health", "readHealth", resources.health, "Health", "Read what needs attention."),
    ApiRoute("GET /store", "readStore", resources.store, "Store", "Read the size and limits of the store."),
    ApiRoute("POST /store", "setStoreLimits", resources.set_store_limits, "Store",
             "Change some limits of the store.", body=("NewStoreLimits", {"max_jobs": 2_000_000})),
    ApiRoute("GET /store/history", "readHistory", resources.history_status, "History",
             "Read the size and limits of the history on disk."),
    ApiRoute("POST /store/history", "setHistoryLimits", resources.set_history_limits, "History",
             "Change some limits of the history.", body=("NewHistoryLimits", {"max_bytes": 2**34})),
    ApiRoute("POST /store/history/forget-gaps", "forgetHistoryGaps", resources.forget_gaps, "History",
             "Accept that the jobs which the history lacks are lost."),
    ApiRoute("GET /store/history/rules", "readRetentionRules", resources.retention_rules, "RetentionRules",
             "Read the retention of queues and tasks.", PAGE),
    *(ApiRoute(f"POST /store/history/rules/{scope}/{{name:path}}", f"set{scope.title()}Retention",
               partial(resources.set_retention, scope), "Changed",
               f"Change the retention of a {scope}. 0 removes a limit.", body=("Retention", {"keep_ms": 3_600_000}))
      for scope in ("queue", "task")),
    ApiRoute("POST /restore/resume", "resumeRestored", resources.resume_restored, "Resumed",
             "Resume the queues and schedules that a restore has paused."),
    ApiRoute("POST /cluster/backup", "downloadBackup", backups.download, backups.MEDIA_TYPE,
             "Download a backup, which includes hidden arguments.", BACKUP),
    ApiRoute("GET /cluster", "readCluster", resources.cluster, "Cluster", "Read members and job counts."),
    ApiRoute("POST /cluster/members/{member_id}", "addMember",
             partial(resources.change_members, Action.ADD), "MemberChanged", "Add a member.", [ADDRESS]),
    ApiRoute("DELETE /cluster/members/{member_id}", "removeMember",
             partial(resources.change_members, Action.REMOVE), "MemberChanged", "Remove a member permanently."),
    ApiRoute("POST /cluster/members/{member_id}/lead", "transferLeadership",
             partial(resources.change_members, Action.LEAD), "MemberChanged", "Make a member the leader."),
)
# fmt: on
API_NAMES: Final = frozenset(
    {
        *NAMES,
        *schemas.NEW_JOB["properties"],
        *schemas.MATCHING["properties"],
        *(name for each in ENDPOINTS for name in each.query_names),
    }
)
"""These names are search terms, body fields or query parameters somewhere in the API."""


def _by_path() -> dict[str, dict[str, ApiRoute]]:
    """Return the endpoints by path and lower-case method."""
    paths: dict[str, dict[str, ApiRoute]] = {}
    for endpoint in ENDPOINTS:
        method, path = endpoint.request.split()
        paths.setdefault(path, {})[method.lower()] = endpoint
    return paths


# The app ----------------------------------------------------------------------------------------


def make_api(sources: Sources) -> Starlette:
    """Return the app to mount at `/api/v1`."""
    routes = [
        route(path, **{method: partial(_respond, endpoint) for method, endpoint in methods.items()})
        for path, methods in _by_path().items()
    ]
    api = Starlette(
        routes=[route("/openapi.json", get=_describe), *routes],
        exception_handlers=dict.fromkeys((QuorkerError, HTTPException, Exception), _respond_to_error),
    )
    api.state.sources = sources
    api.state.warned_about = set[str]()
    return api


async def _respond(endpoint: ApiRoute, request: SiteRequest) -> Response:
    warning = _check_parameters(endpoint, request)
    result = await endpoint.handler(request)
    if isinstance(result, Response):
        response = result
    else:
        response = await request.sources.compute(partial(json_response, result, endpoint.status))
    if request.method == "GET" and (why := request.staleness(await request.sources.status.get(None))):
        response.headers[STALE_HEADER] = why
    if warning:
        response.headers[WARNING_HEADER] = warning
    return response


def _check_parameters(endpoint: ApiRoute, request: SiteRequest) -> str:
    """Return a warning about a query parameter that is unknown or is given twice, or "". Raises
    `InvalidInput` if it is not safe to ignore the parameter.

    The `allow` function of a web app may read parameters of its own, such as an API key. So if
    `allow` is set, an unknown parameter is reported only if its name is in `API_NAMES`, begins with
    `args`, or looks like a request for a dry run.
    """
    warning = ""
    for name, times in Counter(name for name, _ in request.query_params.multi_items()).items():
        is_for_the_app = ROLE in request.scope and name not in API_NAMES and not name.startswith("args")
        if name in endpoint.query_names:
            mistake = f"{name!r} is given twice: give it once" if times > 1 else ""
        elif name == CACHE_BUSTER or (is_for_the_app and not DRY_RUN.fullmatch(name)):
            mistake = ""
        else:
            mistake = f"this request has no parameter {name[:100]!a}: {_advice(endpoint)}"
        if mistake and _is_unsafe_to_ignore(endpoint, name):
            raise InvalidInput(mistake)
        warning = warning or mistake
    if warning and endpoint.name not in request.app.state.warned_about:
        request.app.state.warned_about.add(endpoint.name)
        logger.warning("a parameter of %s was ignored, because %s", endpoint.request, warning)
    return warning


def _is_unsafe_to_ignore(endpoint: ApiRoute, name: str) -> bool:
    """Return whether ignoring the parameter could change jobs that the caller wants to keep.

    Any parameter of a bulk change may be meant to narrow it. A caller who writes
    `/jobs?state=failed` believes that the response has only failed jobs, and may go on to delete
    all of them.
    """
    if endpoint.result == "ChangedMany":
        return True
    if SEARCH in endpoint.parameters:
        return name in (SEARCH.name, *NAMES) or name.startswith("args")
    return not endpoint.request.startswith("GET") and bool(DRY_RUN.fullmatch(name))


def _advice(endpoint: ApiRoute) -> str:
    if endpoint.body:
        _, example = endpoint.body
        return f"write all values in the body, as in {to_json(example)}"
    advice = f"it takes {', '.join(endpoint.query_names) or 'none'}"
    if SEARCH in endpoint.parameters:
        advice += "; write the search in the parameter q, as in ?q=state:failed"
    return advice


async def _respond_to_error(request: Request, error: Exception) -> Response:
    if isinstance(error, HTTPException):
        code = HTTPStatus(error.status_code).phrase.lower().replace(" ", "_")
        return error_response(error.status_code, code, error.detail, **(error.headers or {}))
    if isinstance(error, Rejected):
        status = 429 if error.reason in ("over_quota", "mailbox_full") else 409
        return error_response(status, error.reason, error.detail or error.reason)
    for kind, status, code in ERRORS:
        if isinstance(error, kind):
            headers = {"Retry-After": "1"} if kind is Busy else {}
            message = await SiteRequest(request.scope).sources.explain(error)
            return error_response(status, code, message.removeprefix("--"), **headers)
    return error_response(500, "internal", "This is a fault of quorker: the log of the dashboard has more.")


# The description --------------------------------------------------------------------------------


async def _describe(request: SiteRequest) -> Response:
    return json_response(description(root_of(request)))


def description(address: str) -> Schema:
    """Return the OpenAPI description of the API that is mounted at this path."""
    return {
        "openapi": "3.1.0",
        "info": {"title": "quorker", "version": VERSION},
        "servers": [{"url": address}],
        "security": [{}, {"token": []}],
        "paths": {
            path.replace(":path", ""): {method: _operation(endpoint) for method, endpoint in methods.items()}
            for path, methods in _by_path().items()
        },
        "components": {
            "schemas": SCHEMAS,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _operation(endpoint: ApiRoute) -> Schema:
    in_path = [
        Parameter(
            name, f"The {name.replace('_', ' ')}.", WHOLE if name == "member_id" else TEXT, "path", True
        )
        for name in re.findall(r"{(\w+)", endpoint.request)
    ]
    operation: Schema = {
        "operationId": endpoint.name,
        "summary": endpoint.summary,
        "parameters": [
            {
                "name": each.name,
                "in": each.where,
                "description": each.text,
                "schema": each.schema,
                "required": each.is_required,
            }
            for each in (*in_path, *endpoint.parameters)
        ],
        "responses": {
            str(endpoint.status): {"description": "Done.", "content": _content(endpoint.result)},
            "default": {"description": "An error.", "content": _content("Error")},
        },
    }
    if endpoint.body:
        schema, example = endpoint.body
        operation["requestBody"] = {"required": True, "content": _content(schema, example=example)}
    return operation


def _content(name: str, **more: object) -> Schema:
    """Return the description of a body, given the name of its schema or its media type."""
    if name in SCHEMAS:
        return {"application/json": {"schema": schemas.reference(name), **more}}
    return {name: {"schema": {**TEXT, "format": "binary"} if name == backups.MEDIA_TYPE else TEXT}}
