"""Runs of the profile `everything` use every feature of the job store."""

from collections import Counter
from itertools import islice
from typing import Final

import pytest

from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP, OpKind
from quorker_sim.cluster.files.limits import OF_BARE_MEMBERS
from quorker_sim.cluster.generators.clients import OF_LEADERS
from quorker_sim.oracles.general.steps import WOKEN
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.profiles import EVERYTHING, expand

pytestmark = pytest.mark.slow

RULES: Final = {
    "slots-fire-early": "no slot before it is due",
    "once-fires-all": "missed slots as declared",
    "callbacks-come-early": "witness [C1]",  # The reference model sees it first.
    "limits-are-off-by-one": "within its limit",
    "unique-keys-are-not-looked-up": "one job per key",
    "tokens-are-used-again": "tokens grow [C6]",
    "scheduled-jobs-start-early": "not before it is due [T6]",
    "waits-end-when-examined": WOKEN,
}
"""Planted bugs, each with the oracle that reports it within a few runs."""
RUNS: Final = 5


def test_everything_profile_sends_all_usual_operations_in_every_run() -> None:
    client_ops = (
        set(OpKind) - OF_MEMBERSHIP - OF_BARE_MEMBERS - {OpKind.SPREAD, OpKind.USE, OpKind.INCREMENT}
    )  # a single SPREAD doubles the cost of a run, and COLLECT increments counters
    for seed in range(50):
        asked = Counter(op.kind for op in expand(seed, EVERYTHING).subject.ops)
        assert client_ops <= set(asked)
        assert set(OF_LEADERS) & set(asked), "and the membership changes"


def test_every_run_has_crashes_partitions_and_clock_jumps() -> None:
    wanted = {FaultKind.CRASH, FaultKind.ISOLATE, FaultKind.WALL_JUMP, FaultKind.CLIENT_CRASH}
    for seed in range(50):
        assert wanted <= {fault.kind for fault in expand(seed, EVERYTHING).plan}


@pytest.mark.parametrize(("bug", "oracle"), RULES.items())
def test_planted_bug_is_found_while_all_features_are_in_use(bug: str, oracle: str) -> None:
    cases = (expand(seed, EVERYTHING) for seed in range(100))
    if oracle == WOKEN:  # Only some runs have durable jobs.
        cases = (case for case in cases if case.subject.jobs.durable_jobs)
    with planted(MUTANTS[bug]):
        violations = (run_case(case).violation for case in islice(cases, RUNS))
        assert any(violation is not None and violation.oracle == oracle for violation in violations)
