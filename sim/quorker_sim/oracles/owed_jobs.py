"""Finds jobs that still have to run at the end, so that no lease or continuation is stuck.

Jobs that storage API calls moved need not end, nor those in queues without workers, nor what waits
for them.
"""

from collections.abc import Container
from typing import Final

from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED, FAILURES
from quorker_core.jobs.store import JobStore
from quorker_sim.cluster.cases.operations import QUEUES

WAITING: Final = frozenset({"Enqueued", "Scheduled", "Processing", "Awaiting"})


def members_of(store: JobStore, reference: str) -> list[Job]:
    """Return the stored jobs of the batch that a callback names as its parent."""
    listed = store.index.batches.get(reference.removeprefix(BATCH_REFERENCE), ())
    return [store.jobs[job_id] for _, job_id in listed]


class OwedJobs:
    """Finds the jobs that must still run. `foreign` has the jobs that calls of the storage API have
    moved."""

    def __init__(self, store: JobStore, foreign: Container[str], queues: Container[str] = QUEUES) -> None:
        self._queues = queues
        self._store = store
        self._foreign = foreign
        self._path: list[str] = []  # the chain of waiting jobs that is being followed

    def unfinished(self) -> dict[str, str]:
        """Return the state of each job that must still run, by its id."""
        return {job.id: job.state for job in self._store.jobs.values() if self.is_owed(job)}

    def is_owed(self, job: Job) -> bool:
        return job.state in WAITING and job.id not in self._foreign and not self._waits_for_good(job)

    def _waits_for_good(self, job: Job) -> bool:
        """Return whether the job waits for something that may never finish."""
        if job.id in self._path:
            return True  # a batch waits for its own member
        self._path.append(job.id)
        try:
            return self._waits_for_another(job)
        finally:
            self._path.pop()

    def _waits_for_another(self, job: Job) -> bool:
        if job.state != "Awaiting":
            return job.state == "Enqueued" and (
                job.spec.queue not in self._queues or self._waits_for_a_fetch(job) or self._is_held(job)
            )
        if job.is_parked:
            return any(
                each.state == "Quarantined" or self._may_never_end(each) for each in self._awaited_by(job)
            )
        if job.spec.parent_id.startswith(BATCH_REFERENCE):
            return self._waits_for_batch(job)
        parent = self._store.jobs.get(job.spec.parent_id)
        if parent is None:
            return False
        if parent.state in ("Failed", "Quarantined"):
            # Such a job waits until an operator requeues or deletes its parent.
            return job.spec.on in ("success", "deleted")
        return parent.id in self._foreign or self._waits_for_good(parent)

    def _awaited_by(self, job: Job) -> list[Job]:
        records = self._store.steps[job.id].records.values()
        ids = [job_id for record in records if record.state == "waiting" for job_id in record.jobs]
        return [self._store.jobs[job_id] for job_id in ids if job_id in self._store.jobs]

    def _may_never_end(self, job: Job) -> bool:
        return job.state not in ENDED and (job.id in self._foreign or self._waits_for_good(job))

    def _waits_for_batch(self, job: Job) -> bool:
        """Return whether the job waits for a batch that has failed or has a member that may never
        finish."""
        store = self._store
        batch = store.batches.get(job.spec.parent_id.removeprefix(BATCH_REFERENCE))
        if batch is None or not batch.pending:
            return batch is not None and batch.state == "Failed" and job.spec.on == "success"
        return any(map(self._may_never_end, members_of(store, job.spec.parent_id)))

    def _is_held(self, job: Job) -> bool:
        """Return whether a pause, a fetched job of its tenant or a stuck first job of its ordered
        key holds the job back."""
        store = self._store
        rules = job.spec.start
        if rules is None:
            return False
        first = store.jobs.get(store.ordered_keys.first_ahead_of(job))
        if first and (first.state in FAILURES or first.id in self._foreign or self._waits_for_good(first)):
            return True
        is_limited = rules.tenant and store.run_rules.effective("tenant", rules.tenant).concurrency
        if is_limited and any(store.leases[token].tenant == rules.tenant for token in store.leases.fetched):
            return True
        return store.run_rules.effective("limit", rules.key).paused

    def _waits_for_a_fetch(self, job: Job) -> bool:
        """Return whether a fetched job holds this job's limit key. Its fetcher may never report."""
        key = job.spec.start.key if job.spec.start is not None else ""
        leases = self._store.leases
        return bool(key) and any(leases[token].limit_key == key for token in self._store.leases.fetched)
