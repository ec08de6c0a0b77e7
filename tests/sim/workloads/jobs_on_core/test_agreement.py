"""Members notice by themselves that their states differ, without any oracle."""

from typing import Any

import pytest

from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.applied_entries import JobOracles
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.jobs_on_core.levels import Levels
from quorker_sim.workloads.profiles import LONG_JOBS, expand_plain
from quorker_sim.world.kernel import ignore
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow

OWN = "members agree on their state [C5]"
RUNS = 20


def look_away(check: Any) -> Any:
    """An oracle that compares members and reports nothing."""

    def quiet(self: JobOracles, *seen: Any) -> None:
        try:
            check(self, *seen)
        except Violation as violation:
            if violation.oracle != "replicas are equal [C5]":
                raise

    return quiet


def test_members_detect_diverging_stores_by_themselves_when_the_oracles_are_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for check in ("on_applied", "on_state", "on_snapshot"):
        monkeypatch.setattr(JobOracles, check, look_away(getattr(JobOracles, check)))
    for judge in ("on_entry", "on_read", "compare"):
        monkeypatch.setattr(ReferenceModel, judge, ignore)
    monkeypatch.setattr(Levels, "on_state", ignore)
    with planted(MUTANTS["hash-order-decides"]):
        violations = [run_case(expand_plain(seed, LONG_JOBS)).violation for seed in range(RUNS)]
    found = [each for each in violations if each is not None and each.oracle == OWN]
    assert found, violations


def test_members_with_equal_stores_compare_digests_and_report_no_difference(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    heard: list[int] = []
    apply = JobStore.apply

    def listen(self: JobStore, index: int, data: bytes) -> object:
        outcome = apply(self, index, data)
        heard.extend(claim.at for claim in outcome.claims)
        return outcome

    monkeypatch.setattr(JobStore, "apply", listen)
    for seed in range(5):
        assert run_case(expand_plain(seed, LONG_JOBS)).violation is None
    assert heard, "nobody claimed anything"
