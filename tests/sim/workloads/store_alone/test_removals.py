"""The oracles of the promises accept the store, and find each of its former faults."""

import pytest

from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.verification.mutants.promises import linked_jobs

pytestmark = pytest.mark.slow


def test_linked_jobs_keep_every_promise():
    reports = [run_case(linked_jobs(seed)) for seed in range(10)]
    assert [each.violation for each in reports] == [None] * 10
    assert {situation for each in reports for situation in each.sometimes} >= {
        "call waits for its parent",
        "first caller of a shared job cancelled",
        "succeeded job removed",
        "delete compared with its preview",
    }


@pytest.mark.parametrize(
    ("name", "oracle"),
    [
        ("chains-of-duplicates-are-torn", "parents come first [F6]"),
        ("shared-callbacks-are-lost", "second callers keep their job [W6]"),
        ("deleted-successes-fail-batches", "a success stays a success [D8]"),
        ("deleted-successes-end-chains", "a success stays a success [D8]"),
        ("deletes-start-selected-jobs", "a delete starts no selected job [D8]"),
        ("batch-previews-are-empty", "changes are as previewed [D8]"),
    ],
)
def test_old_fault_is_found_by_the_oracle_of_its_promise(name, oracle):
    mutant = MUTANTS[name]
    with planted(mutant):
        violations = (run_case(mutant.case(seed)).violation for seed in range(mutant.budget))
        assert any(each and each.oracle == oracle for each in violations)
