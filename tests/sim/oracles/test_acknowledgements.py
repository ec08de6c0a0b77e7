"""The oracles notice an acknowledged signal or result that is dropped."""

import pytest

from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.guarantees.sources import source_named
from quorker_sim.verification.mutants.acknowledgements import DROPPED, results_and_backlog, unfit_signals
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", [each.name for each in DROPPED])
def test_planted_loss_is_found_by_the_expected_oracle(name):
    assert hunt(MUTANTS[name]).violation.oracle == MUTANTS[name].oracles[0]


def test_backlog_that_evicts_results_is_noticed():
    assert hunt(MUTANTS["backlog-evicts-results"]).violation.oracle == "results stay"


@pytest.mark.parametrize(
    ("case", "situation"), [(results_and_backlog, "result evicted"), (unfit_signals, "signal received")]
)
def test_correct_code_keeps_the_promise(case, situation):
    reports = [run_case(case(seed)) for seed in range(source_named(f"case {case.__name__}").runs_min)]
    assert {report.violation for report in reports} == {None}
    assert any(situation in report.sometimes for report in reports)
