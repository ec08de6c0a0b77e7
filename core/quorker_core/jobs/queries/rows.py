"""Declares the replies of queries. Each reply is declared here and nowhere else.

A query builds its reply with one of these classes, so type checkers compare what it sends with the
declaration. A row is a dict, and travels as a msgpack map. A client turns that map back into the
row with `of`, and reads its fields as attributes. The public records and the schemas of the HTTP
API are made from the same classes.

A field with a default may be absent from the map, because only some queries send it, or because
members of the previous release do not. Fields that a client does not know are kept. Names that end
in `_wt` are wall times in milliseconds, where 0 and None mean "never".

Clients import this module at startup, so it must not import the store.
"""

from annotationlib import Format, get_annotations
from collections.abc import Mapping, Sequence
from functools import cache, partial
from operator import itemgetter
from typing import Final, Literal, Self, TypeAlias, cast, dataclass_transform, get_args, get_type_hints

from quorker_core.packing import Decoded

SAMPLE_MAX: Final = 2_000
"""A `TaskStatsRow` describes at most this many jobs."""

Fields: TypeAlias = Mapping[str, Decoded]
"""A msgpack map as it has arrived, before it is turned into a row."""

Packed: TypeAlias = bytes
"""Values in msgpack. Rows that have a field named `bytes` need this other name of the type."""

StateFields: TypeAlias = Mapping[str, str | int | None]
"""The data of a job's state. `StateRecord` lists the keys of each state."""


@dataclass_transform(kw_only_default=True)
class ReplyRow(dict[str, Decoded]):
    """A dict whose keys are declared like the fields of a dataclass, and can be read as
    attributes."""

    def __init_subclass__(cls) -> None:
        for name in get_annotations(cls, format=Format.FORWARDREF):
            read = partial(_value_or, name, vars(cls)[name]) if name in vars(cls) else itemgetter(name)
            setattr(cls, name, property(read))

    @classmethod
    def of(cls, reply: Fields, **more: object) -> Self:
        """Build a row from a decoded reply, and convert its nested maps to rows too. `more` adds or
        replaces fields."""
        row = cls(**{**reply, **more})
        for name, kind in _inner_rows(cast("type", cls)).items():
            if inner := row.get(name):
                row[name] = kind.of(inner) if hasattr(inner, "keys") else [*map(kind.of, inner)]
        return row


def _value_or(name: str, default: object, row: Fields) -> object:
    return row.get(name, default)


@cache
def _inner_rows(kind: type) -> dict[str, type[ReplyRow]]:
    """Return the fields that hold a row or a list of rows, each with the class of those rows."""
    return {
        name: each
        for name, hint in get_type_hints(kind).items()
        for each in (hint, *get_args(hint))
        if isinstance(each, type) and issubclass(each, ReplyRow)
    }


class CountedPage(ReplyRow):
    """A page of a list that has `total` rows."""

    rows: Sequence[Fields]
    total: int


# Jobs -------------------------------------------------------------------------------------------


class CallRow(ReplyRow):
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


class LeaseRow(ReplyRow):
    """The lease of the worker that runs a job."""

    token: int
    job_id: str
    queue: str
    session: int
    worker: str
    kind: str
    since_wt: int


class ParentRow(ReplyRow):
    """The job or batch that a job waits for. `state` is None if the parent has expired."""

    id: str
    state: str | None


class WaitingRow(ReplyRow):
    """A continuation that waits. A delete of its parent either starts it or deletes it too."""

    id: str
    parent_id: str
    is_started_by_delete: bool


Effect: TypeAlias = Literal[
    "deleted", "started", "cancelled", "woken", "batch", "result", "refused", "slot", "key"
]


class EffectRow(ReplyRow):
    """One effect of deleting the job `cause_id`, or of the failure of the batch `cause_id`.

    A continuation `id` is `deleted` or `started`, a child job is `cancelled`, and a durable job
    that waits may be `woken`. A `batch` loses one of its `pending` jobs, or a succeeded one if that
    is 0. The job's own `result` may still be read, or its cancel is `refused`. It frees a worker's
    `slot`, or the ordered `key` named in `id`.
    """

    id: str
    cause_id: str
    effect: Effect
    pending: int = 0


class JobSummaryRow(CallRow):
    """A job in a list. `state` is None for a job that the storage API has created without one.

    `error` is the type and the message of the last failure, and `hidden` names the arguments that
    must not be shown. `in_state` says whether the job of a queue entry is still Enqueued.
    """

    state: str | None
    reason: str
    state_wt: int
    data: StateFields
    failures: int
    deliveries: int
    due_wt: int
    error: Sequence[str] | None
    tenant: str = ""
    limit_key: str = ""
    ordered: str = ""
    hidden: str = ""
    lease: LeaseRow | None = None
    parent: ParentRow | None = None
    in_state: bool = True


