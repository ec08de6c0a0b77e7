"""Separates jobs that may be killing their workers (decision 26).

When a worker dies, all of its jobs lose a delivery, and they tend to be delivered together again.
A job that has lost half of the allowed deliveries is a suspect, and a session gets only one suspect
at a time. From then on, only the job that causes the deaths gets closer to quarantine.
"""

from __future__ import annotations

from itertools import chain
from typing import Final

from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.transitions import enter, forget_records
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import SCHEDULED
from quorker_core.jobs.records.queues import Queue
from quorker_core.jobs.records.sessions import LeaseKind, Session
from quorker_core.jobs.steps.lifecycle import has_version
from quorker_core.jobs.tables import Tables

ISOLATED: Final = "may have killed its worker, and waits until no other such job runs there"
OFFERED_AGAIN_MS: Final = 1_000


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
    if len(job.history) > 1 and job.history[-2].reason == ISOLATED:
        job = forget_records(tables, job, 2)  # repeated offers would displace the real history
    tables.queues.remove_job(job)
    due_wt = tables.wt + OFFERED_AGAIN_MS
    enter(tables, job, SCHEDULED, ISOLATED, due_data(tables, due_wt, OFFERED_AGAIN_MS), due_wt=due_wt)
