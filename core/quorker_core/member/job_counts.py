"""Counts what happens to jobs, for metrics.

Only the member that appended an entry as the leader counts its jobs, so no job is counted twice
when the leader changes. A restarted member does not count the entries that it replays.
"""

from collections import Counter
from itertools import groupby
from typing import Final

from quorker_core.counts import SLOW, Histograms, Labels
from quorker_core.jobs.commands.new_job import PLACEHOLDER_TASK, JobGrant
from quorker_core.jobs.records.jobs import STARTED, Job, could_start_wt
from quorker_core.jobs.records.lifecycle import ENDED, RESTORED
from quorker_core.jobs.store import JobStore

REASONS: Final = {"JobTimeout": "timeout", "WorkerProcessDied": "died", "lost": "lost"}
"""Maps error types to the label `reason`. All other types are errors of the task."""


class JobCounts:
    """Counts jobs for metrics. `enqueued` is keyed by queue, `ended` by (queue, task, state), and
    `failed` attempts by (queue, task, reason). `waits` has, by queue, the seconds from when a job
    could start until a worker got it."""

    def __init__(self) -> None:
        self.enqueued: Counter[str] = Counter()
        self.ended: Counter[tuple[str, str, str]] = Counter()
        self.failed: Counter[tuple[str, str, str]] = Counter()
        self.waits = Histograms(SLOW)
        self._queues = Labels()
        self._tasks = Labels()

    def on_applied(self, store: JobStore) -> None:
        """Count the jobs of the entry just applied. `bench/metrics_cost.py` measures the cost."""
        queues = self._queues
        tasks = self._tasks
        for queue in store.made_in:
            self.enqueued[queues[queue]] += 1
        if store.outcome.finished:
            ended = filter(None, map(store.jobs.get, store.outcome.finished))
            ends = [
                (job.spec.queue, job.spec.task, _end_of(job))
                for job in ended
                if job.spec.task != PLACEHOLDER_TASK and not _is_restored(job)
            ]
            for (queue, task, state), alike in groupby(ends):
                self.ended[queues[queue], tasks[task], state] += len([*alike])
        for job, error_type in store.failed_attempts:
            reason = REASONS.get(error_type, "error")
            self.failed[queues[job.spec.queue], tasks[job.spec.task], reason] += 1
        if store.outcome.notices:
            self._count_waits(store)

    def _count_waits(self, store: JobStore) -> None:
        grants = [notice.payload for notice in store.outcome.notices if type(notice.payload) is JobGrant]
        could_start = [(grant.queue, could_start_wt(store.jobs[grant.job_id], STARTED)) for grant in grants]
        for (queue, since_wt), alike in groupby(could_start):
            self.waits[queue].add((store.wt - since_wt) / 1000, len([*alike]))


def _is_restored(job: Job) -> bool:
    """Return whether the job was only put back into an earlier final state, which was already
    counted."""
    return job.state in ENDED and job.current is not None and job.current.reason == RESTORED


def _end_of(job: Job) -> str:
    """Return the state in which the job ended, even if the same entry has restarted it."""
    if job.state in ENDED:
        return job.state
    return next((each.name for each in reversed(job.states) if each.name in ENDED), job.state)
