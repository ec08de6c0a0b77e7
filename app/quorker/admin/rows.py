"""Defines the replies of the store's queries as typed records.

A field has the name that the query gives it, so showing another value takes one line here. Names
that end in `_wt` are wall times in milliseconds, where 0 and None mean "never". A field that older
members do not send has a default.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from functools import cache
from typing import Any, Literal, Self, cast, get_args, get_type_hints

from quorker.records import WorkerInfo, from_reply, instant, result_value
from quorker.recurring import coming_slots, managing_app, zone_of
from quorker.values.hidden import hidden_in, shown_values
from quorker.values.payload import DEPTH_MAX, measure_depth


@dataclass(frozen=True, kw_only=True)
class Row:
    """The base of all rows. `reply` holds the values as they were received, because the JSON that
    the command line and the HTTP API print is a released format."""

    reply: Mapping[str, Any] = field(repr=False, compare=False)

    @classmethod
    def of(cls, reply: Mapping[str, Any], **more: Any) -> Self:
        """Return the row for a reply. `more` has the fields that the caller has computed."""
        reply = {**reply, **more} if more else reply
        values: dict[str, Any] = {
            name: reply[name] if inner is None else _nested(inner, reply[name])
            for name, inner in _field_types(cast("type", cls)).items()
            if name in reply
        }
        return cls(reply=reply, **values)

    def document(self) -> Mapping[str, Any]:
        """Return the fields that are printed as JSON."""
        return self.reply


@cache
def _field_types(kind: type) -> dict[str, type[Row] | None]:
    """Return the fields of a row, each with the type of the rows inside it, if there are any."""
    return {
        name: next(
            (each for each in (hint, *get_args(hint)) if isinstance(each, type) and issubclass(each, Row)),
            None,
        )
        for name, hint in get_type_hints(kind).items()
    }


def _nested(kind: type[Row], value: Any) -> Row | list[Row] | None:
    if value is None:
        return None
    return kind.of(value) if hasattr(value, "keys") else [kind.of(each) for each in value]


# Jobs -------------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True)
class CallRow(Row):
    """Holds the fields that jobs and recurring jobs have in common. In lists, `args` has only the
    start of long arguments."""

    id: str
    task: str
    args: bytes
    args_size: int
    queue: str
    priority: int
    tags: Sequence[str]
    created_wt: int

    @property
    def has_all_arguments(self) -> bool:
        return self.args_size <= len(self.args)

    @property
    def hidden_arguments(self) -> frozenset[str]:
        return hidden_in(self.reply)

    def shown_arguments(self) -> tuple[list[Any] | None, dict[str, Any] | None]:
        """Return the positional and keyword arguments with hidden values masked, or `(None, None)`
        if the arguments are incomplete or unreadable."""
        return shown_values(self.reply)

    def document(self) -> Mapping[str, Any]:
        args, kwargs = self.shown_arguments()
        return {**self.reply, "args": args, "kwargs": kwargs}


@dataclass(frozen=True, kw_only=True)
class LeaseRow(Row):
    """The lease of the worker that runs a job."""

    token: int
    session: int
    worker: str
    since_wt: int


@dataclass(frozen=True, kw_only=True)
class ParentRow(Row):
    """The job or batch that a job waits for. `state` is None if the parent has expired."""

    id: str
    state: str | None


@dataclass(frozen=True, kw_only=True)
class JobRow(CallRow):
    """A job in a list. `error` is the type and the message of its last failure. `state` is None for
    a job that the storage API has created without one."""

    state: str | None
    reason: str
    state_wt: int
    data: Mapping[str, Any]
    failures: int
    deliveries: int
    due_wt: int
    error: Sequence[str] | None
    lease: LeaseRow | None = None
    parent: ParentRow | None = None
    tenant: str = ""
    limit_key: str = ""
    ordered: str = ""


@dataclass(frozen=True, kw_only=True)
class HistoryRow(Row):
    """A state that a job has been in. `data` depends on the state."""

    name: str
    reason: str
    at_wt: int
    data: Mapping[str, Any]
    log_index: int


@dataclass(frozen=True, kw_only=True)
class RetryRow(Row):
    """The retry rule of a job."""

    attempts: int
    delays_ms: Sequence[int]
    base_ms: int
    cap_ms: int
    on_exceed: str


@dataclass(frozen=True, kw_only=True)
class ProgressRow(Row):
    """The progress that a job has last reported."""

    done: float
    total: float | None
    message: str


@dataclass(frozen=True, kw_only=True)
class LogLineRow(Row):
    """A line that a job has logged."""

    number: int
    text: str
    at_wt: int


@dataclass(frozen=True, kw_only=True)
class JobLogRow(Row):
    """The log of a job. `dropped` counts the older lines that are no longer kept."""

    state: str
    lines: Sequence[LogLineRow]
    dropped: int


@dataclass(frozen=True, kw_only=True)
class BlockerRow(Row):
    """A thing that keeps a job from running; see `records.Blocker`."""

    code: str
    subject: str
    summary: str
    remedy: str
    link: str
    until_wt: int


@dataclass(frozen=True, kw_only=True)
class JobDetailRow(JobRow):
    """Everything that is stored about a job. `history` has the newest state first."""

    timeout_ms: int
    headers: Mapping[str, str]
    unique_key: str
    retry: RetryRow | None
    history: Sequence[HistoryRow]
    result: bytes | None
    expires_wt: int
    waits_for_limit: bool
    start_by_wt: int
    continuations: Sequence[str]
    batch: str | None
    behind: str = ""  # the first job of its ordered key, if that is another job
    progress: ProgressRow | None = None
    log: Sequence[LogLineRow] = ()
    blockers: Sequence[BlockerRow] = ()

    def shown_result(self) -> Any:
        """Return the decoded result, or its bytes if it is unreadable or too deep to print."""
        value = result_value(self.result)
        return self.result if measure_depth(value, "result") > DEPTH_MAX + 2 else value

    def document(self) -> Mapping[str, Any]:
        return {**super().document(), "result": self.shown_result()}


# Batches and recurring jobs ---------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True)
class CallbackRow(Row):
    """A job that runs after a batch. `state` is None if the job has expired."""

    id: str
    task: str
    on: str
    state: str | None


@dataclass(frozen=True, kw_only=True)
class BatchRow(Row):
    """A batch and the states of its jobs. Lists leave out the expiry and the callbacks."""

    id: str
    name: str
    state: str
    created_wt: int
    completed_wt: int
    total: int
    pending: int
    succeeded: int
    failed: int
    deleted: int
    quarantined: int
    expires_in_ms: int | None = None
    callbacks: Sequence[CallbackRow] = ()


@dataclass(frozen=True, kw_only=True)
class BatchJobRow(JobRow):
    """A job in the graph of a batch."""

    parent_id: str
    part: Literal["member", "continuation", "callback"]


@dataclass(frozen=True, kw_only=True)
class RecurringRow(CallRow):
    """A recurring job. It has either a `cron` expression or an interval, `every_ms`."""

    cron: str
    zone: str
    every_ms: int
    misfire: str
    grace_ms: int
    unique_key: str
    next_wt: int | None
    last_slot_wt: int | None
    last_fired_wt: int | None
    last_job_id: str
    fired: int
    paused: bool
    paused_wt: int | None
    reason: str
    author: str
    error: str
    start_wt: int | None = None
    end_wt: int | None = None
    ended: bool = False

    @property
    def manager(self) -> str:
        """The name of the app whose code declares this recurring job, or ""."""
        return managing_app(self.reply)

    @property
    def time_zone(self) -> tzinfo:
        return zone_of(self.reply)

    def next_slots(self, count: int, now_wt: int) -> list[datetime]:
        """Return the next times at which this recurring job fires."""
        return coming_slots(self.reply, count, now_wt)

    def document(self) -> Mapping[str, Any]:
        return {**super().document(), "managed_by": self.manager}


# Queues, workers, locks and limits --------------------------------------------------------------


@dataclass(frozen=True, kw_only=True)
class QueueRow(Row):
    """A queue with its waiting (`length`) and running (`fetched`) jobs. `slots` is the number of
    its jobs that its `workers` can run at a time."""

    name: str
    length: int
    fetched: int
    paused: bool
    paused_wt: int
    reason: str
    author: str
    workers: int
    slots: int
    waiting_since_wt: int = 0

    def document(self) -> Mapping[str, Any]:
        fields = {name: value for name, value in self.reply.items() if name != "first"}
        return fields | {"servers": self.workers}  # the name in 0.2.0


@dataclass(frozen=True, kw_only=True)
class PauseRow(Row):
    """Records who paused a worker, when and why."""

    since_wt: int
    reason: str
    author: str


@dataclass(frozen=True, kw_only=True)
class WorkerRow(Row):
    """Describes a connected worker or client. A client has 0 `slots`. For a worker that uses the
    storage API, `session`, `busy` and `locks` are None. `tasks` is empty if the worker's tasks are
    unknown."""

    name: str
    session: int | None
    queues: Sequence[str]
    slots: int
    busy: int | None
    locks: int | None
    weights: Mapping[str, int]
    slots_by_queue: Mapping[str, int]
    tasks: Sequence[str]
    since_wt: int
    heard_ms_ago: int
    pause: PauseRow | None

    @property
    def paused(self) -> bool:
        return self.pause is not None


@dataclass(frozen=True, kw_only=True)
class LockRow(Row):
    """A lock that is held. `waiters` has the sessions of the first processes that wait for it."""

    resource: str
    token: int
    owner: str
    session: int
    worker: str
    granted_wt: int
    expires_in_ms: int | None
    waiting: int
    waiters: Sequence[int] = ()

    @property
    def is_internal(self) -> bool:
        """Whether quorker holds this lock itself, to mark the running version of an app."""
        return self.resource.startswith("quorker:schedules:")

    @property
    def holder(self) -> str:
        return self.worker or self.owner or f"session {self.session}"


@dataclass(frozen=True, kw_only=True)
class LimitRow(Row):
    """A key that limits concurrency or rate. `holders` is the number of its running jobs."""

    key: str
    holders: int
    waiting: int
    next_wt: int
    next_start_in_ms: int
    paused: bool = False
    held_by: str = ""

    def document(self) -> Mapping[str, Any]:
        return {
            "key": self.key,
            "running": self.holders,
            "waiting": self.waiting,
            "next_start_in_ms": self.next_start_in_ms,
        }


@dataclass(frozen=True, kw_only=True)
class LimitRuleRow(Row):
    """Holds the rule of a limit key: at most `limit` jobs run at a time, and at most `rate` jobs
    start within `rate_ms` milliseconds. 0 means no limit."""

    key: str
    limit: int
    rate: int
    rate_ms: int


@dataclass(frozen=True, kw_only=True)
class LimitJobsRow(Row):
    """The first jobs that run and wait under a limit key."""

    running: Sequence[JobRow]
    waiting: Sequence[JobRow]


# Tasks and the store ----------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True)
class TaskRow(Row):
    """A task and the number of its stored jobs."""

    task: str
    jobs: int


@dataclass(frozen=True, kw_only=True)
class TaskStatsRow(Row):
    """Counts the newest jobs of a task by state, and holds percentiles of how long the succeeded
    jobs waited and ran."""

    task: str
    total: int
    sampled: int
    states: Mapping[str, int]
    latency_ms: Mapping[str, int] | None
    duration_ms: Mapping[str, int] | None


@dataclass(frozen=True, kw_only=True)
class StoreLimitsRow(Row):
    """Holds the limits of the store: how many jobs it accepts, and how long it keeps them."""

    succeeded_ttl_ms: int
    deleted_ttl_ms: int
    failed_ttl_ms: int
    max_jobs: int
    max_state_bytes: int
    max_lost_deliveries: int
    least_retention_ms: int = 0
    untaken_ms: int = 0


def worker_info(row: WorkerRow) -> WorkerInfo:
    pause = row.pause
    return from_reply(
        WorkerInfo,
        row.reply,
        running=row.busy,
        heard_seconds_ago=row.heard_ms_ago / 1000,
        paused=row.paused,
        paused_since=instant(pause.since_wt) if pause else None,
        reason=pause.reason if pause else "",
        author=pause.author if pause else "",
    )
