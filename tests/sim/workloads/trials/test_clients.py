"""Each short trial of real clients passes, and one run of it finds its planted bug."""

from unittest.mock import AsyncMock

import pytest

from quorker.worker.worker import Worker
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.verification.mutants.real_clients import REAL_CLIENTS
from quorker_sim.workloads.trials.clients import healthy_fetches, lock_lines, prefetch_runs
from quorker_transport.fetch_waits import FetchWaits

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("bug", REAL_CLIENTS, ids=lambda bug: bug.name)
def test_one_run_finds_the_bug_and_passes_without_it(bug):
    """`quorker sim verify` has time for only one or two runs of most aimed cases."""
    assert run_case(bug.case(0)).violation is None
    with planted(bug):
        assert run_case(bug.case(0)).violation.oracle in bug.oracles


def test_run_with_sync_locks_is_reproducible():
    assert run_case(lock_lines(1)) == run_case(lock_lines(1))


@pytest.mark.parametrize("seed", range(1, 6))
def test_worker_forgets_the_prefetched_jobs_that_it_finishes_or_returns(seed):
    assert run_case(prefetch_runs(seed)).violation is None


def test_worker_that_remembers_ended_jobs_is_rejected(monkeypatch):
    monkeypatch.setattr(Worker, "_forget", lambda *_: None)
    assert "keeps the ended attempt" in run_case(prefetch_runs(0)).violation.detail


def test_waiting_fetches_that_poll_too_often_are_rejected(monkeypatch):
    monkeypatch.setattr(FetchWaits, "_wait_change", AsyncMock())
    assert "queries, not at most" in run_case(healthy_fetches(0)).violation.detail
