"""Runs members with a job store, and clients that run durable jobs with random bodies."""

from __future__ import annotations

from functools import partial
from typing import Final, cast

from quorker_core.jobs.commands.catalogue import RequeueJob
from quorker_core.jobs.tables.lifecycle import QUARANTINED
from quorker_sim.clients.durable_client import DurableClient
from quorker_sim.oracles.steps import StepOracles
from quorker_sim.runs.jobs_cluster import JobsCluster
from quorker_sim.world.kernel import MS, Call
from quorker_sim.world.randomness import Stream

REQUEUE_EVERY_NS: Final = 150 * MS


class StepsCluster(JobsCluster):
    """Enqueues `jobs.durable_jobs` jobs early in the run, and requeues the quarantined ones."""

    client_class = DurableClient
    oracles_class = StepOracles

    def begin(self) -> None:
        super().begin()
        self._draw = Stream(self.case.seed, "durable jobs")
        for number in range(self.knobs.durable_jobs):
            self.world.kernel.after(self._draw.between(0, self.case.chaos_ns // 2), self._enqueue, number)
        self.world.kernel.after(REQUEUE_EVERY_NS, self._requeue)

    def _living_client(self) -> DurableClient | None:
        living = [client for client in self.clients.values() if client.alive]
        return cast("DurableClient", self._draw.choice(living)) if living else None

    def _enqueue(self, call: Call) -> None:
        if client := self._living_client():
            client.later(0, partial(client.enqueue_durable, call.payload))

    def _requeue(self, _: Call) -> None:
        for job in cast("StepOracles", self.jobs).durable_jobs():
            if job.state == QUARANTINED and (client := self._living_client()):
                client.send_later(0, RequeueJob(job.id, (QUARANTINED,)))
        self.world.kernel.after(REQUEUE_EVERY_NS, self._requeue)
