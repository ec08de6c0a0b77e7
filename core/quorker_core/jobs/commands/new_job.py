"""Defines a job as it is enqueued, and as a worker receives it.

The records are named tuples, which are the fastest to create and to pack. `*_ms` is a duration in
milliseconds, and `*_wt` an instant in milliseconds since the epoch.
"""

from collections.abc import Iterable
from operator import attrgetter, is_, itemgetter
from typing import Annotated, Final, NamedTuple

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import (
    ON,
    ON_EXCEED,
    Args,
    Duration,
    Headers,
    Instant,
    JobId,
    MaybeBatchId,
    MaybeInstant,
    ParentId,
    QueueName,
    Tags,
    TaskName,
    Token,
)
from quorker_core.jobs.commands.wire_form import (
    FromLevel,
    Wire,
    all_from_wire,
    fields_to_wire,
    from_wire,
    to_wire,
)

DEFAULT_QUEUE: Final = "default"
PLACEHOLDER_TASK: Final = "quorker.result"
"""A job of this task only wakes the callers that wait for a result. Statistics leave it out."""
BATCH_REFERENCE: Final = "batch#"
HIDDEN_HEADER: Final = "quorker-hidden"
"""This header names the arguments of a job that are hidden when the job is displayed."""
UNIQUE_HEADER: Final = "quorker-unique-group"
"""This header names the group to which the job's unique key belongs, usually the job's task."""
TENANT_HEADER: Final = "quorker-tenant"
"""The store adds this header to the `JobGrant` of a job with a tenant."""


class RetryPolicy(NamedTuple):
    """Says when a failed job runs again. After `attempts` retries, `on_exceed` decides whether the
    job fails or is deleted.

    `delays_ms` lists the delays, and its last delay repeats. Without `delays_ms`, the delay starts
    at `base_ms` and doubles up to `cap_ms`. In both cases, `jitter` shortens each delay by up to
    half.

    With neither setting, retry n waits Hangfire's round((n-1)**4 + 15 + r*n) seconds, where r in
    0..29 is derived from the job id and n. A delay in `FailJob` overrides the policy's delay.
    """

    attempts: Annotated[int, bounds.whole("attempts", 0, bounds.RETRIES_MAX)] = 10
    delays_ms: Annotated[tuple[int, ...], bounds.many("delays", bounds.DURATION, 0, bounds.PAIRS_MAX)] = ()
    base_ms: Duration = 0
    cap_ms: Duration = 0
    on_exceed: Annotated[ON_EXCEED, bounds.on_exceed] = "fail"
    jitter: Annotated[bool, bounds.flag("jitter")] = False


class RetentionByEnd(NamedTuple):
    """Says how long a job is kept in each final state. 0 means the store's default."""

    succeeded_ms: Duration = 0
    deleted_ms: Duration = 0
    failed_ms: Duration = 0


