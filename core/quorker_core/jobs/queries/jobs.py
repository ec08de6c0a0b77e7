"""Answers reads of jobs: one, its details, and pages by state, task, tag, schedule and queue.

Pages come from indexes: their cost depends on what they return and skip, not on the number of jobs.
Queue entries whose job is gone are shown as (id, None).
"""

from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Annotated, Final, TypeAlias

from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.bounds import Key, Keys, Name, QueueNames, StateName, TaskName
from quorker_core.jobs.commands.job_log import EMPTY
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER
from quorker_core.jobs.commands.wire_form import Wire, to_wire
from quorker_core.jobs.history.failures import is_awaited_failure, stays_in_history
from quorker_core.jobs.options.key_scopes import KeyName, ScopedKey, tenant_of
from quorker_core.jobs.queries.form import (
    PAGE_ROWS_MAX,
    AnyJobId,
    AnyQueue,
    Count,
    PageChoice,
    QueryError,
    Start,
    page_end,
    query,
)
from quorker_core.jobs.queries.rows import (
    JobDetailRow,
    JobEntry,
    JobLogRow,
    JobPage,
    JobSummaryRow,
    LeaseRow,
    LogLineRow,
    ParentRow,
    ProgressRow,
    ResultRow,
    RetryRow,
    StateRow,
    StoredJobRow,
    WaitingRow,
)
from quorker_core.jobs.records.job_map import as_outline
from quorker_core.jobs.records.jobs import Job, QueueEntry, StateRecord
from quorker_core.jobs.records.lifecycle import (
    AWAITING,
    DELETED,
    ENQUEUED,
    FAILED,
    RESTORED,
    RETRY,
    SCHEDULED,
    SUCCEEDED,
    is_met,
)
from quorker_core.jobs.records.ordered import OrderedIds, merged_page
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants.limiters import FairQueue

ARGS_SHOWN_BYTES: Final = 1024
RESULTS_BYTES_MAX: Final = 2 * 1024 * 1024
DETAILS_BYTES_MAX: Final = RESULTS_BYTES_MAX // 4  # The details of a failed job repeat its error.
CONTINUATIONS_SHOWN: Final = 1000
SCHEDULE_SET: Final = "schedule"
JobIds: TypeAlias = Annotated[
    tuple[str, ...], bounds.many("job ids", bounds.JOB_ID, 1, bounds.JOBS_PER_COMMAND_MAX)
]


# One job


def job(tables: Tables, job_id: AnyJobId) -> StoredJobRow | None:
    """Return a job for Hangfire's storage API, or None if the job is missing."""
    found = tables.jobs.get(job_id)
    if found is None:
        return None
    return StoredJobRow(
        id=found.id,
        task=found.spec.task,
        args=found.spec.args,
        queue=found.spec.queue,
        state=found.current.name if found.current else None,
        created_wt=found.created_wt,
        parameters=dict(found.parameters),
        result=found.result,
    )


def state(tables: Tables, job_id: AnyJobId) -> StateRow | None:
    """Return the current state; None when the job is missing or has none."""
    found = tables.jobs.get(job_id)
    return None if found is None or found.current is None else _state_fields(found.current)


def job_results(tables: Tables, job_ids: JobIds) -> list[ResultRow | None]:
    """Return the state and the result or error of each job, and None for a missing job.

    The list ends early when its jobs are large. The client then asks for the rest.
    """
    rows: list[ResultRow | None] = []
    size = 0
    for found in map(tables.jobs.get, job_ids):
        rows.append(None if found is None else _result_fields(found))
        size += 0 if found is None else found.size
        if size > RESULTS_BYTES_MAX:
            break
    return rows


def _result_fields(of: Job) -> ResultRow:
    row = ResultRow(id=of.id, task=of.spec.task, state=of.state, result=of.result)
    if of.current is None or of.state == SUCCEEDED:
        return row
    return ResultRow(**row, reason=of.current.reason, data=dict(of.current.data))


def waiting_below(tables: Tables, job_ids: JobIds, count: Count = PAGE_ROWS_MAX) -> list[WaitingRow]:
    """Return up to `count` continuations that wait for these jobs, or for a continuation that would
    be deleted with one of them. Clients of 0.12.0 ask this instead of `delete_effects`."""
    return [*islice(_waiting_below(tables, job_ids), page_end(0, count))]


