"""Finds the unfinished jobs that must end before a job can start."""

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, UNFINISHED
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.owed_jobs import members_of


def with_jobs_ahead(store: JobStore, job: Job) -> list[Job]:
    """Return the job, those for which it waits, and so on. They may wait in a circle."""
    found = [job]
    known = {job.id}
    for each in found:
        for ahead in _directly_ahead(store, each):
            if ahead.state in UNFINISHED and ahead.id not in known:
                known.add(ahead.id)
                found.append(ahead)
    return found


def _directly_ahead(store: JobStore, job: Job) -> list[Job]:
    """Return the parent, the members of the parent batch, or the first job of the ordered key."""
    parent_id = job.spec.parent_id
    if job.state == AWAITING and parent_id.startswith(BATCH_REFERENCE):
        return members_of(store, parent_id)
    if job.state not in (AWAITING, ENQUEUED):
        return []
    first = store.jobs.get(parent_id if job.state == AWAITING else store.ordered_keys.first_ahead_of(job))
    return [] if first is None else [first]
