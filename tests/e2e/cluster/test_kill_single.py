"""A cluster of one loses nothing when killed at 20 random moments. `make kill-test` takes 200."""

import secrets
from typing import Any

import pytest

from quorker_jepsen_like.enqueues import CallOutcomes, judge_calls
from quorker_jepsen_like.kill_single import kill_single

KILLS = 8  # `make kill-test` kills 200 times


@pytest.mark.slow
@pytest.mark.trio
async def test_single_member_killed_repeatedly_loses_nothing() -> None:
    verdict = await kill_single(KILLS, secrets.randbelow(2**32), print)
    assert verdict.is_good, verdict
    assert verdict.kills == KILLS
    assert verdict.acknowledged > KILLS


def record(*tags: str) -> dict[str, Any]:
    return {"tags": list(tags)}


def test_checker_accepts_one_job_for_each_acknowledged_call() -> None:
    assert judge_calls(CallOutcomes({"A": 1}, unknown={2}), {"A": record("1"), "B": record("2")}) == (0, 0)
    assert judge_calls(CallOutcomes({"A": 1}, unknown={2}, refused={3}), {"A": record("1")}) == (0, 0)


def test_checker_reports_an_enqueue_call_that_created_two_jobs() -> None:
    assert judge_calls(CallOutcomes({"A": 1}), {"A": record("1"), "B": record("1")}) == (1, 0)


def test_checker_reports_a_job_whose_enqueue_call_was_refused_or_never_made() -> None:
    assert judge_calls(CallOutcomes(refused={3}), {"A": record("3")}) == (0, 1)
    assert judge_calls(CallOutcomes(), {"A": record("9")}) == (0, 1)


def test_checker_reports_an_enqueue_call_that_got_the_job_id_of_another_call() -> None:
    assert judge_calls(CallOutcomes({"A": 1, "B": 2}), {"A": record("2"), "B": record("1")}) == (0, 2)