JobEntry: TypeAlias = tuple[str, JobSummaryRow | None]
"""An entry of a queue or of the schedule: a job id with its job, or with None if that is gone."""


class JobPage(ReplyRow):
    """A page of `total` jobs. `next` is the cursor of the next page, or None at the end."""

    rows: Sequence[JobSummaryRow]
    total: int
    next: int | None


class SearchPage(ReplyRow):
    """The matches among some `examined` jobs. `next` continues the search, and is None at its end.

    `by` says whether jobs are sorted by when they were "created" or last "changed" their state, and
    `reached_wt` is that time for the last examined job. `counts` has the number of matches by
    property and value.
    """

    rows: Sequence[JobSummaryRow]
    next: tuple[str, int] | None
    examined: int
    by: str
    counts: Mapping[str, Mapping[str, int]]
    reached_wt: int = 0


class StateRow(ReplyRow):
    """A state that a job has been in."""

    name: str
    reason: str
    at_wt: int
    data: StateFields
    log_index: int


class RetryRow(ReplyRow):
    """The `RetryPolicy` of a job."""

    attempts: int
    delays_ms: Sequence[int]
    base_ms: int
    cap_ms: int
    on_exceed: Literal["fail", "delete"]
    jitter: bool


class JobDetailRow(JobSummaryRow):
    """Everything that is stored about a job. `history` has the newest state first.

    `expires_in_ms` is None if the job is never removed, and `start_by_wt` is when it is deleted
    unless it has started. `behind` is the first job of its ordered key, if that is another job.
    `at_wt` is the start time that its caller has asked for, or 0.
    """

    timeout_ms: int
    headers: Mapping[str, str]
    unique_key: str
    retry: RetryRow | None
    parameters: Mapping[str, str | None]
    history: Sequence[StateRow]
    result: bytes | None
    expires_in_ms: int | None
    expires_wt: int
    leases: int
    queues: Sequence[str]
    waits_for_limit: bool
    start_by_wt: int
    continuations: Sequence[str]
    batch: str | None
    behind: str = ""
    at_wt: int = 0


class StoredJobRow(ReplyRow):
    """The fields of a job that Hangfire's storage API reads, and its result."""

    id: str
    task: str
    args: bytes
    queue: str
    state: str | None
    created_wt: int
    parameters: Mapping[str, str | None]
    result: bytes | None


class ResultRow(ReplyRow):
    """The outcome of a job. Unless it has succeeded, `reason` and `data` describe its state."""

    id: str
    task: str
    state: str
    result: bytes | None
    reason: str = ""
    data: StateFields | None = None


class ProgressRow(ReplyRow):
    """The progress that a job has last reported."""

    done: float
    total: float | None
    message: str
    attempt: int
    at_wt: int


class LogLineRow(ReplyRow):
    """A line that a job has logged. `number` counts from 1."""

    number: int
    text: str
    attempt: int
    at_wt: int


class JobLogRow(ReplyRow):
    """The log of a job. `dropped` counts the requested lines that are no longer kept."""

    state: str
    progress: ProgressRow | None
    lines: Sequence[LogLineRow]
    dropped: int


BlockerCode: TypeAlias = Literal[
    "delay", "retry", "debounce", "postponed", "isolated",
    "parent", "batch", "sleep", "signal", "child", "step_retry",
    "queue_paused", "tenant", "ordered", "limit_paused", "concurrency", "deadlock", "rate",
    "no_worker", "unknown_task", "old_version", "workers_paused", "workers_offline", "workers_busy",
    "quarantined", "storage_api",
]  # fmt: skip


class BlockerRow(ReplyRow):
    """Describes one thing that keeps a job from running.

    `subject` is the name or id of that thing: a queue, worker, tenant, limit key, job, batch,
    signal or step. `state` is the state of a job or batch. `detail` is the reason of a pause, the
    condition of a continuation, the ordered key, or the rule that pauses a limit key. `number` is
    how many jobs use up a `limit`, or how many things the job waits for. `until_wt` is when the
    blocker ends by itself.
    """

    code: BlockerCode
    subject: str = ""
    state: str = ""
    detail: str = ""
    number: int = 0
    limit: int = 0
    until_wt: int = 0


class StepPage(ReplyRow):
    """A page of the `total` step records of a job, as tuples, with the other data that a worker
    needs to replay the job.

    `abandoned` has the `place` (position in the job's code) of the waits that nothing will end,
    `bytes` is the size of all records, and `unread` counts the signals in the mailbox.
    """

    rows: Sequence[Sequence[object]]
    abandoned: Sequence[str]
    total: int
    task: str
    args: Packed
    bytes: int
    unread: int
    version: int
    generation: int
    closing: str
    committed: bool


class SignalRow(ReplyRow):
    """A signal that its job has not received yet."""

    name: str
    value: bytes
    sent_wt: int


