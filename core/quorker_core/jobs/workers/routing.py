"""Chooses another worker for a job if the one whose turn it is should not get it.

A job skips workers that lack its task or its version, and is postponed while no worker has them.

When a worker dies, all of its jobs lose a delivery, and they tend to be delivered together again.
A job that has lost half of the allowed deliveries is a suspect, and a session gets only one suspect
at a time. From then on, only the job that causes the deaths gets closer to quarantine
(decision 26).
"""

from __future__ import annotations

from itertools import chain
from typing import Final

from quorker_core.jobs.kernel.queue_table import Queue
from quorker_core.jobs.kernel.transitions import enter, forget_records, postpone
from quorker_core.jobs.records.jobs import Job, StateData
from quorker_core.jobs.records.lifecycle import NO_WORKER, QUARANTINED
from quorker_core.jobs.records.sessions import LeaseKind, Session
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.tables import Tables

ISOLATED: Final = "may have killed its worker, and waits until no other such job runs there"
OFFERED_AGAIN_MS: Final = 1_000
OFFERED_AGAIN_MS_MAX: Final = 30_000


def choose_session(tables: Tables, job: Job, queue: Queue, first_in_line: Session) -> Session | None:
    """Return the ready session that gets a job, or postpone the job and return None."""
    if first_in_line.may_have(job.spec.task) and has_version(tables, first_in_line, job):
        session: Session | None = first_in_line
    elif tables.steps.is_durable(job.id):
        session = _one_with_version(tables, queue, job)
    else:
        session = _one_with_task(tables, first_in_line, queue, job.spec.task)
    if session is None:
        defer(tables, job)
    elif is_suspect(tables, job) and not (session := session_for_suspect(tables, session, queue, job)):
        postpone_suspect(tables, job)
    return session


def is_suspect(tables: Tables, job: Job) -> bool:
    return tables.at_level.isolates_suspects and job.lost >= max(1, tables.limits.max_lost_deliveries // 2)


def session_for_suspect(tables: Tables, preferred: Session, queue: Queue, job: Job) -> Session | None:
    """Return a ready session that can run the job and runs no other suspect, or None."""
    ready = (tables.sessions[session_id] for session_id in queue.ready)
    able = chain(
        [preferred],
        (each for each in ready if each.may_have(job.spec.task) and has_version(tables, each, job)),
    )
    return next((each for each in able if not _runs_suspect(tables, each)), None)


def _runs_suspect(tables: Tables, session: Session) -> bool:
    if session.id not in tables.running_a_suspect:
        leases = (tables.leases[token] for token in session.leases)
        jobs = (tables.jobs[lease.job_id] for lease in leases if lease.kind is LeaseKind.DISPATCHED)
        if not any(is_suspect(tables, job) for job in jobs):
            return False
        tables.running_a_suspect.add(session.id)
    return True


def postpone_suspect(tables: Tables, job: Job) -> None:
    """Schedule a suspect that no session can take, so that it does not block its queue."""
    tables.next_token()  # so that one entry does not postpone more than it could grant
    if len(job.states) > 1 and job.states[-2].reason == ISOLATED:
        job = forget_records(tables, job, 2)  # repeated offers would displace the real history
    tables.queues.remove_job(job)
    postpone(tables, job, ISOLATED, OFFERED_AGAIN_MS)


def _one_with_task(tables: Tables, session: Session, queue: Queue, task: str) -> Session | None:
    """Choose who gets a job whose task this session lacks, or return None if no worker of the queue
    has the task.

    The next ready session with the task is preferred. If only busy ones may have it, this session
    gets the job, and its worker postpones it.
    """
    in_line = (tables.sessions[session_id] for session_id in queue.ready)
    able = next((each for each in in_line if task in each.task_set), None)
    if able is not None or not tables.limits.untaken_ms:
        return able or session
    takers = (each for each in tables.sessions.values() if each.asked and queue.name in each.queues)
    return session if any(each.may_have(task) for each in takers) else None


def _one_with_version(tables: Tables, queue: Queue, job: Job) -> Session | None:
    in_line = (tables.sessions[session_id] for session_id in queue.ready)
    return next((each for each in in_line if has_version(tables, each, job)), None)


def defer(tables: Tables, job: Job) -> None:
    """Postpone a job whose task no worker has, as during a deployment. The delay doubles up to half
    a minute, and after `untaken_ms` the job is quarantined."""
    tables.next_token()  # so that one entry does not defer more than it could grant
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