def _waiting_below(tables: Tables, job_ids: Iterable[str]) -> Iterator[WaitingRow]:
    pending = deque(dict.fromkeys(job_ids))
    given = set(pending)
    while pending:
        parent_id = pending.popleft()
        for child_id in tables.continuations.children.get(parent_id, ()):
            is_started = is_met(as_outline(tables.jobs.stored(child_id)).spec.on, DELETED)
            yield WaitingRow(id=child_id, parent_id=parent_id, is_started_by_delete=is_started)
            if not is_started and child_id not in given:
                pending.append(child_id)


def job_parameter(tables: Tables, job_id: AnyJobId, name: Name) -> str | None:
    """Return a parameter of a job, or None if the job or the parameter is missing."""
    found = tables.jobs.get(job_id)
    return dict(found.parameters).get(name) if found else None


def job_parameters(tables: Tables, job_id: AnyJobId) -> dict[str, str | None] | None:
    """Return all parameters of a job, or None if the job is missing."""
    found = tables.jobs.get(job_id)
    return dict(found.parameters) if found else None


def job_details(tables: Tables, job_id: AnyJobId) -> JobDetailRow | None:
    """Return everything about a job, or None if the job is missing."""
    found = tables.jobs.get(job_id)
    return None if found is None else _detail_fields(tables, found)


def _detail_fields(tables: Tables, found: Job) -> JobDetailRow:
    job_id = found.id
    lease = tables.leases.get(found.token)
    is_kept = is_awaited_failure(tables, found) or stays_in_history(tables, found)
    expires_lt = 0 if is_kept else found.expires_lt
    return JobDetailRow(
        **JobSummaryRow.of(summary(found), args=found.spec.args),
        timeout_ms=found.spec.timeout_ms,
        headers=dict(found.spec.headers),
        unique_key=found.spec.unique_key,
        retry=found.spec.retry and RetryRow(**found.spec.retry._asdict()),
        parameters=dict(found.parameters),
        history=[_state_fields(record) for record in reversed(found.states)],
        result=found.result,
        expires_in_ms=expires_lt - tables.lt if expires_lt else None,
        expires_wt=wall_time_at(tables, expires_lt),
        leases=tables.index.fetched.get(job_id, 0) + (1 if found.token else 0),
        lease=_lease_fields(tables, lease) if lease else None,
        queues=sorted({entry.queue for entry in tables.queues.entries_of(found)}),
        parent=_parent_fields(tables, found),
        behind=tables.ordered_keys.first_ahead_of(found),
        waits_for_limit=_waits_for_limit(tables, found),
        start_by_wt=tables.start_by.get(job_id, 0),
        continuations=_shown_continuations(tables, job_id),
        batch=found.spec.batch_id or None,
        at_wt=found.spec.at_wt or 0,
    )


def _shown_continuations(tables: Tables, job_id: str) -> list[str]:
    return [*islice(tables.continuations.children.get(job_id, ()), CONTINUATIONS_SHOWN)]


def details_of_jobs(tables: Tables, job_ids: JobIds) -> list[JobDetailRow | None]:
    """Return `job_details` for each job. The list ends before a job that would make it too large,
    but has at least one row. The client then asks for the rest."""
    rows: list[JobDetailRow | None] = []
    size = 0
    for job_id in job_ids:
        if found := tables.jobs.get(job_id):
            size += found.size + sum(map(len, _shown_continuations(tables, job_id)))
        if rows and size > DETAILS_BYTES_MAX:
            break
        rows.append(None if found is None else _detail_fields(tables, found))
    return rows


def new_job(tables: Tables, job_id: AnyJobId) -> Wire | None:
    """Return the `NewJob` that made a job, in its wire form."""
    found = tables.jobs.get(job_id)
    return None if found is None else to_wire(found.spec)


def wall_time_at(tables: Tables, lt: int) -> int:
    """Return the wall time at which a log time is expected, or 0 for 0."""
    return tables.wt + lt - tables.lt if lt else 0


