"""Drawn step records keep the guarantees of durable jobs, and each oracle finds its planted bug."""

from dataclasses import replace

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.coverage import WITH_STEPS
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.cluster.cases.variants import at_level
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt

ONE_MEMBER = Case(JobsOnCore(voters=1, jobs=JobsKnobs(durable_jobs=8)))


@pytest.mark.slow
def test_random_durable_jobs_keep_the_guarantees_in_a_cluster():
    busy = ONE_MEMBER.with_subject(replace(ONE_MEMBER.subject, jobs=JobsKnobs(durable_jobs=24, slots=8)))
    reports = [run_case(case) for case in (ONE_MEMBER, busy)]
    assert [report.violation for report in reports] == [None] * 2
    assert {name for report in reports for name in report.sometimes} >= set(WITH_STEPS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "oracle"),
    [
        ("stale-tokens-write-steps", "recorded steps stay [W1]"),
        ("parking-ignores-ended-waits", "no wake-up is lost [W3]"),
        ("waits-end-when-examined", "no wake-up is lost [W3]"),
        ("newest-signal-comes-first", "signals are received once [W4]"),
        ("returned-signals-come-last", "signals are received once [W4]"),
        ("completion-ignores-the-cancel", "cancelled jobs stop [W5]"),
        ("delete-leaves-the-children", "undone before the end [W6]"),
        ("failure-skips-the-undos", "undone before the end [W6]"),
    ],
)
def test_planted_bug_in_durable_jobs_is_found_by_the_expected_oracle(bug, oracle):
    finding = hunt(replace(MUTANTS[bug], case=lambda seed: replace(ONE_MEMBER, seed=seed)))
    assert finding.violation.oracle == oracle


def test_case_with_durable_jobs_is_refused_below_format_level_5():
    with pytest.raises(InvalidInput, match="support level 5"):
        check_case(at_level(ONE_MEMBER, 4), "case")