# Batches and recurring jobs ---------------------------------------------------------------------


class CallbackRow(ReplyRow):
    """A job that runs after a batch. `state` is None if the job has expired."""

    id: str
    task: str
    on: str
    state: str | None


class BatchRow(ReplyRow):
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


class BatchPage(ReplyRow):
    """A page of batches, like `JobPage`."""

    rows: Sequence[BatchRow]
    next: int | None
    total: int


BatchPart: TypeAlias = Literal["member", "continuation", "callback"]


class BatchJobRow(JobSummaryRow):
    """A job in the graph of a batch."""

    parent_id: str
    part: BatchPart


class SkippingRow(ReplyRow):
    """Says that the slots of a recurring job after `since_wt` have made no job, because the job
    that holds its unique key has failed and waits. `cause` is the code of that job's blocker.
    `until_wt` is when the job is tried again, or 0 if it is quarantined."""

    job_id: str
    cause: Literal["retry", "step_retry", "quarantined"]
    since_wt: int
    until_wt: int


class RecurringRow(CallRow):
    """A recurring job. It has either a `cron` expression or an interval, `every_ms`. `next_wt` is
    None while it is paused or suspended, has an error, has ended or is not planned yet."""

    cron: str
    zone: str
    every_ms: int
    misfire: Literal["once", "all", "skip"]
    grace_ms: int
    unique_key: str
    headers: Mapping[str, str]
    revision: int
    anchor_wt: int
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
    skipping: SkippingRow | None = None
    suspended: bool


# Queues, sessions and locks ---------------------------------------------------------------------


class QueueRow(ReplyRow):
    """A queue with its waiting (`length`) and running (`fetched`) jobs, and its `first` entries.
    `waiting_since_wt` is when the longest-waiting job that can start became ready."""

    name: str
    length: int
    fetched: int
    paused: bool
    paused_wt: int
    reason: str
    author: str
    first: Sequence[JobEntry]
    waiting_since_wt: int = 0


class PauseRow(ReplyRow):
    """Records who paused a worker, when and why."""

    reason: str
    author: str
    since_wt: int


class SessionRow(ReplyRow):
    """The session of a worker or client. A client has 0 `slots`. `tasks` is empty if the worker's
    tasks are unknown."""

    id: int
    name: str
    ttl_ms: int
    expires_in_ms: int
    opened_wt: int
    queues: Sequence[str]
    slots: int
    pause: PauseRow | None
    weights: Mapping[str, int]
    slots_by_queue: Mapping[str, int]
    tasks: Sequence[str]
    busy: int
    leases: int
    locks: int
    waits: int


class AnnouncementRow(ReplyRow):
    """A worker that has announced itself through the storage API."""

    server_id: str
    worker_count: int
    queues: Sequence[str]
    started_wt: int
    heartbeat_lt: int
    heartbeat_wt: int


class LockRow(ReplyRow):
    """A lock that is held. `expires_in_ms` is None if the lock ends with its session. `waiters` has
    the sessions of the first processes that wait for it."""

    resource: str
    token: int
    owner: str
    session: int
    worker: str
    granted_wt: int
    expires_in_ms: int | None
    expires_wt: int
    waiting: int
    waiters: Sequence[int] = ()

    @property
    def holder(self) -> str:
        return self.worker or self.owner or f"session {self.session}"


class TicketRow(ReplyRow):
    """Has the `token` that a request for a lock was granted, or 0, and whether it still waits."""

    token: int
    waiting: bool


# Limits and tenants -----------------------------------------------------------------------------


class LimitRow(ReplyRow):
    """A limit key with its running (`holders`) and `waiting` jobs. `next_lt` and `next_wt` say when
    its rate allows the next start, and are 0 if that is now. `held_by` is the failed job that
    blocks an ordered key. If `is_hidden`, the key may contain a hidden argument."""

    key: str
    holders: int
    waiting: int
    next_lt: int
    next_wt: int
    paused: bool = False
    held_by: str = ""
    is_hidden: bool


class LimitRuleRow(ReplyRow):
    """Says what a limit key allows: at most `limit` jobs run at a time, and at most `rate` jobs
    start within `rate_ms` milliseconds. 0 means no limit."""

    key: str
    limit: int
    rate: int
    rate_ms: int
    paused: bool = False


class LimitJobsRow(ReplyRow):
    """The first jobs that run and wait under a limit key. Each running job has its `lease`."""

    running: Sequence[JobSummaryRow]
    waiting: Sequence[JobSummaryRow]


class RuleRow(ReplyRow):
    """The `Rule` of a tenant or limit key. `name` is only set in lists of rules."""

    concurrency: int
    weight: int
    waiting_max: int
    rate: int
    rate_ms: int
    burst: int
    paused: bool
    name: str = ""


