"""Answers that are older than they say are rejected."""

import re

import pytest

from quorker_core.timing import UNKNOWN
from quorker_sim.oracles.true_answers import Ages
from quorker_sim.runner.any_case import run_case
from quorker_sim.verification.mutants.cases import asking
from quorker_sim.workloads.profiles import LONG_JOBS, expand
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

TOO_NEW = re.escape("as new as it says")


@pytest.fixture
def ages() -> Ages:
    """Entry 5 was applied at 100 ms, entry 6 at 200 ms. No clock is more than 10 % slow."""
    ages = Ages(slow_ppm=100_000)
    for index, at_ms in ((5, 100), (6, 200), (5, 250)):
        ages.on_applied(index, at_ms * MS)
    return ages


def test_oracle_rejects_an_answer_that_is_older_than_it_claims(ages: Ages) -> None:
    with pytest.raises(
        Violation, match=f"{TOO_NEW}: n1 answers .* at most 80 ms old, .* entry 6, which was applied 100"
    ):
        ages.on_answer(1, 5, 80, 300 * MS)


def test_oracle_rejects_an_answer_that_a_long_deposed_leader_claims_is_fresh(ages: Ages) -> None:
    with pytest.raises(Violation, match=TOO_NEW):
        ages.on_answer(1, 4, 0, 300 * MS)


def test_oracle_rejects_an_answer_with_a_negative_age(ages: Ages) -> None:
    with pytest.raises(Violation, match=TOO_NEW):
        ages.on_answer(1, 6, UNKNOWN - 1, 300 * MS)


@pytest.mark.parametrize(
    ("index", "age_ms", "now_ms"),
    [
        (6, 0, 300),  # the member has every entry
        (5, 0, 200),  # the other members learned of the entry just now
        (5, 100, 300),
        (5, 90, 300),  # 100 ms by true time, on a clock that is 10 % too slow
        (0, UNKNOWN, 300),  # an unknown age promises nothing
        (0, 0, 99),
    ],
)
def test_oracle_accepts_an_answer_that_is_as_fresh_as_it_claims(
    ages: Ages, index: int, age_ms: int, now_ms: int
) -> None:
    ages.on_answer(1, index, age_ms, now_ms * MS)
    assert ages.told == (age_ms != UNKNOWN)


@pytest.mark.slow
def test_members_report_how_stale_their_answers_may_be_under_faults() -> None:
    """The age was once the time since the member had heard from a leader: 0 for a leader behind a
    partition.

    Contact with a leader does not show how much of the log is known.
    """
    told = [run_case(case).sometimes for case in (asking(0), *(expand(seed, LONG_JOBS) for seed in range(6)))]
    assert sum("answer told its age" in each for each in told) >= 2
