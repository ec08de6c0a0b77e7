"""Detects the findings about jobs: a full store, and jobs that nothing will start.

Members run these checks regularly on their event loop. No check may therefore visit all jobs: sizes
are estimated from samples, and each kind names at most `SUBJECTS_MAX` queues, tasks or schedules.
Queues take turns; see `QueueRotation`.
"""

import shlex
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from quorker_core.jobs.capacity import (
    FAILED_EVICTED_RECENTLY,
    RESULTS_EVICTED_RECENTLY,
    fits_next_entry,
    least_retention_ms,
    surplus_result_bytes,
)
from quorker_core.jobs.queries.jobs import enqueued_jobs
from quorker_core.jobs.queries.monitoring import LANES_EXAMINED_MAX, waiting_since_wt
from quorker_core.jobs.queries.rows import SkippingRow
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import DELETED, NO_WORKER, QUARANTINED, SCHEDULED, SUCCEEDED
from quorker_core.jobs.schedules.skipping import skipping_of
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tenants.limiters import FairQueue
from quorker_core.member import findings as kinds
from quorker_core.member.failing_tasks import Suspect, failing_task_findings
from quorker_core.member.findings import Finding, first_findings
from quorker_core.member.hung_workers import hung_worker_findings
from quorker_core.member.last_backup import last_backup_in
from quorker_core.member.left_jobs import left_job_findings
from quorker_core.member.restore import PAUSED_BY
from quorker_core.member.rule_health import rule_findings

RESULT_SAMPLES: Final = 64
NEARLY_FULL: Final = 0.8
LATE_MS: Final = 5 * 60_000
SAMPLE_JOBS: Final = 32
SUBJECTS_MAX: Final = 10
QUEUES_CHECKED_MAX: Final = 500
# A queue keeps its waiting jobs in one list (a "line") for each priority and tenant. One check
# visits at most this many lines.
LINES_CHECKED_MAX: Final = 1000
_REMEDIES: Final = {
    "jobs": "raise the limit with `quorker store set --max-jobs NUMBER`",
    "bytes": "raise the limit with `quorker store set --max-mib NUMBER` if all members have the memory",
    "sessions": "stop some workers or clients",
    "queues": "resume and purge the queues that you do not need",
    "locks": "stop the program that holds them, which `quorker lock ls` names",
    "schedules": "remove some with `quorker cron rm ID`",
    "batches": "let batches finish, or delete their unfinished jobs with `quorker batch cancel ID`",
}
_START_PROGRAM: Final = "start your program that fetches them with the storage API, and not a quorker worker"
_SPEED_UP_PROGRAM: Final = (
    "check that your program fetches them with the storage API, or run more copies of that program"
)
_STOP_WORKERS: Final = (
    "restart the quorker workers without this queue, because they keep its jobs from your program that uses "
    "the storage API"
)


class Usage(NamedTuple):
    """Says how much of a limit is `used` by records that the store cannot simply evict."""

    name: str
    used: int
    limit: int
    is_full: bool

    @property
    def is_nearly_full(self) -> bool:
        return self.used > NEARLY_FULL * self.limit


class QueueRotation:
    """Selects the queues for each health check, so that every queue gets its turn and no check is
    long.

    A queue with a finding is `reported`, and is part of every check until its finding is gone. So a
    finding is shown without gaps while its cause lasts, and disappears as soon as the cause does.
    """

    def __init__(self) -> None:
        self.reported: list[str] = []
        self._last = ""

    def take(self, store: JobStore) -> list[FairQueue]:
        """Return the reported queues and the next `QUEUES_CHECKED_MAX` queues in order of name, or
        fewer if they have many tenants or priorities."""
        names = store.queues.names
        turn = list[str]()
        lines = 0
        for (name,) in islice(chain(names.since((self._last,)), names), QUEUES_CHECKED_MAX):
            queue = store.queues[name]
            turn.append(name)
            lines += len(queue.levels) + min(len(queue.turns.lanes), LANES_EXAMINED_MAX)
            if lines >= LINES_CHECKED_MAX:
                break
        self._last = turn[-1] if turn else ""
        return [store.queues[name] for name in sorted({*self.reported, *turn}) if name in store.queues]


