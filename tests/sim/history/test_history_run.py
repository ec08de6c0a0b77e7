"""The history keeps its guarantee under simulated faults, and the oracle finds planted bugs."""

import os

import pytest

from quorker_sim.history.planted import PLANTED
from quorker_sim.history.run import HistoryRun, HistoryViolation

pytestmark = pytest.mark.slow


def run_seeds(count):
    for seed in range(count):
        HistoryRun(seed).run()


def test_history_survives_faults():
    run_seeds(int(os.environ.get("HISTORY_SEEDS", "8")))


@pytest.mark.parametrize("bug", PLANTED)
def test_oracle_finds_planted_bug(bug):
    with PLANTED[bug], pytest.raises(HistoryViolation):
        run_seeds(40)
