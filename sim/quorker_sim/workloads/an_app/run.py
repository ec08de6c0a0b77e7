"""Runs the built-in App and its operator."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import replace

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.stack_engine.oracles.callers import checked_sessions
from quorker_sim.stack_engine.run_settings import RunSettings
from quorker_sim.stack_engine.trial_operator import TrialOperator
from quorker_sim.workloads.an_app.workload import open_workload
from quorker_sim.workloads.jobs_on_stack.run import JobsRun


class AppRun(JobsRun):
    def settings_of(self, case: Case[OnStack]) -> RunSettings:
        return replace(super().settings_of(case), tests_changes=True, tests_backups=True, aims_at_writes=True)

    @contextmanager
    def _workload(self) -> Generator[None]:
        assert isinstance(self._operator, TrialOperator)
        stack = self.stack
        stack.leases.forbids_early_ends = True
        with checked_sessions(stack), open_workload(stack, self._operator) as stack.workload:
            yield
