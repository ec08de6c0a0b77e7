"""Runs the built-in App and its operator."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from quorker_sim.stack_engine.oracles.callers import checked_sessions
from quorker_sim.stack_engine.trial_operator import TrialOperator
from quorker_sim.workloads.an_app.workload import open_workload
from quorker_sim.workloads.jobs_on_stack.run import JobsRun


class AppRun(JobsRun):
    @contextmanager
    def _workload(self) -> Generator[None]:
        assert isinstance(self._operator, TrialOperator)
        stack = self.stack
        with checked_sessions(stack), open_workload(stack, self._operator) as stack.workload:
            yield
