"""Checks that prefetched jobs which a worker returns together keep their order in the queue."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import NamedTuple

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENQUEUED, PROCESSING
from quorker_sim.real.application.timeline import IN_BOUNDS, Timeline, require


class Held(NamedTuple):
    token: int
    together: tuple[object, ...]  # the worker, the queue, the priority, and the entry of the return


class Prefetches:
    """Follows a run without faults. A worker that is `closing` may return jobs in any order."""

    def __init__(self, closing: Container[object]) -> None:
        self._closing = closing
        self._held: dict[str, Held] = {}
        self._returned: dict[str, Held] = {}

    def on_applied(
        self, timeline: Timeline, changed: Sequence[Job], outcome: ApplyResult, moved: Container[str]
    ) -> None:
        """Check an entry. Operators have `moved` some jobs."""
        for job in changed:
            held = self._held.pop(job.id, None)
            if job.state not in (ENQUEUED, PROCESSING) or job.id in moved:
                self._returned.pop(job.id, None)
            elif held and not timeline.has_started(held.token):
                self._returned[job.id] = held._replace(together=(*held.together, timeline.index))
        jobs = {job.id: job for job in changed}
        for notice in outcome.notices:
            if isinstance(grant := notice.payload, JobGrant) and grant.job_id in jobs:
                self._on_granted(grant, jobs[grant.job_id])

    def _on_granted(self, grant: JobGrant, job: Job) -> None:
        if own := self._returned.pop(job.id, None):
            ahead = [
                job_id
                for job_id, each in self._returned.items()
                if each.together == own.together and each.token < own.token
            ]
            require(not ahead, IN_BOUNDS, f"{job.id} passes {ahead}, which were prefetched before it")
        worker = dict(job.current.data).get("worker") if job.current else None
        if grant.is_prefetched and worker not in self._closing:
            self._held[job.id] = Held(grant.token, (worker, job.spec.queue, job.spec.priority))
