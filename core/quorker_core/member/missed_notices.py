"""Works out the cancellations and lock grants that a client may have missed.

The store sends each notice once, and does not remember it. A notice is lost if it was sent to a
dead connection, or if a snapshot took the member past its entry. Grants of jobs can be read from
the store again. The other notices follow from comparing the store with what the client had before.
"""

from collections.abc import Mapping

from quorker_core.jobs.commands.outcome import Cancellation, LockGrant, Notice
from quorker_core.jobs.records.lifecycle import DELETED
from quorker_core.jobs.records.sessions import BUSY_KINDS, Session
from quorker_core.jobs.store import JobStore


def jobs_of(store: JobStore, session: Session) -> dict[int, str]:
    """Return the ids of the jobs that were granted to a session, by token."""
    leases = [store.leases[token] for token in session.leases]
    return {lease.token: lease.job_id for lease in leases if lease.kind in BUSY_KINDS}


def missed_cancellations(store: JobStore, session: Session, jobs: Mapping[int, str]) -> list[Notice]:
    """Return a cancellation for each of these jobs whose lease has ended. The client ignores those
    that it has finished. A member that lags says nothing about a token that it has yet to reach."""
    notices: list[Notice] = []
    for token, job_id in jobs.items():
        if store.has_come_to(token) and token not in session.leases:
            reason = cancellation_reason(store.jobs.state_of(job_id))
            notices.append(Notice(session.id, "cancel", Cancellation(token, job_id, reason)))
    return notices


def cancellation_reason(state: str | None) -> str:
    """Return why a job was taken back, as far as its state shows. It has none if it is gone."""
    return "deleted" if not state or state == DELETED else "its lease has ended"


def missed_lock_grants(store: JobStore, session: Session, waits: Mapping[int, str]) -> list[Notice]:
    """Return a grant for each ticket that holds its lock. `waits` has the resources by ticket."""
    notices: list[Notice] = []
    for ticket, resource in waits.items():
        lock = store.locks.get(resource)
        if lock is not None and lock.ticket == ticket and lock.session == session.id:
            notices.append(Notice(session.id, "lock", LockGrant(resource, lock.token, ticket)))
    return notices