class RuleUseRow(ReplyRow):
    """Holds the rule of a tenant or limit key, if it has one, and says whether any job uses that
    tenant or key."""

    rule: RuleRow | None
    is_used: bool


class TenantRow(ReplyRow):
    """A tenant with the settings that apply to it, where 0 means no limit, and its own `rule`.
    `waiting` counts its jobs that have never started."""

    name: str
    waiting: int
    unfinished: int
    running: int
    concurrency: int
    waiting_max: int
    weight: int
    waiting_since_wt: int
    rule: RuleRow | None


class HeldKeyRow(ReplyRow):
    """An ordered key whose first job has failed or is quarantined. `is_hidden` is as in
    `LimitRow`."""

    key: str
    job_id: str
    state: str
    since_wt: int
    waiting: int
    is_hidden: bool


class BorrowerRow(ReplyRow):
    """Names the job that could start now through `LendPlace`, if any. If `can_lend` is false, there
    will never be such a job, so the caller can stop asking. While `is_lent` is true, another job
    uses the caller's place."""

    can_lend: bool
    job_id: str | None
    is_lent: bool = False


# Tasks and charts -------------------------------------------------------------------------------


class TaskRow(ReplyRow):
    """A task and the number of its stored jobs."""

    task: str
    jobs: int


class TaskStatsRow(ReplyRow):
    """Counts the newest jobs of a task by state. `latency_ms` and `duration_ms` are percentiles of
    how long the succeeded jobs waited and ran, and are None if there are no such jobs.

    `old_failures` counts the failed jobs that have outlived the succeeded jobs of their time. A
    failure rate must leave them out."""

    task: str
    total: int
    sampled: int
    states: Mapping[str, int]
    latency_ms: Mapping[str, int] | None
    duration_ms: Mapping[str, int] | None
    old_failures: int = 0


class ActivityPage(ReplyRow):
    """Counts changes of state, newest first, as (start of the interval, task, queue, jobs).

    `newest` is the number of the newest change, or 0. `next` is the number below which the count
    continues, or None if it is complete. `reached_wt` is the time of the next change to count.
    """

    counts: Sequence[tuple[int, str, str, int]]
    newest: int
    next: int | None
    reached_wt: int


# The store --------------------------------------------------------------------------------------


class ClockRow(ReplyRow):
    """The log time and the wall time of the last applied entry, and the restore epoch."""

    lt: int
    wt: int
    epoch: int


class StoreSizesRow(ClockRow):
    """The sizes of the store's tables with their limits, and the store's position in the log."""

    applied_index: int
    jobs: int
    jobs_max: int
    state_bytes: int
    state_bytes_max: int
    sessions: int
    sessions_max: int
    queues: int
    queues_max: int
    locks: int
    locks_max: int
    leases: int
    unique_keys: int
    recurring: int
    recurring_max: int
    batches: int
    batches_max: int
    failed_evicted: int
    failed_evicted_recently: int


# Queries that a member answers instead of its store ---------------------------------------------


class RetentionRow(ReplyRow):
    """Holds the retention of a queue or task. 0 means that the cluster's limit applies."""

    scope: str
    name: str
    keep_ms: int
    max_bytes: int


class HistoryStatusRow(ReplyRow):
    """Describes the history of one member, and the limits of the cluster. History records are
    numbered up to `last`. `gaps` has the ranges of record numbers above `forgotten` that this
    member lacks. The size limit has removed `failed_removed` failed jobs from this history, the
    last one at `failed_removed_wt` under a limit of `failed_removed_limit` bytes."""

    member: int
    members: Sequence[int]
    jobs: int
    bytes: int
    max_bytes: int
    memory_jobs: int
    last: int
    forgotten: int
    gaps: Sequence[Sequence[int]]
    rules: Sequence[RetentionRow]
    failed_removed: int = 0
    failed_removed_wt: int = 0
    failed_removed_limit: int = 0

    @property
    def missing(self) -> int:
        """Return how many jobs this member lacks at most. Not every missing record holds a job."""
        return sum(stop - start for start, stop in self.gaps)


class LogEntryRow(ReplyRow):
    """An entry of the Raft log, with its commands in words."""

    index: int
    term: int
    at_wt: int
    commands: Sequence[str]
    size: int


class MemberReportRow(ReplyRow):
    """Holds the measurements of one member, which are not replicated. `fsync_ms` has the 99th
    percentile of each minute, `round_trip_ms` has (member, ms) for each connected member, and
    `workers` has (session, version, MiB) for the member's own process and the workers connected to
    it."""

    events: Sequence[Fields] = ()
    fsync_ms: Sequence[float | None] = ()
    fsync_hour_ms: float | None = None
    round_trip_ms: Sequence[tuple[int, int]] = ()
    session: int = 0
    workers: Sequence[tuple[int, str, float]] = ()
