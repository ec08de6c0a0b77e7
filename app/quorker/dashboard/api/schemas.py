"""Defines the JSON schemas of the bodies of requests and responses."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields
from typing import Any, Final, TypeAlias

from quorker.admin.rows import StoreLimitsRow
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.records.lifecycle import STATES

Schema: TypeAlias = dict[str, Any]

LIMIT_MAX: Final = 500
WAIT_SECONDS_MAX: Final = 30
TEXT: Final[Schema] = {"type": "string"}
WHOLE: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
DURATION: Final[Schema] = {"type": ["number", "string"], "minimum": 0}


def _object(**properties: Schema) -> Schema:
    """Return the schema of an object that always has these fields."""
    return {"type": "object", "properties": properties, "required": list(properties)}


def _list(of: Schema) -> Schema:
    return {"type": "array", "items": of}


def _or_null(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def reference(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def _request(required: Sequence[str], **properties: Schema) -> Schema:
    """Return the schema of a request body, which has no other fields than these."""
    return {
        "type": "object",
        "required": list(required),
        "additionalProperties": False,
        "properties": properties,
    }


def _with_warnings(**required: Schema) -> Schema:
    return {**_object(**required, warnings=_list(TEXT)), "required": list(required)}


def _page(**rows: Schema) -> Schema:
    return _object(**rows, next={**TEXT, "description": "`after` of the next page, empty at the end."})


def _page_of(rows: str, /, **properties: Schema) -> Schema:
    """Return the schema of a page whose field `rows` lists objects with these properties."""
    return _page(**{rows: _list(_object(**properties))})


WHOLE_OR_NULL: Final = _or_null(WHOLE)
TIME: Final[Schema] = _or_null({**TEXT, "format": "date-time"})
NUMBERS: Final[Schema] = {"type": "object", "additionalProperties": WHOLE}
UNCHECKED: Final[Schema] = {**FLAG, "description": "Enqueue even if no worker has the task yet."}
JOB_OPTIONS: Final[Schema] = {
    "queue": TEXT,
    "priority": {"type": "integer", "minimum": -100, "maximum": 100},
    "delay": {**DURATION, "description": "Time until it may run: seconds, or text such as 10m."},
    "at": {**TEXT, "format": "date-time", "description": "When it may run, instead of a delay."},
    "timeout": {**DURATION, "description": "Time for each attempt: seconds, or text such as 10m."},
    "retries": {**WHOLE, "description": "Retries after the first attempt."},
    "after": {**TEXT, "description": "Id of a job that has to succeed first."},
    "tenant": {**TEXT, "description": "The customer for whom the job runs. Tenants take turns."},
    "ordered": {**TEXT, "description": "Jobs of the task with this key run one at a time, in order."},
    "unique": {**TEXT, "description": "A key that only one unfinished job may have."},
    "debounce": {**DURATION, "description": "Replace the waiting job of the unique key, and wait this long."},
    "debounce_at_most": {**DURATION, "description": "The longest time that `debounce` postpones a job."},
    "tags": _list(TEXT),
    "hide": {
        **_list(TEXT),
        "description": "Arguments to show as `<hidden>`: names, or 0 for the first of `args`.",
    },
    "headers": {"type": "object", "additionalProperties": TEXT},
}
NEW_ARGUMENTS: Final[Schema] = {
    **_request((), args=_list({}), kwargs={"type": "object"}),
    "description": "Replaces all arguments. A field may be left out only if it is empty in the job.",
}
JOB_CALL: Final = _request(["task"], task=TEXT, **NEW_ARGUMENTS["properties"], **JOB_OPTIONS)
NEW_JOB: Final = _request(["task"], **JOB_CALL["properties"], unchecked=UNCHECKED)
NEW_JOBS: Final = _request(
    ["jobs"], jobs={**_list(JOB_CALL), "minItems": 1, "maxItems": JOBS_PER_COMMAND_MAX}, unchecked=UNCHECKED
)
MATCHING: Final = _request(
    ["q"],
    q={**TEXT, "description": "As in the search box: `state:failed task:send_*`."},
    at_most={**WHOLE, "description": "Change nothing if more jobs match. Needed in the first call."},
    after={**TEXT, "description": "`next` of the call before."},
)
STORE_LIMITS: Final = {each.name: WHOLE for each in fields(StoreLimitsRow) if each.name != "reply"}
NEW_STORE_LIMITS: Final = _request((), **STORE_LIMITS)
JOB: Final = _object(
    id=TEXT,
    task=TEXT,
    queue=TEXT,
    state=_or_null({"enum": list(STATES)}),
    args=_or_null(_list({})),
    kwargs=_or_null({"type": "object"}),
    priority={"type": "integer"},
    created_wt=WHOLE,
    created_at=TIME,
    state_at=TIME,
    due_at=TIME,
    failures=WHOLE,
    tags=_list(TEXT),
)
SCHEMAS: Final[Schema] = {
    "Error": _object(error=_object(code=TEXT, message=TEXT)),
    "NewJob": NEW_JOB,
    "NewJobs": NEW_JOBS,
    "NewArguments": NEW_ARGUMENTS,
    "EnqueuedMany": _with_warnings(ids=_list(TEXT)),
    "Enqueued": _with_warnings(id=TEXT),
    "Job": JOB,
    "JobDetails": {
        "allOf": [
            reference("Job"),
            _object(
                result={},
                history=_list(_object(name=TEXT, at_wt=WHOLE)),
                blockers=_list(reference("Blocker")),
            ),
        ]
    },
    "Blocker": _object(code=TEXT, subject=TEXT, summary=TEXT, remedy=TEXT, link=TEXT, until_wt=WHOLE),
    "Jobs": _page(jobs=_list(reference("Job"))),
    "Result": _object(
        id=TEXT,
        outcome={"enum": ["succeeded", "failed", "deleted", "pending"]},
        result={"description": "What the task returned."},
        message={**TEXT, "description": "Why there is no result."},
    ),
    "Steps": _page(
        steps=_list(
            _object(
                **dict.fromkeys(("place", "kind", "state", "error", "trace"), TEXT),
                **dict.fromkeys(("started_at", "ended_at", "due_at"), TIME),
                tries=WHOLE,
                value={"description": "The result of a step, or the value of a signal."},
                jobs=_list(TEXT),
                signals=_list(TEXT),
            )
        ),
        unread_signals=NUMBERS,
    ),
    "SignalValue": {"description": "Any JSON value. `current_job.receive` returns it.", "properties": {}},
    "Signalled": _object(id=TEXT, signal=TEXT),
    "Changed": _object(id=TEXT, changed=FLAG),
    "Counts": _object(
        matches=WHOLE,
        is_complete={**FLAG, "description": "False if only the newest jobs were counted in the time."},
        counts=_list(_object(value=TEXT, jobs=WHOLE)),
    ),
    "MatchingChange": MATCHING,
    "ChangedMany": _object(
        changed=WHOLE,
        left_alone={**WHOLE, "description": "Jobs that changed meanwhile, or cannot be restored."},
        error={**TEXT, "description": "Why it stopped early, or empty."},
        next={**TEXT, "description": "`after` of the next call, empty at the end."},
    ),
    "MemberChanged": _object(id=WHOLE, changed=FLAG),
    "Queues": _page_of(
        "queues",
        name=TEXT,
        waiting=WHOLE,
        running=WHOLE,
        workers=WHOLE,
        length=WHOLE,
        fetched=WHOLE,
        paused=FLAG,
        servers=WHOLE,
        slots=WHOLE,
    ),
    "Recurring": _page_of(
        "recurring",
        id=TEXT,
        task=TEXT,
        when=TEXT,
        cron=TEXT,
        zone=TEXT,
        next_wt=WHOLE_OR_NULL,
        paused=FLAG,
        start_wt=WHOLE_OR_NULL,
        end_wt=WHOLE_OR_NULL,
        ended=FLAG,
    ),
    "Batch": _object(
        id=TEXT,
        name=TEXT,
        state={"enum": ["Pending", "Succeeded", "Failed"]},
        **dict.fromkeys(("total", "pending", "succeeded", "failed", "deleted", "quarantined"), WHOLE),
        callbacks=_list(_object(id=TEXT, on=TEXT, state=_or_null(TEXT))),
    ),
    "Workers": _page_of(
        "workers",
        name=TEXT,
        queues=_list(TEXT),
        slots=WHOLE,
        busy=WHOLE_OR_NULL,
        member=WHOLE_OR_NULL,
        version=_or_null(TEXT),
        memory_mib=WHOLE_OR_NULL,
    ),
    "Limits": _page_of("limits", key=TEXT, running=WHOLE, waiting=WHOLE, next_start_in_ms=WHOLE),
    "LimitSettings": _request(
        (), concurrency=WHOLE, rate={**TEXT, "description": "10/s, 1/30s."}, burst=WHOLE, paused=FLAG
    ),
    "RuleSet": _with_warnings(id=TEXT, changed=FLAG),
    "LimitRules": _page_of(
        "rules",
        name=TEXT,
        concurrency=WHOLE_OR_NULL,
        rate=_or_null(TEXT),
        burst=WHOLE_OR_NULL,
        paused=FLAG,
    ),
    "HeldKeys": _page_of("keys", key=TEXT, job_id=TEXT, waiting=WHOLE),
    "TenantSettings": _request((), weight=WHOLE, concurrency=WHOLE, waiting_max=WHOLE),
    "Tenant": _object(
        name=TEXT,
        waiting=WHOLE,
        running=WHOLE,
        waiting_since_at=TIME,
        weight=WHOLE,
        concurrency=WHOLE_OR_NULL,
        waiting_max=WHOLE_OR_NULL,
        has_rule=FLAG,
    ),
    "Tenants": _page(tenants=_list(reference("Tenant"))),
    "Locks": _page_of("locks", resource=TEXT, worker=TEXT, token=WHOLE, granted_wt=WHOLE, waiting=WHOLE),
    "Batches": _page_of("batches", id=TEXT, name=TEXT, state=TEXT, total=WHOLE, pending=WHOLE),
    "Tasks": _page_of("tasks", task=TEXT, jobs=WHOLE),
    "Task": _object(
        task=TEXT,
        total=WHOLE,
        sampled=WHOLE,
        states=NUMBERS,
        latency_ms=_or_null(NUMBERS),
        duration_ms=_or_null(NUMBERS),
    ),
    "Audit": _page_of("entries", at_wt=WHOLE, user=TEXT, what=TEXT),
    "NewStoreLimits": NEW_STORE_LIMITS,
    "Store": _object(jobs=WHOLE, state_bytes=WHOLE, limits=_object(**STORE_LIMITS)),
    "History": _object(
        **dict.fromkeys(("member", "jobs", "bytes", "missing", "max_bytes", "memory_jobs"), WHOLE)
    ),
    "NewHistoryLimits": _request(
        (), max_bytes={**WHOLE, "description": "0 deletes the history and turns it off."}, memory_jobs=WHOLE
    ),
    "Retention": _request((), keep_ms=WHOLE, max_bytes=WHOLE),
    "RetentionRules": _page_of("rules", scope=TEXT, name=TEXT, keep_ms=WHOLE, max_bytes=WHOLE),
    "Resumed": _object(queues=_list(TEXT), schedules=_list(TEXT)),
    "Health": _object(
        ok={**FLAG, "description": "True if there are no findings."},
        findings=_list(
            _object(
                code=TEXT, severity={"enum": ["error", "warning"]}, subject=TEXT, summary=TEXT, remedy=TEXT
            )
        ),
    ),
    "Cluster": _object(
        leader=WHOLE_OR_NULL,
        term=WHOLE,
        survives=TEXT,
        members=_list(_object(id=WHOLE, address=TEXT, role=TEXT, connected=FLAG)),
        jobs=NUMBERS,
    ),
}
