"""Runs the built-in App and its operator."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from quorker_sim.real.application.workload import open_workload
from quorker_sim.real.callers import checked_sessions
from quorker_sim.real.jobs_run import JobsRun
from quorker_sim.real.trial_operator import TrialOperator


class AppRun(JobsRun):
    @contextmanager
    def _workload(self) -> Generator[None]:
        assert isinstance(self._operator, TrialOperator)
        deployment = self.deployment
        with checked_sessions(deployment), open_workload(deployment, self._operator) as deployment.workload:
            yield
