"""Which conditions of the core decide something."""

import pytest

from quorker_core.jobs.commands import job_log
from quorker_sim.campaigns.score.decisions import conditions, decided_by, fewest_reaching
from quorker_sim.campaigns.score.mutations import switchable


@pytest.mark.slow
def test_condition_decides_only_if_the_run_would_differ_without_it():
    watched = [each for each in conditions(("jobs/commands/job_log.py",)) if each.function == "amount"]

    def decided(value):
        names = decided_by(switches, lambda: job_log.amount(value))
        return {each.change for each in watched if each.name in names}

    with switchable(watched) as switches:
        assert decided(0.5) == {
            "`type(value) is int` is always True",
            "`type(value) is not float or not isfinite(value)` is always True",
        }
        assert decided(1) == {"`type(value) is int and abs(value) <= bounds.INT64_MAX` is always False"}


def test_fewest_runs_are_chosen_that_reach_everything():
    assert fewest_reaching({1: {"a"}, 2: {"a", "b"}, 3: {"c"}, 4: set()}) == [2, 3]
