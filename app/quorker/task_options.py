"""Defines the options of `@app.task`, `@app.recurring` and `task.using`, each with its type and
default.

Durations are seconds, timedeltas or text such as "10m".
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TypedDict

from quorker.batches import BatchHandle
from quorker.filters import Filter
from quorker.jobs import JobHandle
from quorker.limits import ArgumentKey, Debounce, Limit, Ordered, Rate
from quorker.options import After, Children, Retention, RunsIn, UniqueWhile
from quorker.recurring import TimingOptions
from quorker.retry import Retry
from quorker.values.checks import Duration


class JobOptions(TypedDict, total=False):
    """Options that a task or a single job can set. A job's options override those of its task."""

    queue: str | None
    """The queue in which the job waits. Default: "default"."""
    priority: int | None
    """-100 to 100, default 0. In a queue, higher priorities run first."""
    timeout: Duration | None
    """How long an attempt may take before it is stopped. Default: no limit. For a durable task,
    this limits each run between two waits."""
    retry: Retry | None
    """When a failed attempt is repeated. Default: `Retry()`, which has 10 retries."""
    retention: Retention | None
    """How long the job is kept after it succeeded or was deleted. Default: a day. A dict sets a
    time for each final state: `{"Succeeded": 3600, "Failed": 30 * 86400}`."""
    unique: ArgumentKey | None
    """A key that only one unfinished job of the same task and tenant can have. Enqueueing another
    job with the same key returns the existing job. The key can be a format string such as
    `"sync:{user_id}"`, or a function that gets all arguments and returns the key. A format string
    can also name a part of an argument, as in `"{order[id]}"`. Values that print differently, such
    as `1` and `1.0`, give different keys."""
    unique_group: str | None
    """Tasks that name the same group share their `unique` keys, so `enqueue` may return the job of
    another task. Tenants never share keys. Default: the name of the task."""
    tenant: ArgumentKey | None
    """The customer for whom the job runs. Tenants take turns. A task can derive the tenant from
    its arguments, as in `"{customer}"`. Default: the tenant of the running job that enqueues
    this job. A format string turns the argument None into the tenant "None", so write
    `using(tenant=None)` for a job without a tenant."""


class LimitOptions(JobOptions, total=False):
    """Options that limit when jobs may start."""

    unique_for: Duration | None
    """Free the `unique` key after this time instead of when the job finishes. If the job is
    removed earlier, the key stays taken, and the handle that `enqueue` returns raises
    `JobNotFound`."""
    unique_while: UniqueWhile | None
    """"queued" frees the `unique` key when the job starts, "incomplete" (the default) when it
    finishes."""
    concurrency: Limit | int | None
    """How many jobs of the task may run at a time in the cluster."""
    mutex: bool | None
    """`mutex=True` is `concurrency=1`."""
    rate: Rate | str | None
    """How many jobs of the task may start in a period, in the cluster: `"10/s"`, `"1/30s"`."""
    ordered: Ordered | ArgumentKey | None
    """Run jobs with the same key one at a time, first in, first out: `"{account}"`."""
    debounce: Debounce | Duration | None
    """Merge calls with the same `unique` key into one job, which starts this long after the last
    call and has its arguments."""
    expires: Duration | datetime | None
    """Delete the job if it has not started after this time, or at this instant. A datetime needs a
    time zone. The time counts from when the job could first start, after its delay or its parent
    job. With a datetime, the job is deleted even if it is still delayed. Retries, and jobs that you
    requeued or rescheduled by hand, never expire."""
    enqueue_on_commit: bool | None
    """Inside Django's `atomic`, enqueue the job when the transaction commits. Default: True. With
    False, the job has its id at once, but can start before the commit, and runs even after a
    rollback. Jobs that are enqueued together, as in a chain or a batch, all wait if one of them
    does."""


class RegisteringOptions(TypedDict, total=False):
    """Options that make a function a task."""

    name: str | None
    """The task's name in the cluster. Default: the function's name. A second function with the
    same name raises `ConfigurationError`. Only a reloaded module or a notebook may define a task
    again. So let a factory of tasks choose their names: `name=f"export_{region}"`."""
    runs_in: RunsIn | None
    """An `async def` runs on "asyncio" or "trio"; the default is asyncio, unless your own trio code
    opens the worker. A sync function runs in a worker "process", or in a "thread" of the worker,
    which cannot be killed at its timeout. `App(runs_in=...)` changes the default. If a decorator
    wraps an async function in a regular function, set `runs_in` on that task."""
    hide: Sequence[str]
    """Arguments that the dashboard and commands show as `<hidden>`, such as `["token"]`. To hide
    everything that `*args` or `**kwargs` takes, name that parameter: `["kwargs"]`."""


class LabelOptions(TypedDict, total=False):
    """Data that is stored with a single job."""

    tags: Sequence[str] | None
    """Words to find the job by."""
    headers: Mapping[str, str] | None
    """Named text values, which the task reads in `current_job.headers`."""


class TaskOptions(LimitOptions, RegisteringOptions, total=False):
    """The options that `@app.task(...)` accepts."""

    filters: Sequence[Filter]
    """Filters that apply only to the jobs of this task."""
    durable: bool
    """Record the steps and waits of each job, so that it can sleep, receive signals and resume. If
    the body does not catch a recorded error, such as `StepFailed` or `WaitTimeout`, the job fails
    at once. Other exceptions follow the task's `retry`, so list those with which your body gives up
    in `Retry(not_on=[...])`."""
    version: int
    """The version of a durable task's code, which `current_job.version` reads. Default: 1. A job
    never goes to a worker with a lower version than its own. Such workers can delay the job, by up
    to 30 seconds at a time, if only they have a free slot."""
    children: Children
    """What happens to the unfinished child jobs of a durable job that is cancelled or has
    failed, before its steps are undone: "cancel" them, "wait" for them, or "leave" them running.
    Default: cancel them, unless the job has failed and has nothing to undo. Such a job leaves
    its children so that a requeue can resume it. Only the children since the last commit are
    affected. Jobs that the body enqueues last, in an `except` or `finally` block, are left
    running."""
    deadline: Duration
    """How long a durable job may take from its first run, with all its waits. Then it fails and
    is undone. Default: no limit. The time begins anew after a `restart`, and when you requeue
    the failed job."""


class RecurringOptions(TimingOptions, JobOptions, RegisteringOptions, LabelOptions, total=False):
    """The options of `@app.recurring(...)`, for the jobs that it enqueues."""


class UsingOptions(LimitOptions, LabelOptions, total=False):
    """The options of `task.using(...)`."""

    delay: Duration | None
    """Start the job after this time at the earliest."""
    at: datetime | None
    """Start the job at this instant (an aware datetime) at the earliest."""
    after: JobHandle[object] | BatchHandle | str | None
    """Start the job when this job or batch has finished."""
    on: After | None
    """How `after` must have finished. Default: "success". "failure" means that it has failed and
    has no retries left. The job is deleted if `after` is deleted (for "success" and "failure"), or
    if it succeeds (for "failure" and "deleted")."""
    batch: BatchHandle | str | None
    """The batch that the job joins, see `app.batch`."""
    enqueue_timeout: Duration | None
    """How long the call may wait for the cluster. Default: that of the app."""
