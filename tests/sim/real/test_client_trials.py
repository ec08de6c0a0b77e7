"""Each short trial of real clients passes, and one run of it finds its planted bug."""

import pytest

from quorker_sim.cases.client_trials import lock_lines
from quorker_sim.mutants.mutant import planted
from quorker_sim.mutants.real_clients import REAL_CLIENTS
from quorker_sim.runs.cluster import run_case

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("bug", REAL_CLIENTS, ids=lambda bug: bug.name)
def test_one_run_finds_the_bug_and_passes_without_it(bug):
    """`quorker sim verify` has time for only one or two runs of most aimed cases."""
    assert run_case(bug.case(0)).violation is None
    with planted(bug):
        assert run_case(bug.case(0)).violation.oracle in bug.oracles


def test_run_with_sync_locks_is_reproducible():
    assert run_case(lock_lines(1)) == run_case(lock_lines(1))
