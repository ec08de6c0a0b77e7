"""Runs real clients that send every kind of plain command."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from quorker_sim.cluster.clients.drawn_requests import DrawnRequests
from quorker_sim.cluster.clients.job_requests import JobRequests
from quorker_sim.cluster.clients.storage_api_requests import StorageApiRequests
from quorker_sim.real.callers import checked_sessions
from quorker_sim.real.cluster import StackRun
from quorker_sim.real.commands import CommandWorkload, RealClient
from quorker_sim.real.disk_checks import DiskChecks
from quorker_sim.real.small_limits import small_limits


class EveryCommandClient(RealClient):
    more_requests = (JobRequests, StorageApiRequests, DrawnRequests)


class JobsRun(StackRun):
    def run(self) -> None:
        if not self.site.subject.disk_trial:
            return super().run()
        self.deployment.member_checks = DiskChecks(self.deployment)
        with small_limits():
            return super().run()

    @contextmanager
    def _workload(self) -> Generator[None]:
        self.deployment.workload = CommandWorkload(self.deployment, EveryCommandClient)
        with checked_sessions(self.deployment):
            yield