class StartOptions(NamedTuple):
    """Holds the concurrency limit, rate limit and start deadline of a job. 0 means no limit.

    At most `limit` jobs with the same `key` run at a time. At most `rate` such jobs start in
    `rate_ms` of log time. Their starts are evenly spaced, but `burst` jobs may start at once after
    a pause.

    The job is deleted if it has not started `within_ms` after its earliest possible start, or by
    the wall time `by_wt`.

    A job with a `tenant` takes turns with the jobs of other tenants. If `ordered` is set, the job
    starts only after the earlier ordered jobs of its key have ended. If `ordered` is "hold", the
    job's final failure also stops the later jobs. With `debounce`, the job replaces the arguments
    and the start time of the waiting job that holds its unique key, but delays that job to at most
    `debounce_max_ms` after its creation.
    """

    key: Annotated[str, bounds.text("limit key", 0, bounds.KEY_CHARS_MAX)] = ""
    limit: Annotated[int, bounds.whole("limit", 0, bounds.START_LIMIT_MAX)] = 0
    rate: Annotated[int, bounds.whole("rate", 0, bounds.START_LIMIT_MAX)] = 0
    rate_ms: Annotated[int, bounds.whole("rate time", 0, bounds.RATE_MS_MAX)] = 0
    burst: Annotated[int, bounds.whole("burst", 1, bounds.BURST_MAX)] = 1
    within_ms: Duration = 0
    by_wt: Instant = 0
    tenant: Annotated[str, bounds.TENANT, FromLevel(5)] = ""
    ordered: Annotated[bounds.ORDERED, bounds.word("ordered", bounds.ORDERED), FromLevel(5)] = ""
    debounce: Annotated[bool, bounds.flag("debounce"), FromLevel(5)] = False
    debounce_max_ms: Annotated[Duration, FromLevel(5)] = 0

    @property
    def interval_us(self) -> int:
        """Return the time between two starts, rounded up so that the rate is never exceeded."""
        return -(-self.rate_ms * 1000 // self.rate)


def retry_policy_from_wire(value: object) -> RetryPolicy:
    """Decode a `RetryPolicy`, or raise `BadCommand`."""
    return from_wire(RetryPolicy, bounds.array("retry policy", value))


def retention_from_wire(value: object) -> int | RetentionByEnd:
    """Decode a retention, which is either one duration for succeeded and deleted jobs, or an array
    with a duration for each final state."""
    if type(value) is int:
        return bounds.DURATION(value)
    return from_wire(RetentionByEnd, bounds.array("retention", value))


def start_options_from_wire(value: object) -> StartOptions:
    """Decode `StartOptions`. Raises `BadCommand` if a key has no limit, rate or order, or if one of
    those has no key."""
    options = from_wire(StartOptions, bounds.array("start rules", value))
    if bool(options.key) != bool(options.limit or options.rate or options.ordered):
        bounds.refuse("limit key", "goes with a limit or a rate, and they with it")
    if bool(options.rate) != bool(options.rate_ms) or options.rate > options.rate_ms:
        bounds.refuse("rate", "must be from 1 to as many starts as its time has milliseconds")
    return options


class NewJob(NamedTuple):
    """Describes one job to enqueue. The store keeps this record with the job.

    The job does not start before the instant `at_wt`, which overrides `delay_ms`.

    While another job holds `unique_key`, no job is created and the holder's id is returned. The key
    is held for `unique_ms` of log time. With 0 it is held until the job ends, and with
    `bounds.UNTIL_START` until the job starts or ends. `UNIQUE_HEADER` limits the key to a group and
    the job's tenant.

    With `parent_id`, the job waits for that parent to end in the way that `on` names. `#k` means
    the k-th job (from 0) of the same command, and `batch#ID` means a batch. `batch_id` names the
    batch that the job itself belongs to.

    `retention_ms` says how long the job is kept after it succeeded or was deleted, or has a
    duration for each final state. 0 means the store's default.
    """

    task: TaskName
    args: Args = b""
    queue: QueueName = DEFAULT_QUEUE
    priority: Annotated[int, bounds.whole("priority", -bounds.PRIORITY_MAX, bounds.PRIORITY_MAX)] = 0
    timeout_ms: Duration = 0
    retry: Annotated[RetryPolicy | None, bounds.maybe(retry_policy_from_wire)] = None
    delay_ms: Duration = 0
    at_wt: MaybeInstant = None
    unique_key: Annotated[str, bounds.text("unique key", 0, bounds.KEY_CHARS_MAX)] = ""
    unique_ms: Annotated[int, bounds.UNIQUE_WINDOW] = 0
    parent_id: ParentId = ""
    on: Annotated[ON, bounds.condition] = "success"
    headers: Headers = ()
    tags: Tags = ()
    retention_ms: Annotated[int | RetentionByEnd, retention_from_wire] = 0
    batch_id: MaybeBatchId = ""
    start: Annotated[StartOptions | None, bounds.maybe(start_options_from_wire)] = None


options_of: Final = itemgetter(slice(NewJob._fields.index("args") + 1, None))
"""Returns the fields of a `NewJob` that follow its task and its arguments."""
_DEFAULT_OPTIONS: Final = options_of(NewJob(""))
# The store may add two headers of its own.
_GRANT_HEADERS: Final = bounds.many("headers", bounds.HEADER, 0, bounds.HEADERS_MAX + 2)


class JobGrant(NamedTuple):
    """Describes a job that is granted to a worker, whose reports must carry `token`. `deliveries`
    counts every time that the job was granted. `attempt` counts from 1, and leaves out the
    deliveries that were lost or released. `parent_id` names the job or batch that this job waited
    for."""

    job_id: JobId
    token: Token
    queue: QueueName
    task: TaskName
    args: Args
    attempt: Token
    timeout_ms: Duration
    created_wt: Instant
    deliveries: Token
    headers: Annotated[tuple[tuple[str, str], ...], _GRANT_HEADERS] = ()
    batch_id: MaybeBatchId = ""
    parent_id: ParentId = ""
    # A prefetched job has no worker slot yet.
    is_prefetched: Annotated[bool, bounds.flag("prefetched"), FromLevel(5)] = False

    @property
    def tenant(self) -> str:
        """Return the job's tenant, or "" if it has none."""
        return dict(self.headers).get(TENANT_HEADER, "")

    @property
    def steps(self) -> StepsGrant | None:
        """Return what a worker needs to know to run a durable job, or None for any other job."""
        return steps_in(self.headers)


def new_job_from_wire(value: object) -> NewJob:
    """Decode a `NewJob`, or raise `BadCommand`."""
    return from_wire(NewJob, bounds.array("job", value))


def new_jobs_from_wire(value: object) -> tuple[NewJob, ...]:
    """Return the checked jobs of a command. Raises `BadCommand` for the first bad one."""
    jobs = bounds.array("jobs", value)
    is_many = 2 < len(jobs) <= bounds.JOBS_PER_COMMAND_MAX
    return (all_from_wire(NewJob, jobs) if is_many else None) or _one_by_one(jobs)


_one_by_one: Final = bounds.many("jobs", new_job_from_wire, 1, bounds.JOBS_PER_COMMAND_MAX)


def new_jobs_to_wire(jobs: Iterable[NewJob]) -> list[Wire]:
    """Encode each job as `to_wire` does. Options that consecutive jobs share are encoded once."""
    rows: list[Wire] = []
    shared = _DEFAULT_OPTIONS
    encoded: Wire = []
    for job in jobs:
        options = options_of(job)
        # `==` would take True or 1.0 for 1.
        if not all(map(is_, options, shared)):  # noqa: B912  a keyword is slow
            shared = options
            encoded = fields_to_wire(options, _DEFAULT_OPTIONS)
        rows.append([job.task, job.args, *encoded] if job.args else to_wire(job))
    return rows


def grant_to_wire(grant: JobGrant) -> tuple[object, ...]:
    """Return the fields of a grant in order. `batch_id`, `parent_id` and `is_prefetched` are left
    off the end if they have their defaults."""
    if grant.is_prefetched:
        left_out = 0
    elif grant.parent_id:
        left_out = 1
    elif grant.batch_id:
        left_out = 2
    else:
        left_out = 3
    return tuple(grant[: len(grant) - left_out])


def grant_from_wire(value: object) -> JobGrant:
    """Decode a `JobGrant`, or raise `BadCommand`."""
    return from_wire(JobGrant, bounds.array("grant", value))


STEPS_HEADER: Final = "quorker-steps"
"""The store adds this header to the grant of a durable job. `JobGrant.steps` decodes it."""


class StepsGrant(NamedTuple):
    """Holds what a worker needs to know when it is granted a durable job. `generation` rises
    whenever steps need new ids. `closing` is "cancel" or "failure" if this run must undo the job's
    steps."""

    version: int
    generation: int
    records: int
    closing: str = ""

    @property
    def header(self) -> tuple[str, str]:
        return STEPS_HEADER, ",".join(map(str, self))


def steps_in(headers: tuple[tuple[str, str], ...]) -> StepsGrant | None:
    """Decode the `STEPS_HEADER` among the headers of a grant, if there is a valid one."""
    *numbers, closing = dict(headers).get(STEPS_HEADER, "").split(",")
    if len(numbers) != 3 or not all(map(str.isdecimal, numbers)):
        return None
    version, generation, records = map(int, numbers)
    return StepsGrant(version, generation, records, closing)


placement_of: Final = attrgetter(
    "queue", "priority", "delay_ms", "at_wt", "start", "batch_id", "unique_key", "parent_id"
)
"""Consecutive jobs that agree in these fields enter the same queue or schedule, and are created
together."""