def job_journal(
    tables: Tables, job_id: AnyJobId, after: Annotated[int, bounds.whole("after", 0, bounds.INT64_MAX)] = 0
) -> JobLogRow | None:
    """Return a job's progress and its log lines with numbers greater than `after`, or None if the
    job is missing."""
    found = tables.jobs.get(job_id)
    if found is None:
        return None
    job_log = tables.job_logs.get(job_id, EMPTY)
    skipped = max(0, after - job_log.dropped)
    lines = enumerate(job_log.lines[skipped:], job_log.dropped + skipped + 1)
    return JobLogRow(
        state=found.state,
        progress=None if job_log.progress is None else ProgressRow(**job_log.progress._asdict()),
        lines=[LogLineRow(number=number, **line._asdict()) for number, line in lines],
        dropped=max(0, job_log.dropped - after),
    )


def _waits_for_limit(tables: Tables, of: Job) -> bool:
    """Return whether the job is queued, but a concurrency or rate limit blocks all its entries."""
    entries = tables.queues.entries_of(of)
    return bool(entries) and all(_is_held_up(tables, entry) for entry in entries)


def _is_held_up(tables: Tables, entry: QueueEntry) -> bool:
    tenant = tables.queues.tenants.by_name.get(entry.tenant)
    if tenant is not None and tenant.is_blocked:
        return True
    limited = tables.queues.limiters.by_key[entry.key].queues[entry.queue] if entry.key else None
    return limited is not None and (limited.offer is None or limited.entries[entry.position].is_behind)


def _state_fields(record: StateRecord) -> StateRow:
    return StateRow.of(record._asdict(), data=dict(record.data))


def _lease_fields(tables: Tables, lease: Lease) -> LeaseRow:
    session = tables.sessions.get(lease.session)
    return LeaseRow(
        token=lease.token,
        job_id=lease.job_id,
        queue=lease.queue,
        session=lease.session,
        worker=session.name if session else "",
        kind=lease.kind.name.lower(),
        since_wt=lease.since_wt,
    )


def last_error(job: Job) -> tuple[str, str] | None:
    """Return (type, message) of the job's last failure. Storage API calls name them as
    Hangfire does."""
    data = next((record.data for record in reversed(job.states) if record.name == FAILED), None)
    if data is None:
        return None
    found = dict(data)
    kind = found.get("error_type") or found.get("ExceptionType") or ""
    message = found.get("message") or found.get("ExceptionMessage") or ""
    return str(kind), str(message)


def waits_for_retry(history: Iterable[StateRecord | StateRow]) -> bool:
    """Return whether a job with these states, the newest first, is scheduled because an attempt has
    failed. A restored job waits for whatever it waited for before it was deleted."""
    is_restored = False
    for record in history:
        if record.name == SCHEDULED and record.reason == RESTORED:
            is_restored = True
        elif not (is_restored and record.name == DELETED):
            return record.name == SCHEDULED and record.reason.startswith(RETRY)
    return False


def summary(of: Job) -> JobSummaryRow:
    """Return the fields of a job that lists show."""
    current = of.current
    return JobSummaryRow(
        id=of.id,
        task=of.spec.task,
        args=of.spec.args[:ARGS_SHOWN_BYTES],
        args_size=len(of.spec.args),
        queue=of.spec.queue,
        priority=of.spec.priority,
        created_wt=of.created_wt,
        state=current.name if current else None,
        reason=current.reason if current else "",
        state_wt=current.at_wt if current else 0,
        data=dict(current.data) if current else {},
        failures=of.failures,
        deliveries=of.deliveries,
        due_wt=of.due_wt,
        tags=of.spec.tags,
        tenant=of.spec.start.tenant if of.spec.start else "",
        limit_key=of.spec.start.key if of.spec.start else "",
        ordered=of.spec.start.ordered if of.spec.start else "",
        error=last_error(of),
        hidden=dict(of.spec.headers).get(HIDDEN_HEADER, ""),
    )


def _parent_fields(tables: Tables, of: Job) -> ParentRow | None:
    """Return the parent with its state *now*; None when the job is no continuation."""
    named = dict(of.current.data) if of.current and of.current.name == AWAITING else {}
    parent_id = of.spec.parent_id or named.get("parent_id") or named.get("ParentId")
    if type(parent_id) is not str or of.is_parked:
        return None
    return ParentRow(id=parent_id, state=tables.state_of_parent(parent_id))


# Pages


