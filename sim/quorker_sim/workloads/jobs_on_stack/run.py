"""Runs real clients that send every kind of plain command."""

from collections.abc import Generator
from contextlib import contextmanager

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.client_requests.storage_api import StorageApiRequests
from quorker_sim.stack_engine.oracles.callers import checked_sessions
from quorker_sim.stack_engine.phases import PhasedRun
from quorker_sim.stack_engine.plain_commands import CommandWorkload, RealClient
from quorker_sim.stack_engine.run_settings import RunSettings, search_settings
from quorker_sim.workloads.drawn_requests import DrawnRequests
from quorker_sim.workloads.job_requests import JobRequests
from quorker_sim.workloads.jobs_on_stack.disk_checks import DiskChecks
from quorker_sim.workloads.jobs_on_stack.small_limits import small_limits


class EveryCommandClient(RealClient):
    more_requests = (JobRequests, StorageApiRequests, DrawnRequests)


class JobsRun(PhasedRun):
    def settings_of(self, case: Case[OnStack]) -> RunSettings:
        return search_settings(case, stretches_timers=True)

    def run(self) -> None:
        if not self.world.subject.disk_trial:
            super().run()
            return
        self.stack.member_checks = DiskChecks(self.stack)
        with small_limits():
            super().run()

    @contextmanager
    def _workload(self) -> Generator[None]:
        self.stack.workload = CommandWorkload(self.stack, EveryCommandClient)
        with checked_sessions(self.stack):
            yield
