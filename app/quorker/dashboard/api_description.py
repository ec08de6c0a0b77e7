"""The OpenAPI description of the HTTP API."""

from __future__ import annotations

from importlib.metadata import version
from typing import Any, Final, TypeAlias

from quorker.dashboard.job_actions import ACTIONS
from quorker_core.jobs.queries.search import COUNTED_BY
from quorker_core.jobs.tables.lifecycle import STATES

Schema: TypeAlias = dict[str, Any]

LIMIT_MAX: Final = 500
WAIT_SECONDS_MAX: Final = 30
TEXT: Final[Schema] = {"type": "string"}
WHOLE: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
DURATION: Final[Schema] = {"type": ["number", "string"], "minimum": 0}


def _object(**properties: Schema) -> Schema:
    """All of these are always there."""
    return {"type": "object", "properties": properties, "required": list(properties)}


def _list(of: Schema) -> Schema:
    return {"type": "array", "items": of}


def _or_null(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def _ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


NEW_JOB: Final[Schema] = {
    "type": "object",
    "required": ["task"],
    "additionalProperties": False,
    "properties": {
        "task": TEXT,
        "args": _list({}),
        "kwargs": {"type": "object"},
        "queue": TEXT,
        "priority": {"type": "integer", "minimum": -100, "maximum": 100},
        "delay": {**DURATION, "description": "Time until it may run: seconds, or text such as 10m."},
        "at": {**TEXT, "format": "date-time", "description": "When it may run, instead of a delay."},
        "timeout": {**DURATION, "description": "Time for each attempt: seconds, or text such as 10m."},
        "retries": {**WHOLE, "description": "Retries after the first attempt."},
        "after": {**TEXT, "description": "Id of a job that has to succeed first."},
        "tags": _list(TEXT),
        "hide": {
            **_list(TEXT),
            "description": "Arguments to show as `<hidden>`: names, or 0 for the first of `args`.",
        },
        "unchecked": {**FLAG, "description": "Also if no server has the task yet."},
    },
}
MATCHING: Final[Schema] = {
    "type": "object",
    "required": ["q"],
    "additionalProperties": False,
    "properties": {
        "q": {**TEXT, "description": "As in the search box: `state:failed task:send_*`."},
        "at_most": {**WHOLE, "description": "Change nothing if more jobs match. Needed in the first call."},
        "after": {**TEXT, "description": "`next` of the call before."},
    },
}
JOB: Final = _object(
    id=TEXT,
    task=TEXT,
    queue=TEXT,
    state=_or_null({"enum": list(STATES)}),
    args=_or_null(_list({})),
    kwargs=_or_null({"type": "object"}),
    priority={"type": "integer"},
    created_wt=WHOLE,
    failures=WHOLE,
    tags=_list(TEXT),
)
SCHEMAS: Final[Schema] = {
    "Error": _object(error=_object(code=TEXT, message=TEXT)),
    "NewJob": NEW_JOB,
    "NewArguments": {
        "description": "Replaces all arguments. A field may be left out only if it is empty in the job.",
        "type": "object",
        "additionalProperties": False,
        "properties": {"args": _list({}), "kwargs": {"type": "object"}},
    },
    "Enqueued": _object(id=TEXT),
    "Job": JOB,
    "JobDetails": {
        "allOf": [_ref("Job"), _object(result={}, history=_list(_object(name=TEXT, at_wt=WHOLE)))]
    },
    "Jobs": _object(
        jobs=_list(_ref("Job")),
        next={**TEXT, "description": "`after` of the next page, empty at the end."},
    ),
    "Result": _object(
        id=TEXT,
        outcome={"enum": ["succeeded", "failed", "deleted", "pending"]},
        result={"description": "What the task returned."},
        message={**TEXT, "description": "Why there is no result."},
    ),
    "Changed": _object(id=TEXT, changed=FLAG),
    "Counts": _object(
        matches=WHOLE,
        is_complete={**FLAG, "description": "False if only the newest jobs were counted in the time."},
        counts=_list(_object(value=TEXT, jobs=WHOLE)),
    ),
    "MatchingChange": MATCHING,
    "ChangedMany": _object(
        changed=WHOLE,
        left_alone={**WHOLE, "description": "They changed their state meanwhile."},
        error={**TEXT, "description": "Why it stopped early, or empty."},
        next={**TEXT, "description": "`after` of the next call, empty at the end."},
    ),
    "MemberChanged": _object(id=WHOLE, changed=FLAG),
    "Queues": _object(
        queues=_list(_object(name=TEXT, length=WHOLE, fetched=WHOLE, paused=FLAG, servers=WHOLE, slots=WHOLE))
    ),
    "Recurring": _object(
        recurring=_list(
            _object(
                id=TEXT,
                task=TEXT,
                when=TEXT,
                cron=TEXT,
                zone=TEXT,
                next_wt=_or_null(WHOLE),
                paused=FLAG,
                start_wt=_or_null(WHOLE),
                end_wt=_or_null(WHOLE),
                ended=FLAG,
            )
        )
    ),
    "Batch": _object(
        id=TEXT,
        name=TEXT,
        state={"enum": ["Pending", "Succeeded", "Failed"]},
        **dict.fromkeys(("total", "pending", "succeeded", "failed", "deleted", "quarantined"), WHOLE),
        callbacks=_list(_object(id=TEXT, on=TEXT, state=_or_null(TEXT))),
    ),
    "Workers": _object(
        workers=_list(
            _object(
                name=TEXT,
                queues=_list(TEXT),
                slots=WHOLE,
                busy=_or_null(WHOLE),
                member=_or_null(WHOLE),
                version=_or_null(TEXT),
                memory_mib=_or_null(WHOLE),
            )
        )
    ),
    "Limits": _object(limits=_list(_object(key=TEXT, running=WHOLE, waiting=WHOLE, next_start_in_ms=WHOLE))),
    "Locks": _object(
        locks=_list(_object(resource=TEXT, worker=TEXT, token=WHOLE, granted_wt=WHOLE, waiting=WHOLE))
    ),
    "Cluster": _object(
        leader=_or_null(WHOLE),
        term=WHOLE,
        survives=TEXT,
        members=_list(_object(id=WHOLE, address=TEXT, role=TEXT, connected=FLAG)),
        jobs={"type": "object", "additionalProperties": WHOLE},
    ),
}


def _parameter(name: str, text: str, schema: Schema, where: str = "query") -> Schema:
    return {"name": name, "in": where, "description": text, "schema": schema, "required": where == "path"}


def _json(schema: Schema) -> Schema:
    return {"content": {"application/json": {"schema": schema}}}


def _body(schema: str, example: Schema) -> Schema:
    return {"required": True, "content": {"application/json": {"schema": _ref(schema), "example": example}}}


def _operation(name: str, summary: str, answer: str, *parameters: Schema, status: int = 200) -> Schema:
    return {
        "operationId": name,
        "summary": summary,
        "parameters": list(parameters),
        "responses": {
            str(status): {"description": "Done.", **_json(_ref(answer))},
            "default": {"description": "An error.", **_json(_ref("Error"))},
        },
    }


JOB_ID: Final = _parameter("job_id", "Id of the job.", TEXT, "path")
KEY: Final = _parameter(
    "Idempotency-Key",
    "For 24 hours, the same call with the same key returns the first job.",
    {**TEXT, "minLength": 1, "maxLength": 512},
    "header",
)
MATCHING_JOBS: Final = _parameter("q", "As in the search box: `state:failed task:send_*`.", TEXT)
COUNTS: Final = (
    MATCHING_JOBS,
    {**_parameter("by", "What to count by.", {"enum": list(COUNTED_BY)}), "required": True},
    _parameter("part", "Only values that contain this.", TEXT),
)
SEARCH: Final = (
    MATCHING_JOBS,
    _parameter("limit", "Jobs on a page.", {"type": "integer", "minimum": 1, "maximum": LIMIT_MAX}),
    _parameter("after", "`next` of the page before.", TEXT),
)
WAIT: Final = _parameter(
    "wait",
    "Time to wait for the job: seconds, or text such as 500ms.",
    {**DURATION, "maximum": WAIT_SECONDS_MAX},
)
REASON: Final = _parameter("reason", "Shown to others.", TEXT)
RECURRING_ID: Final = _parameter("recurring_id", "Id of the recurring job.", TEXT, "path")
MEMBER_ID: Final = _parameter("member_id", "Id of the member.", WHOLE, "path")
ADDRESS: Final = _parameter("address", "`HOST:PORT`, as other members reach it.", TEXT)


LAST_ID: Final = _parameter("Last-Event-ID", "Continue after this event.", TEXT, "header")
ONLY_TASK: Final = _parameter("task", "A name, or a pattern: `send_*`.", TEXT)
ONLY_QUEUE: Final = _parameter("queue", "Name of the queue.", TEXT)


def _events() -> Schema:
    text = "Follow all changes of jobs, as server-sent events."
    operation = _operation("followJobs", text, "Error", LAST_ID, ONLY_TASK, ONLY_QUEUE)
    stream = {"text/event-stream": {"schema": TEXT}}
    operation["responses"]["200"] = {
        "description": "An event for each, until you close it.",
        "content": stream,
    }
    return {"get": operation}


def _export(name: str, summary: str, media: str) -> Schema:
    operation = _operation(name, summary, "Error", MATCHING_JOBS)
    operation["responses"]["200"] = {"description": "The file.", "content": {media: {"schema": TEXT}}}
    return {"get": operation}


ENQUEUE: Final = {
    **_operation("enqueue", "Enqueue a job.", "Enqueued", KEY, status=201),
    "requestBody": _body("NewJob", {"task": "welcome", "args": [42]}),
}


def _change_matching(name: str) -> Schema:
    text = f"{ACTIONS[name].text} all jobs that match a search, for about a second."
    example = {"q": f"state:{ACTIONS[name].states[0].lower()}", "at_most": 1000}
    operation = _operation(f"{name}Matching", text, "ChangedMany")
    return {**operation, "requestBody": _body("MatchingChange", example)}


def _pausing(path: str, noun: str, name: Schema) -> Schema:
    """Running jobs finish in each case."""
    pause = _operation(
        f"pause{noun}", "Start no more jobs there until it is resumed.", "Changed", name, REASON
    )
    resume = _operation(f"resume{noun}", "End its pause.", "Changed", name)
    return {f"{path}/pause": {"post": pause}, f"{path}/resume": {"post": resume}}


PATHS: Final[Schema] = {
    "/jobs": {"get": _operation("searchJobs", "Search jobs.", "Jobs", *SEARCH), "post": ENQUEUE},
    **{f"/jobs/{name}": {"post": _change_matching(name)} for name in ACTIONS},
    "/jobs.csv": _export("exportTable", "Export matching jobs for a spreadsheet.", "text/csv"),
    "/jobs.jsonl": _export("exportLines", "Export matching jobs, one JSON a line.", "application/jsonl"),
    "/events": _events(),
    "/jobs/{job_id}": {
        "get": _operation("readJob", "Read everything about a job.", "JobDetails", JOB_ID),
        "delete": _operation("deleteJob", "Delete a job in any state.", "Changed", JOB_ID),
    },
    "/jobs/{job_id}/result": {
        "get": _operation("readResult", "Wait for the result of a job.", "Result", JOB_ID, WAIT)
    },
    "/jobs/{job_id}/requeue": {
        "post": _operation("requeueJob", "Run a job again, with all its attempts.", "Changed", JOB_ID)
    },
    "/jobs/{job_id}/edit": {
        "post": {
            **_operation("editJob", "Give a waiting job other arguments.", "Changed", JOB_ID),
            "requestBody": _body("NewArguments", {"args": [42], "kwargs": {}}),
        }
    },
    "/jobs/{job_id}/cancel": {
        "post": _operation("cancelJob", "Delete a job unless it has finished.", "Changed", JOB_ID)
    },
    "/counts": {"get": _operation("countJobs", "Count matching jobs by their values.", "Counts", *COUNTS)},
    "/queues": {"get": _operation("readQueues", "Read the queues.", "Queues")},
    **_pausing("/queues/{queue}", "Queue", _parameter("queue", "Name of the queue.", TEXT, "path")),
    "/recurring": {"get": _operation("readRecurring", "Read the recurring jobs.", "Recurring")},
    **_pausing("/recurring/{recurring_id}", "Recurring", RECURRING_ID),
    "/recurring/{recurring_id}/trigger": {
        "post": _operation(
            "triggerRecurring", "Enqueue a job of it now.", "Enqueued", RECURRING_ID, status=201
        )
    },
    "/recurring/{recurring_id}": {
        "delete": _operation("removeRecurring", "Remove it. Its jobs stay.", "Changed", RECURRING_ID)
    },
    "/batches/{batch_id}": {
        "get": _operation(
            "readBatch",
            "Read how far a batch is.",
            "Batch",
            _parameter("batch_id", "Id of the batch.", TEXT, "path"),
        )
    },
    "/workers": {"get": _operation("readWorkers", "Read the processes that run jobs.", "Workers")},
    **_pausing("/workers/{worker}", "Worker", _parameter("worker", "Name of the worker.", TEXT, "path")),
    "/limits": {"get": _operation("readLimits", "Read the limit keys in use.", "Limits")},
    "/locks": {"get": _operation("readLocks", "Read the locks that are held.", "Locks")},
    "/cluster": {"get": _operation("readCluster", "Read the members and count the jobs.", "Cluster")},
    "/cluster/members/{member_id}": {
        "post": _operation("addMember", "Add a member.", "MemberChanged", MEMBER_ID, ADDRESS),
        "delete": _operation("removeMember", "Remove a member for good.", "MemberChanged", MEMBER_ID),
    },
    "/cluster/members/{member_id}/lead": {
        "post": _operation("transferLeadership", "Make a member the leader.", "MemberChanged", MEMBER_ID)
    },
}


def description(address: str) -> Schema:
    """`address`: the path below which the operations are."""
    return {
        "openapi": "3.1.0",
        "info": {"title": "quorker", "version": version("quorker")},
        "servers": [{"url": address}],
        "security": [{}, {"token": []}],
        "paths": PATHS,
        "components": {
            "schemas": SCHEMAS,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }
