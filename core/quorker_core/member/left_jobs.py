"""Detects jobs that all workers leave.

A worker puts off a job that does not fit its code, such as one whose argument has an unknown field,
because another worker may have the right code. If none has, the job goes round for an hour without
a failure, so no other finding shows it. The workers that have left a job are in its past states.

A check examines at most `SAMPLE_JOBS` jobs, which are spread evenly over those that are put off.
"""

import shlex
from collections.abc import Iterator
from typing import Final

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import POSTPONED, PROCESSING, SCHEDULED
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.store import JobStore
from quorker_core.member.findings import JOBS_LEFT_BY_WORKERS, Finding, first_findings

SAMPLE_JOBS: Final = 32
TIMES_ENOUGH: Final = 5
"""A job that was left this often in a row is reported although some worker has not tried it yet.
The store does not offer a job to each worker in turn, and a job keeps only its newest states."""


def left_job_findings(store: JobStore, count: int) -> list[Finding]:
    """Return a finding for each of the first `count` tasks that have a job which all workers
    leave."""
    left: dict[str, Job] = {}
    for job in _sample(store):
        if job.spec.task not in left and _is_left_by_all(store, job):
            left[job.spec.task] = job
    return first_findings([_finding(left[task]) for task in sorted(left)], count, len(left))


def _sample(store: JobStore) -> Iterator[Job]:
    rows = store.index.postponed
    for rank in range(0, len(rows), len(rows) // SAMPLE_JOBS + 1):
        ((_, _, job_id),) = rows.page(rank, rank + 1)
        yield store.jobs[job_id]


def _is_left_by_all(store: JobStore, job: Job) -> bool:
    """Return whether the job has workers, and no other one is likely to take it. A job without a
    worker has other findings."""
    names = _left_by(job)
    queue = store.queue_of(job)
    able = (
        session.name
        for session in store.sessions.values()
        if session.asked and queue in session.queues and session.name not in store.paused_workers
        if session.may_have(job.spec.task) and has_version(store, session, job)
    )
    first = next(able, None)
    if first is None:
        return False
    return len(names) >= TIMES_ENOUGH or (first in names and all(name in names for name in able))


def _left_by(job: Job) -> list[object]:
    """Return the name of the worker for each time in a row that the job was put off."""
    names: list[object] = []
    is_put_off = False
    for state in reversed(job.states):
        if state.name == PROCESSING and not is_put_off:
            break
        if state.name == PROCESSING:
            names.append(dict(state.data).get("worker"))
        is_put_off = state.name == SCHEDULED and state.reason == POSTPONED
    return names


def _finding(job: Job) -> Finding:
    summary = f"all workers leave jobs of the task {job.spec.task!r}, such as {job.id}"
    remedy = (
        f"read why with `quorker job show {shlex.quote(job.id)}` or in the workers' log, and start a worker whose "
        "code fits these jobs"
    )
    return JOBS_LEFT_BY_WORKERS.found(summary, job.spec.task, remedy=remedy)