def store_findings(
    store: JobStore,
    now_wt: int,
    rotation: QueueRotation | None = None,
    confirms: Callable[[Suspect], bool] | None = None,
) -> list[Finding]:
    """Return the findings that the state of the store shows at this wall time. Without a
    `rotation`, all queues are checked at once. `confirms` is passed to `failing_task_findings`."""
    queues = rotation.take(store) if rotation else [*store.queues.values()]
    of_queues = [*_first_of_each_kind(_queues(store, queues, now_wt))]
    restored = [queue.name for queue in queues if queue.author == PAUSED_BY]
    if rotation:
        rotation.reported = [finding.subject for finding in of_queues] + restored[:SUBJECTS_MAX]
    of_restore = _restore(store, len(restored), is_exact=len(queues) == len(store.queues))
    return [
        *_first_of_each_kind(chain(_capacity(store), of_queues, _jobs(store), _schedules(store), of_restore)),
        *_first_of_each_kind(hung_worker_findings(store)),
        *left_job_findings(store, SUBJECTS_MAX),
        *failing_task_findings(store, SUBJECTS_MAX, confirms),
        *_suspended_schedules(store),
        *_skipping_schedules(store, now_wt),
        *rule_findings(store, SUBJECTS_MAX),
        *_backup(store, now_wt),
    ]


def _first_of_each_kind(findings: Iterator[Finding]) -> Iterator[Finding]:
    by_code: dict[str, list[Finding]] = {}
    for finding in findings:
        by_code.setdefault(finding.code, []).append(finding)
    for alike in by_code.values():
        yield from first_findings(alike, SUBJECTS_MAX, len(alike) + alike[-1].unlisted)


def sample_jobs(store: JobStore, state: str) -> Iterator[tuple[Job, int]]:
    """Yield evenly spaced jobs of a state, each with the number of jobs that it stands for."""
    count = store.index.count(state)
    step = count // SAMPLE_JOBS + 1
    for rank in range(0, count, step):
        (job_id,) = store.index.states[state].page(rank, rank + 1)
        yield store.jobs[job_id], min(step, count - rank)


# Capacity ---------------------------------------------------------------------------------------


def _capacity(store: JobStore) -> Iterator[Finding]:
    of_jobs = list(_job_usage(store))
    evicted = store.collections.counters.value(FAILED_EVICTED_RECENTLY)
    if evicted and any(usage.is_nearly_full for usage in of_jobs):
        yield kinds.FAILED_JOBS_EVICTED.found(
            f"the full store has recently evicted {_counted(evicted, 'failed job')}"
        )
    if results := store.collections.counters.value(RESULTS_EVICTED_RECENTLY):
        yield kinds.RESULTS_EVICTED.found(
            f"the full store has recently evicted {_counted(results, 'result')} of Celery or Dramatiq"
        )
    for usage in (*of_jobs, *_other_usage(store)):
        amount = f"{usage.used:,} of {usage.limit:,} {usage.name}"
        remedy = _remedy(store, usage.name)
        if usage.is_full:
            refused = "jobs" if usage.name == "bytes" else usage.name
            summary = f"the store is full with {amount}, so it refuses new {refused}"
            yield kinds.STORE_FULL.found(summary, usage.name, remedy=remedy)
        elif usage.is_nearly_full:
            summary = f"the store is nearly full, as it must keep about {amount}"
            yield kinds.STORE_NEARLY_FULL.found(summary, usage.name, remedy=remedy)


def _remedy(store: JobStore, limit: str) -> str:
    # At format level 3, deleted jobs still count toward the limits, so purging a queue would not
    # help.
    if limit not in ("jobs", "bytes") or not store.at_level.makes_room:
        return _REMEDIES[limit]
    retention = ", lower --keep-at-least" if least_retention_ms(store) else ""
    purge = f"delete a queue's waiting jobs with `quorker queue purge QUEUE`, {kinds.DELETES_MORE}"
    if limit == "bytes" and store.unique_keys.size() > store.state_bytes // 2:
        return (
            f"{_REMEDIES[limit]}, and shorten `unique_for` or the `remember` of an outbox, because most of "
            f"the store holds {len(store.unique_keys):,} unique keys, which stay until their time is over"
        )
    return f"{_REMEDIES[limit]}{retention}, or {purge}"


def _job_usage(store: JobStore) -> Iterator[Usage]:
    """Yield the usage of the limits on jobs and bytes. To avoid sampling jobs, yield nothing if the
    store is far from both limits."""
    jobs = len(store.jobs)
    size = store.state_bytes
    jobs_max = store.limits.max_jobs
    size_max = store.limits.max_state_bytes
    if jobs <= NEARLY_FULL * jobs_max and size <= NEARLY_FULL * size_max:
        return
    refuses = not fits_next_entry(store, 1)
    if store.at_level.makes_room and not refuses:
        samples = chain.from_iterable(sample_jobs(store, state) for state in store.index.states)
        kept = [(job, count) for job, count in samples if not _is_disposable(store, job)]
        overhead = store.collections.size() - _disposable_result_bytes(store) + store.queues.size()
        overhead += store.unique_keys.size()  # A key with `unique_for` stays when its job is evicted.
        jobs = sum(count for _, count in kept)
        size = min(size, max(0, overhead) + sum(job.size * count for job, count in kept))
    yield Usage("jobs", jobs, jobs_max, refuses and jobs >= jobs_max)
    yield Usage("bytes", size, size_max, refuses and size >= size_max)