def jobs_by_state(tables: Tables, state: StateName, page: PageChoice) -> JobPage:
    """Return a page of jobs, in the order in which they entered the state."""
    found = _page(tables, tables.index.states.get(state), page, by_state=True)
    if state == AWAITING:
        for row in found.rows:
            row["parent"] = _parent_fields(tables, tables.jobs[row.id])
    return found


def jobs_by_task(tables: Tables, task: TaskName, page: PageChoice) -> JobPage:
    """Return a page of the jobs of a task, in order of creation."""
    return page_by_creation(tables, tables.index.tasks.get(task), page)


def jobs_by_tag(tables: Tables, tag: Annotated[str, bounds.text("tag", 1, 64)], page: PageChoice) -> JobPage:
    """Return a page of the jobs with a tag, in order of creation."""
    return page_by_creation(tables, tables.index.tags.get(tag), page)


def page_by_creation(tables: Tables, listing: OrderedIds | None, page: PageChoice) -> JobPage:
    return _page(tables, listing, page, by_state=False)


def _page(tables: Tables, listing: OrderedIds | None, page: PageChoice, by_state: bool) -> JobPage:
    if listing is None:
        return JobPage(rows=[], total=0, next=None)
    jobs = [tables.jobs[job_id] for job_id in page.ids_in(listing)]
    cursor = None
    if jobs and len(jobs) == page.rows:
        cursor = jobs[-1].order if by_state else jobs[-1].created
    return JobPage(rows=[summary(job) for job in jobs], total=len(listing), next=cursor)


def state_count(tables: Tables, state: StateName) -> int:
    return tables.index.count(state)


def scheduled_jobs(tables: Tables, start: Start = 0, count: Count = 20) -> list[JobEntry]:
    """Return a page of scheduled jobs, soonest first. It includes the jobs that storage API clients
    have added to the set `schedule`, as `id` or `queue:id`."""
    sources = partial(_scheduled_natively, tables), partial(_scheduled_in_set, tables)
    page = merged_page(*sources, start, page_end(start, count))
    return [_due_entry(tables, due_wt, job_id) for due_wt, job_id in page]


def scheduled_count(tables: Tables) -> int:
    return len(tables.index.schedule) + tables.collections.sets.size(SCHEDULE_SET)


def _scheduled_natively(tables: Tables, start: int, stop: int) -> list[tuple[int, str]]:
    return [(due_wt, job_id) for due_wt, _, job_id in tables.index.schedule.page(start, stop)]


def _scheduled_in_set(tables: Tables, start: int, stop: int) -> list[tuple[int, str]]:
    """Return (due time in ms, job id) for a page of the set `schedule`, whose scores storage API
    clients give in seconds."""
    return [
        (int(min(max(score * 1000.0, 0.0), float(bounds.INSTANT_MAX))), member.rpartition(":")[2])
        for score, member in tables.collections.sets.page(SCHEDULE_SET, start, stop)
    ]


def _due_entry(tables: Tables, due_wt: int, job_id: str) -> JobEntry:
    found = tables.jobs.get(job_id)
    return job_id, None if found is None else JobSummaryRow.of(summary(found), due_wt=due_wt)


def enqueued_jobs(tables: Tables, queue: AnyQueue, start: Start = 0, count: Count = 20) -> list[JobEntry]:
    """Return a page of a queue's entries, in the order in which they would start if no limits
    applied and tenants did not take turns."""
    found = tables.queues.get(queue)
    if found is None:
        return []
    page = merged_page(partial(_in_levels, found), partial(_limited, found), start, page_end(start, count))
    return [_queue_entry(tables, job_id) for _, job_id in page]


def _queue_entry(tables: Tables, job_id: str) -> JobEntry:
    found = tables.jobs.get(job_id)
    return job_id, None if found is None else JobSummaryRow(
        **summary(found), in_state=found.state == ENQUEUED
    )


def _limited(queue: FairQueue, start: int, stop: int) -> list[tuple[tuple[int, int], str]]:
    page = queue.limited_rows.page(start, stop)
    return [((urgency, position), job_id) for urgency, position, _, job_id in page]


