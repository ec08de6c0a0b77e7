"""Keeps the grace period of a cancelled job from overlapping with other jobs (decision 110).

After a timeout and at a shutdown, a job keeps its lease until its task has cleaned up, so the store
prevents overlaps. But a cancel ends the lease before the worker hears of it. The store may then
start another job in the same slot or under the same limit, or the same job after a requeue. So a
cancelled job has a grace period only if it held no limit or key, and only while it stays deleted.
The worker itself keeps the slot occupied.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from quorker.client.gateway import Gateway, QueryRequest
from quorker.options import WorkerSettings
from quorker.records import users_key
from quorker.tasks import RegisteredTask
from quorker.worker.attempts import stop_running
from quorker.worker.prefetch_backlog import GrantedJob
from quorker_core.errors import QuorkerError
from quorker_core.jobs.queries.rows import JobDetailRow
from quorker_core.jobs.records.lifecycle import DELETED

POLL_SECONDS: Final = 0.1
ANSWER_SECONDS: Final = 1.0
_CANCELLED: Final = "deleted"  # The store gives this reason when it ends the lease of a cancelled job.


class CancelledJobs:
    """Watches the cancelled jobs of a worker while they clean up. `jobs` has all jobs of the worker
    that have not ended, by token."""

    def __init__(self, gateway: Gateway, jobs: Mapping[int, GrantedJob], settings: WorkerSettings) -> None:
        self.cleaning_up: set[GrantedJob] = set()
        self._waiting = trio.lowlevel.ParkingLot()  # the jobs that wait for a slot
        self._gateway = gateway
        self._jobs = jobs
        self._slots = settings.slots
        by_queue = zip(settings.queues or (), settings.allocation.slots_by_queue, strict=False)
        self._slots_by_queue = dict(by_queue)

    def stop(self, job: GrantedJob, task: RegisteredTask | None, reason: str, nursery: trio.Nursery) -> None:
        """Stop a job whose lease has ended, with a grace period if that is safe."""
        if job.interrupt is None or reason != _CANCELLED or task is None or _excludes_others(task, job):
            stop_running(job, reason)
            return
        stop_running(job, reason, with_grace=True)
        self.cleaning_up.add(job)
        nursery.start_soon(self._watch, job)

    async def _watch(self, job: GrantedJob) -> None:
        while self._jobs.get(job.grant.token) is job:
            if job.interrupt is not None and not await self._may_continue(job):
                job.stop(_CANCELLED)
            await trio.sleep(POLL_SECONDS)
            self._waiting.unpark_all()
        self.cleaning_up.remove(job)

    async def _may_continue(self, job: GrantedJob) -> bool:
        """Return whether the store confirms that the job is in the way of no other attempt."""
        with suppress(QuorkerError), trio.move_on_after(ANSWER_SECONDS):
            if found := await self._gateway.request(
                QueryRequest("job_details", {"job_id": job.grant.job_id})
            ):
                row = JobDetailRow.of(found)
                return row.state == DELETED and not (row.limit_key or users_key(row.unique_key))
        return False

    async def wait_for_slot(self, job: GrantedJob) -> None:
        """Wait if the store has granted this job the slot of a job that is still cleaning up."""
        while not (job.grant.is_prefetched or job.stop_reason) and self._is_taken(job.grant.queue):
            await self._waiting.park()

    def _is_taken(self, queue: str) -> bool:
        sharing = [
            each
            for each in self._jobs.values()
            if each.began is not None and (not self._slots_by_queue or each.grant.queue == queue)
        ]
        is_full = len(sharing) >= self._slots_by_queue.get(queue, self._slots)
        return is_full and not self.cleaning_up.isdisjoint(sharing)


def _excludes_others(task: RegisteredTask, job: GrantedJob) -> bool:
    """Return whether the job may have kept other jobs from starting. Only the store knows the
    options that were given to a single job."""
    options = task.options
    has_limit = options.concurrency or options.rate or options.ordered
    return bool(has_limit or options.unique_key or options.unique_of or job.grant.tenant)