def _disposable_result_bytes(store: JobStore) -> int:
    """Estimate from a sample how many bytes of Celery's and Dramatiq's results may be evicted."""
    hashes = store.collections.hashes
    if not store.at_level.evicts_results:
        return 0
    count = len(hashes.evictable)
    step = count // RESULT_SAMPLES + 1
    latest_lt = store.lt - least_retention_ms(store)
    samples = (hashes.evictable.page(rank, rank + 1)[0] for rank in range(0, count, step))
    size = step * sum(hashes.bytes_of(key) for stored_lt, key in samples if stored_lt <= latest_lt)
    return min(size, surplus_result_bytes(store)) if store.at_level.evicts_results_last else size


def _is_disposable(store: JobStore, job: Job) -> bool:
    """Return whether this job is deleted, or succeeded long enough ago to be evicted. A busy store
    is always full of such jobs, so evicting them is routine."""
    if job.state == SUCCEEDED and job.current is not None:
        return store.wt - job.current.at_wt >= least_retention_ms(store) or not store.ages
    return job.state == DELETED


def _other_usage(store: JobStore) -> Iterator[Usage]:
    limits = store.limits
    queues = len(store.queues)
    batches = len(store.batches)
    if store.at_level.makes_room:
        batches -= len(store.batches.expiry)
        if queues > NEARLY_FULL * limits.max_queues:
            queues -= len(store.queues.unused())
    for name, used, limit in (
        ("sessions", len(store.sessions), limits.max_sessions),
        ("queues", queues, limits.max_queues),
        ("locks", len(store.locks), limits.max_locks),
        ("schedules", len(store.recurring), limits.max_recurring),
        ("batches", batches, limits.max_batches),
    ):
        yield Usage(name, used, limit, used >= limit)


# Jobs that do not start -------------------------------------------------------------------------


def _queues(store: JobStore, queues: Sequence[FairQueue], now_wt: int) -> Iterator[Finding]:
    """Yield the findings about these queues, the longest queue first. Each queue gets at most one
    finding, which says why its jobs wait."""
    waiting = [queue for queue in queues if queue.length and queue.author != PAUSED_BY]
    if not waiting:
        return
    served, paused_workers = _workers_by_queue(store)
    for queue in sorted(waiting, key=lambda queue: -queue.length):
        name = queue.name
        if queue.paused:
            yield kinds.QUEUE_PAUSED.found(f"{_backlog(queue)} and is paused", name)
        elif name in paused_workers and name not in served and not _is_of_storage_api(store, queue):
            summary = f"{_backlog(queue)}, and all its workers are paused"
            remedy = f"run `quorker workers resume {shlex.quote(paused_workers[name])}`"
            yield kinds.QUEUE_WITHOUT_WORKER.found(summary, name, remedy=remedy)
        elif name not in served and not queue.fetched:  # a program may fetch without subscribing
            remedy = _START_PROGRAM if _is_of_storage_api(store, queue) else ""
            yield kinds.QUEUE_WITHOUT_WORKER.found(f"{_backlog(queue)} and no worker", name, remedy=remedy)
        elif (waited_ms := now_wt - (waiting_since_wt(store, queue) or now_wt)) > LATE_MS:
            summary = f"{_backlog(queue)}, and the oldest has waited for {waited_ms // 60_000:,} min"
            remedy = _SPEED_UP_PROGRAM if _is_of_storage_api(store, queue) else ""
            yield kinds.QUEUE_LATE.found(summary, name, remedy=remedy)


def _is_of_storage_api(store: JobStore, queue: FairQueue) -> bool:
    """Return whether the storage API created the first job of a queue. Queues have no kind of their
    own, and only that API can queue an id without a job."""
    jobs = [store.jobs.get(job_id) for job_id, _ in enqueued_jobs(store, queue.name, 0, 1)]
    return any(job is None or store.api_notes.is_own(job, store.limits.history_max) for job in jobs)


def _workers_by_queue(store: JobStore) -> tuple[set[str], dict[str, str]]:
    """Return the queues that have an active worker, and a paused worker of each queue that has one.
    Workers with the same queues are examined once."""
    workers = [session for session in store.sessions.values() if session.asked]
    paused = {each.queues: each.name for each in workers if each.name in store.paused_workers}
    active = {each.queues for each in workers if each.name not in store.paused_workers}
    served = set[str]().union(*active, *(each.queues for each in store.collections.servers))
    return served, {queue: worker for queues, worker in paused.items() for queue in queues}


def _backlog(queue: FairQueue) -> str:
    return f"queue {queue.name!r} has {_counted(queue.length, 'waiting job')}"