def _in_levels(queue: FairQueue, start: int, stop: int) -> list[tuple[tuple[int, int], str]]:
    """Return ((-priority, position), job id) for a page of the jobs without a limit key or a
    tenant."""
    found: list[tuple[tuple[int, int], str]] = []
    for priority in queue.priorities:
        level = queue.levels[priority]
        front = len(level.front)
        rows = [*islice(reversed(level.front.items()), max(start, 0), max(stop, 0))] if start < front else []
        rows += level.back.numbered_page(max(start - front, 0), stop - front)
        found += [((-priority, position), job_id) for position, job_id in rows]
        start -= len(level)
        stop -= len(level)
    return found


def fetched_jobs(tables: Tables, queue: AnyQueue, start: Start = 0, count: Count = 20) -> list[JobEntry]:
    """Return a page of a queue's leased jobs as (job id, summary). A summary includes the
    `lease`."""
    found = tables.queues.get(queue)
    if found is None:
        return []
    tokens = islice(found.fetched, start, page_end(start, count))
    return [fetched_entry(tables, tables.leases[token]) for token in tokens]


def fetched_entry(tables: Tables, lease: Lease) -> JobEntry:
    found = tables.jobs.get(lease.job_id)
    if found is None:
        return lease.job_id, None
    return lease.job_id, JobSummaryRow(**summary(found), lease=_lease_fields(tables, lease))


def queue_counts(tables: Tables, queue: AnyQueue) -> tuple[int, int]:
    """Return the numbers of waiting and of leased jobs of a queue."""
    found = tables.queues.get(queue)
    return (found.length, len(found.fetched)) if found else (0, 0)


def has_waiting(tables: Tables, queues: QueueNames) -> bool:
    """Return whether a job can be fetched from one of the queues now."""
    found = (tables.queues.get(name) for name in queues)
    return any(queue is not None and queue.has_next and not queue.paused for queue in found)


def unique_key_holder(
    tables: Tables,
    key: Key,
    task: Annotated[str | None, bounds.maybe(bounds.TASK)] = None,
    tenant: Annotated[str | None, bounds.maybe(bounds.TENANT)] = None,
) -> str | None:
    """Return the id of the job that holds a unique key. `task` is the job's task or the key's
    group, and the tenant "" means none. Raises `QueryError` if holders differ in task or tenant."""
    keys = tables.unique_keys
    found: dict[tuple[str, str], str] = {}
    for name in key_names(tables, key, tenant):
        if 0 < keys[name].expires_lt <= tables.lt:
            continue
        job_id = keys[name].job_id
        holder = tables.jobs.get(job_id)
        if isinstance(name, ScopedKey):
            group, own_tenant = name.group, name.tenant
        elif holder is not None:
            group, own_tenant = holder.spec.task, tenant_of(holder.spec)
        else:  # The job of a global key is gone, so nothing says whose key it is.
            return next(iter(found.values()), job_id)
        own_task = group if holder is None else holder.spec.task
        if task in (None, group, own_task) and tenant in (None, own_tenant):
            found.setdefault((own_task, own_tenant), job_id)
        if len(found) > 1:
            raise QueryError(_ambiguity(*found))
    return next(iter(found.values()), None)


def key_names(tables: Tables, key: str, tenant: str | None) -> Iterator[KeyName]:
    """Yield the names under which a unique key is held, by one tenant or by all."""
    yield from tables.unique_keys.scopes_of(key, tenant)
    if key in tables.unique_keys:
        yield key


def unique_key_holders(tables: Tables, keys: Keys) -> list[str | None]:
    """Return `unique_key_holder` for each key."""
    return [unique_key_holder(tables, key) for key in keys]


def _ambiguity(one: tuple[str, str], other: tuple[str, str]) -> str:
    at, what = (0, "task") if one[0] != other[0] else (1, "tenant")
    return (
        f"several jobs hold this unique key, such as those of the {what}s {one[at]!r} and {other[at]!r}: "
        f"say which one you mean, as in find_job(unique=..., {what}={other[at]!r})"
    )


QUERIES: Final = {
    each.__name__: query(each)
    for each in (
        job, state, job_parameter, job_parameters, job_details, new_job, job_journal, jobs_by_state, jobs_by_task, jobs_by_tag,
        state_count, scheduled_jobs, scheduled_count, enqueued_jobs, fetched_jobs, queue_counts, has_waiting,
        unique_key_holder, unique_key_holders, job_results, waiting_below, details_of_jobs,
    )
}  # fmt: skip
