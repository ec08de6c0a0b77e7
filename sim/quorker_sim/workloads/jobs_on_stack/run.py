"""Runs real clients that send every kind of plain command."""

from collections.abc import Generator
from contextlib import contextmanager

from quorker_sim.cases.case import Case
from quorker_sim.client_requests.storage_api import StorageApiRequests
from quorker_sim.cluster.cases.subjects import JobsOnStack, OnStack
from quorker_sim.stack_engine.oracles.callers import checked_sessions
from quorker_sim.stack_engine.phases import PhasedRun
from quorker_sim.stack_engine.plain_commands import CommandWorkload, StackClient
from quorker_sim.stack_engine.run_settings import RunSettings, settings_of_jobs
from quorker_sim.workloads.drawn_requests import DrawnRequests
from quorker_sim.workloads.job_requests import JobRequests
from quorker_sim.workloads.jobs_on_stack.disk_checks import DiskChecks
from quorker_sim.workloads.jobs_on_stack.small_limits import small_limits


class EveryCommandClient(StackClient):
    more_requests = (JobRequests, StorageApiRequests, DrawnRequests)


class JobsRun(PhasedRun):
    def settings_of(self, case: Case[OnStack]) -> RunSettings:
        return settings_of_jobs(case.of(JobsOnStack))

    def run(self) -> None:
        if not self.world.settings.tests_disks:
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