def _jobs(store: JobStore) -> Iterator[Finding]:
    if quarantined := store.index.count(QUARANTINED):
        summary = f"{_counted(quarantined, 'quarantined job')} will not run until requeued"
        yield kinds.JOBS_QUARANTINED.found(summary)
    # If no worker has a job's task, the store postpones the job again and again, by at most half a
    # minute each time. So the job is among the jobs that were scheduled last or are due next.
    newest = store.index.states[SCHEDULED].page(0, SAMPLE_JOBS, newest_first=True)
    due_next = [job_id for _, _, job_id in islice(store.index.schedule, SAMPLE_JOBS)]
    jobs = [store.jobs[job_id] for job_id in dict.fromkeys((*newest, *due_next))]
    postponed = {job.spec.task: job for job in jobs if job.current and job.current.reason == NO_WORKER}
    for task, job in sorted(postponed.items()):
        queue = store.queue_of(job)
        if not store.query("has_task", {"task": task, "queue": queue}):
            summary = f"no worker of queue {queue!r} has the task {task!r}"
            remedy = (
                "start a worker that has the task, or delete its jobs in this queue, delayed ones too, with "
                f"`quorker job delete --state scheduled --task {shlex.quote(task)} --queue {shlex.quote(queue)}`, "
                f"{kinds.DELETES_MORE}"
            )
            if store.api_notes.is_own(job, store.limits.history_max):
                remedy = _STOP_WORKERS
            yield kinds.TASK_WITHOUT_WORKER.found(summary, task, remedy=remedy)


def _schedules(store: JobStore) -> list[Finding]:
    broken = store.recurring.broken
    summary = "schedule {!r} creates no jobs, because of {!r}"
    listed = [
        kinds.SCHEDULE_BROKEN.found(summary.format(name, store.recurring[name].error), name)
        for (name,) in broken.page(0, SUBJECTS_MAX)
    ]
    return first_findings(listed, SUBJECTS_MAX, len(broken))


def _suspended_schedules(store: JobStore) -> list[Finding]:
    found = store.recurring.suspended
    summary = "schedule {!r} is suspended, because the running code no longer declares it"
    listed = [
        kinds.SCHEDULE_SUSPENDED.found(summary.format(name), name) for (name,) in found.page(0, SUBJECTS_MAX)
    ]
    return first_findings(listed, SUBJECTS_MAX, len(found))


def _skipping_schedules(store: JobStore, now_wt: int) -> list[Finding]:
    recurring = store.recurring
    found = [
        (name, row) for (name,) in recurring.with_skipped_slot if (row := skipping_of(store, recurring[name]))
    ]
    listed = [_skipping_schedule(name, row, now_wt) for name, row in found[:SUBJECTS_MAX]]
    return first_findings(listed, SUBJECTS_MAX, len(found))


def _skipping_schedule(name: str, row: SkippingRow, now_wt: int) -> Finding:
    summary = (
        f"schedule {name!r} has skipped its slots for {_age(now_wt - row.since_wt)}, because job {row.job_id} "
        f"holds its unique key and {'waits for a retry' if row.until_wt else 'is quarantined'}"
    )
    remedy = f"fix the error that `quorker job show {row.job_id}` prints, and follow its advice"
    if row.cause == "retry":
        remedy = (
            f"fix the cause and retry now with `quorker job requeue {row.job_id}`; with retry=NO_RETRY, "
            "a failed run frees the key for the next slot"
        )
    return kinds.SCHEDULE_SKIPPING.found(summary, name, remedy=remedy)


def _restore(store: JobStore, queues: int, *, is_exact: bool) -> Iterator[Finding]:
    """Yield a finding if queues or schedules are still paused by a restore. `queues` is the number
    of such queues among those that were checked."""
    schedules = store.recurring.pauses[PAUSED_BY]
    if queues or schedules:
        paused = f"{_counted(queues, 'queue')} and {_counted(schedules, 'schedule')}"
        yield kinds.RESTORE_PAUSED.found(f"the restore has paused {'' if is_exact else 'at least '}{paused}")


def _backup(store: JobStore, now_wt: int) -> Iterator[Finding]:
    last = last_backup_in(store)
    if last.is_old(now_wt):
        yield kinds.BACKUP_OLD.found(f"the last complete backup is {_age(now_wt - last.made_wt)} old")


def _age(age_ms: int) -> str:
    minutes = age_ms // 60_000
    if minutes < 1:
        return _counted(max(0, age_ms) // 1000, "second")
    return _counted(minutes, "minute") if minutes < 120 else _counted(minutes // 60, "hour")


def _counted(count: int, noun: str) -> str:
    """Return text such as `1 job` or `1,200 jobs`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
