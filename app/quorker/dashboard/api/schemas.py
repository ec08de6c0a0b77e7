"""Defines the JSON schemas of the bodies of requests and responses.

The schema of a row names the fields that the API promises, and takes their types from the row.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import UnionType
from typing import Final, Literal, TypeAlias, get_args, get_origin, get_type_hints

from quorker.admin.audit import AuditEntry
from quorker.admin.member_reports import ReportedWorkerRow
from quorker.admin.members import MemberRow
from quorker.admin.parsing import Json
from quorker.admin.rows import LimitView, QueueView, StoreLimitsRow
from quorker.admin.rules import RuleView, TenantView
from quorker.admin.steps import StepRow
from quorker.records import Blocker
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.queries.rows import (
    BatchRow,
    CallbackRow,
    HeldKeyRow,
    HistoryStatusRow,
    JobRow,
    LockRow,
    RecurringRow,
    RetentionRow,
    StateRow,
    TaskRow,
    TaskStatsRow,
)
from quorker_core.jobs.records.lifecycle import STATES
from quorker_core.member.findings import Finding

Schema: TypeAlias = dict[str, Json]

LIMIT_MAX: Final = 500
WAIT_SECONDS_MAX: Final = 30
TEXT: Final[Schema] = {"type": "string"}
WHOLE: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
_SCALARS: Final[Mapping[object, Schema]] = {str: TEXT, int: WHOLE, bool: FLAG}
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


def _row(kind: type, names: str, **others: Schema) -> Schema:
    """Return the schema of the named fields of a row or dataclass. `others` has the schemas of
    fields that the API adds or changes. A name that ends in `_at` is a time in ISO 8601."""
    hints = get_type_hints(kind)

    def of_field(name: str) -> Schema:
        return TIME if name.endswith("_at") else _of_type(hints[name])

    return _object(**{name: others[name] if name in others else of_field(name) for name in names.split()})


def _of_type(hint: object) -> Schema:
    origin, parts = get_origin(hint), get_args(hint)
    if origin is Literal:
        return {"enum": list(parts)}
    if origin is UnionType:
        return _or_null(_of_type(parts[0]))
    if origin is Sequence:
        return _list(_of_type(parts[0]))
    if origin is Mapping:
        return {"type": "object", "additionalProperties": _of_type(parts[1])}
    return _SCALARS[hint]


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
STORE_LIMITS: Final = dict.fromkeys(get_type_hints(StoreLimitsRow), WHOLE)
NEW_STORE_LIMITS: Final = _request((), **STORE_LIMITS)
JOB: Final = _row(
    JobRow,
    "id task queue state args kwargs priority created_wt created_at state_at due_at failures tags",
    state=_or_null({"enum": list(STATES)}),
    args=_or_null(_list({})),
    kwargs=_or_null({"type": "object"}),
    priority={"type": "integer"},
)
STEP: Final = _row(
    StepRow,
    "place kind state error trace started_at ended_at due_at tries value jobs signals",
    value={"description": "The result of a step, or the value of a signal."},
)
QUEUE: Final = _row(
    QueueView,
    "name waiting running workers length fetched paused servers slots",
    waiting=WHOLE,
    running=WHOLE,
    servers=WHOLE,
)
RECURRING: Final = _row(
    RecurringRow, "id task when cron zone next_wt paused start_wt end_wt ended", when=TEXT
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
                result={}, history=_list(_row(StateRow, "name at_wt")), blockers=_list(reference("Blocker"))
            ),
        ]
    },
    "Blocker": _row(Blocker, "code subject summary remedy link until_wt"),
    "Jobs": _page(jobs=_list(reference("Job"))),
    "Result": _object(
        id=TEXT,
        outcome={"enum": ["succeeded", "failed", "deleted", "pending"]},
        result={"description": "What the task returned."},
        message={**TEXT, "description": "Why there is no result."},
    ),
    "Steps": _page(steps=_list(STEP), unread_signals=NUMBERS),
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
    "Queues": _page(queues=_list(QUEUE)),
    "Recurring": _page(recurring=_list(RECURRING)),
    "Batch": _row(
        BatchRow,
        "id name state total pending succeeded failed deleted quarantined callbacks",
        state={"enum": ["Pending", "Succeeded", "Failed"]},
        callbacks=_list(_row(CallbackRow, "id on state")),
    ),
    "Workers": _page(
        workers=_list(_row(ReportedWorkerRow, "name queues slots busy member version memory_mib"))
    ),
    "Limits": _page(limits=_list(_row(LimitView, "key running waiting next_start_in_ms", running=WHOLE))),
    "LimitSettings": _request(
        (), concurrency=WHOLE, rate={**TEXT, "description": "10/s, 1/30s."}, burst=WHOLE, paused=FLAG
    ),
    "RuleSet": _with_warnings(id=TEXT, changed=FLAG),
    "LimitRules": _page(rules=_list(_row(RuleView, "name concurrency rate burst paused"))),
    "HeldKeys": _page(keys=_list(_row(HeldKeyRow, "key job_id waiting"))),
    "TenantSettings": _request((), weight=WHOLE, concurrency=WHOLE, waiting_max=WHOLE),
    "Tenant": _row(
        TenantView, "name waiting running waiting_since_at weight concurrency waiting_max has_rule"
    ),
    "Tenants": _page(tenants=_list(reference("Tenant"))),
    "Locks": _page(locks=_list(_row(LockRow, "resource worker token granted_wt waiting"))),
    "Batches": _page(batches=_list(_row(BatchRow, "id name state total pending"))),
    "Tasks": _page(tasks=_list(_row(TaskRow, "task jobs"))),
    "Task": _row(TaskStatsRow, "task total sampled states latency_ms duration_ms"),
    "Audit": _page(entries=_list(_row(AuditEntry, "at_wt user what"))),
    "NewStoreLimits": NEW_STORE_LIMITS,
    "Store": _object(jobs=WHOLE, state_bytes=WHOLE, limits=_object(**STORE_LIMITS)),
    "History": _row(HistoryStatusRow, "member jobs bytes missing max_bytes memory_jobs", missing=WHOLE),
    "NewHistoryLimits": _request(
        (), max_bytes={**WHOLE, "description": "0 deletes the history and turns it off."}, memory_jobs=WHOLE
    ),
    "Retention": _request((), keep_ms=WHOLE, max_bytes=WHOLE),
    "RetentionRules": _page(rules=_list(_row(RetentionRow, "scope name keep_ms max_bytes"))),
    "Resumed": _object(queues=_list(TEXT), schedules=_list(TEXT)),
    "Health": _object(
        ok={**FLAG, "description": "True if there are no findings."},
        findings=_list(_row(Finding, "code severity subject summary remedy")),
    ),
    "Cluster": _object(
        leader=WHOLE_OR_NULL,
        term=WHOLE,
        survives=TEXT,
        members=_list(_row(MemberRow, "id address role connected")),
        jobs=NUMBERS,
    ),
}
