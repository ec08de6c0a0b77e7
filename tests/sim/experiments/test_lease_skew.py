"""Two holders never overlap with log time, and stay within the formula with submitter time."""

import pytest

from quorker_core.jobs.store import JobStore
from quorker_core.session_terms import LEASE_SHARE
from quorker_sim.experiments.lease_skew import (
    LEASE_MS,
    LeaseTime,
    bound_ms,
    measure,
    measure_one,
    submitter_time,
)

ROUNDING_MS = 2


@pytest.mark.slow
@pytest.mark.parametrize("skew_ms", [0, 2_000])
def test_log_time_prevents_overlapping_leases_for_any_wall_clock(skew_ms: int) -> None:
    found = measure_one(LeaseTime.LOG, skew_ms, seed=1)
    assert found.overlap_ms == 0
    assert found.handovers > 10, "jobs went from hand to hand, so they could have overlapped"


@pytest.mark.slow
@pytest.mark.parametrize(("skew_ms", "lease_ms"), [(400, LEASE_MS), (3_500, 5_000)])
def test_submitter_time_lets_leases_overlap_as_the_formula_predicts(skew_ms: int, lease_ms: int) -> None:
    overlaps = [found.overlap_ms for found in measure(LeaseTime.SUBMITTER, [skew_ms], range(2), lease_ms)]
    bound = bound_ms(LeaseTime.SUBMITTER, skew_ms, lease_ms)
    assert max(overlaps) <= bound + ROUNDING_MS
    assert max(overlaps) >= bound * 0.7


def test_every_skew_runs_with_every_seed_if_the_seeds_are_an_iterator(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "quorker_sim.experiments.lease_skew.measure_one", lambda _, skew, seed, __: (skew, seed)
    )
    assert list(measure(LeaseTime.LOG, [0, 500], iter([1, 2]))) == [(0, 1), (0, 2), (500, 1), (500, 2)]


def test_formula_predicts_no_overlap_within_the_safety_margin() -> None:
    margin = LEASE_MS * (1 - LEASE_SHARE)
    assert bound_ms(LeaseTime.SUBMITTER, int(margin)) == pytest.approx(0)
    assert bound_ms(LeaseTime.SUBMITTER, 10**6) == LEASE_MS * LEASE_SHARE
    assert bound_ms(LeaseTime.LOG, 10**6) == 0


def test_submitter_time_experiment_undoes_its_patch_of_the_job_store() -> None:
    before = JobStore._apply_session_commands  # pyright: ignore[reportPrivateUsage]  # the method that the experiment replaces
    with submitter_time():
        assert JobStore._apply_session_commands is not before  # pyright: ignore[reportPrivateUsage]  # private, as above
    assert JobStore._apply_session_commands is before  # pyright: ignore[reportPrivateUsage]  # private, as above
