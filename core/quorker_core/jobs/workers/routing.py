"""Chooses another worker for a job if the worker whose turn it is should not get the job.

A job skips workers that lack its task or its version, and is postponed while no worker has them.

When a worker dies, all of its jobs lose a delivery, and they tend to be delivered together again.
A job that has lost half of the allowed deliveries is a suspect, and a session gets only one suspect
at a time. From then on, only the job that causes the deaths gets closer to quarantine
(decision 26).
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from quorker_core.jobs.kernel.queue_table import Queue
from quorker_core.jobs.kernel.transitions import enter, forget_records, postpone
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.lifecycle import NO_WORKER, QUARANTINED
from quorker_core.jobs.records.ordered import Line
from quorker_core.jobs.records.sessions import LeaseKind, Session
from quorker_core.jobs.tables import Tables

ISOLATED: Final = "may have killed its worker, and waits until no other such job runs there"
OFFERED_AGAIN_MS: Final = 1_000
OFFERED_AGAIN_MS_MAX: Final = 30_000

Fits: TypeAlias = Callable[[Tables, Session, str, int], bool]
"""Says whether a session should get a job of this task and version."""


def choose_session(tables: Tables, job: Job, queue: Queue, first_in_line: Session) -> Session | None:
    """Return the ready session that gets a job, or postpone the job and return None."""
    task = job.spec.task
    version = tables.steps.of(job.id).progress.version_needed
    session: Session | None = first_in_line
    if not _can_run(task, version, first_in_line):
        session = _first_ready(tables, queue, _has_version if version else _has_task, task, version)
    if session is None and not version and _has_worker_for_task(tables, queue, task):
        session = first_in_line  # This worker lacks the task, so it will postpone the job itself.
    if session is None:
        defer(tables, job)
    elif is_suspect(tables, job) and _runs_suspect(tables, session):
        session = _first_ready(tables, queue, _has_no_suspect, task, version)
        if session is None:
            postpone_suspect(tables, job)
    return session


def _first_ready(tables: Tables, queue: Queue, fits: Fits, task: str, version: int) -> Session | None:
    """Return the queue's first ready session for which `fits` is true. A rejected session is
    examined only once per log entry, however many jobs need the same task and version."""

    def turn_of(session_id: int) -> int:
        session = tables.sessions[session_id]
        return session.turn if session_id in queue.ready and fits(tables, session, task, version) else 0

    key = queue.name, fits, task, version
    if key not in tables.fitting:
        tables.fitting[key] = Line(turn_of)
        tables.fitting[key].add(queue.ready)
    return tables.sessions.get(tables.fitting[key].first() or 0)


def _can_run(task: str, version: int, session: Session) -> bool:
    return session.may_have(task) and session.versions.get(task, 0) >= version


def _has_task(tables: Tables, session: Session, task: str, version: int) -> bool:
    return task in session.task_set


def _has_version(tables: Tables, session: Session, task: str, version: int) -> bool:
    return session.versions.get(task, 0) >= version


def _has_no_suspect(tables: Tables, session: Session, task: str, version: int) -> bool:
    return _can_run(task, version, session) and not _runs_suspect(tables, session)


def _has_worker_for_task(tables: Tables, queue: Queue, task: str) -> bool:
    """Return whether any worker of the queue, even one without a free slot, may have this task. At
    format level 3 the answer is always True."""
    if (queue.name, task) not in tables.served:
        workers = (each for each in tables.sessions.values() if each.asked and queue.name in each.queues)
        is_served = not tables.limits.untaken_ms or any(each.may_have(task) for each in workers)
        tables.served[queue.name, task] = is_served
    return tables.served[queue.name, task]


def is_suspect(tables: Tables, job: Job) -> bool:
    return tables.at_level.isolates_suspects and job.lost >= max(1, tables.limits.max_lost_deliveries // 2)


def _runs_suspect(tables: Tables, session: Session) -> bool:
    if session.id not in tables.running_a_suspect:
        leases = (tables.leases[token] for token in session.leases)
        jobs = (tables.jobs[lease.job_id] for lease in leases if lease.kind is LeaseKind.DISPATCHED)
        if not any(is_suspect(tables, job) for job in jobs):
            return False
        tables.running_a_suspect.add(session.id)
    return True


def postpone_suspect(tables: Tables, job: Job) -> None:
    """Postpone a job that is suspected of crashing workers and that no session can take, so that it
    does not block its queue."""
    tables.next_token()  # uses up a token, which limits how many jobs one log entry postpones
    if len(job.states) > 1 and job.states[-2].reason == ISOLATED:
        # Drop the two transitions of the previous postponement. Otherwise repeated postponements
        # would push the other transitions out of the job's bounded timeline.
        job = forget_records(tables, job, 2)
    tables.queues.remove_job(job)
    postpone(tables, job, ISOLATED, OFFERED_AGAIN_MS)


def defer(tables: Tables, job: Job) -> None:
    """Postpone a job whose task no worker has, as during a deployment. The delay doubles up to half
    a minute, and after `untaken_ms` the job is quarantined."""
    tables.next_token()  # uses up a token, which limits how many jobs one log entry defers
    since_lt = next((value for name, value in _data_before(job) if name == "since_lt"), None)
    if type(since_lt) is int:  # The job has been offered again since it was last postponed.
        job = forget_records(tables, job, 2)
    else:
        since_lt = tables.lt
    waited_ms = tables.lt - since_lt
    tables.queues.remove_job(job)
    if waited_ms >= tables.limits.untaken_ms:
        enter(tables, job, QUARANTINED, f"{NO_WORKER} for {waited_ms // 1000} s")
        return
    delay_ms = min(max(waited_ms, OFFERED_AGAIN_MS), OFFERED_AGAIN_MS_MAX)
    postpone(tables, job, NO_WORKER, delay_ms, (("since_lt", since_lt),))


def _data_before(job: Job) -> StateData:
    """Return the data of the job's previous state."""
    return job.states[-2].data if len(job.states) > 1 else ()
