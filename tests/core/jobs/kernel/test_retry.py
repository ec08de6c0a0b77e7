"""Retry delays: Hangfire's curve, lists of delays and exponential backoff, equal on all members."""

import pytest

from quorker_core.jobs.commands.bounds import DURATION_MAX
from quorker_core.jobs.commands.new_job import RetryPolicy
from quorker_core.jobs.records.retries import hangfire_delay_s, retry_delay_ms

RANGES = [
    (1, 15, 44), (2, 16, 74), (3, 31, 118), (4, 96, 212), (5, 271, 416),
    (6, 640, 814), (7, 1311, 1514), (8, 2416, 2648), (9, 4111, 4372), (10, 6576, 6866),
]  # fmt: skip


@pytest.mark.parametrize(("failures", "low", "high"), RANGES)
def test_hangfire_style_retry_delays_cover_their_whole_random_range(
    failures: int, low: int, high: int
) -> None:
    drawn = {hangfire_delay_s(f"job{number}", failures) for number in range(600)}
    assert min(drawn) == low
    assert max(drawn) == high
    assert len(drawn) == 30


def test_hangfire_delay_depends_only_on_job_and_attempt() -> None:
    assert hangfire_delay_s("0000000006001", 1) == hangfire_delay_s("0000000006001", 1)
    assert [hangfire_delay_s("0000000006001", failures) for failures in (1, 2, 3)] == [44, 40, 64]


def test_default_policy_has_ten_retries() -> None:
    assert retry_delay_ms(None, "j", 10) is not None
    assert retry_delay_ms(None, "j", 11) is None
    assert retry_delay_ms(RetryPolicy(0), "j", 1) is None


def test_last_delay_of_a_list_repeats() -> None:
    policy = RetryPolicy(5, (10, 0, 30))
    assert [retry_delay_ms(policy, "j", failures) for failures in range(1, 7)] == [10, 0, 30, 30, 30, None]


def test_base_delay_doubles_up_to_its_maximum() -> None:
    policy = RetryPolicy(1000, (), 100, 1000)
    assert [retry_delay_ms(policy, "j", failures) for failures in range(1, 7)] == [
        100,
        200,
        400,
        800,
        1000,
        1000,
    ]
    assert retry_delay_ms(policy, "j", 1000) == 1000


SPREAD = [
    RetryPolicy(1000, (), 2000, 3_600_000, jitter=True),
    RetryPolicy(5, (60_000, 90_000), jitter=True),
    RetryPolicy(1000, (), DURATION_MAX, jitter=True),
]


@pytest.mark.parametrize("policy", SPREAD)
@pytest.mark.parametrize("failures", [1, 2, 5])
def test_jitter_spreads_delays_between_half_and_the_full_delay(policy: RetryPolicy, failures: int) -> None:
    whole = retry_delay_ms(policy._replace(jitter=False), "j", failures)
    assert whole is not None
    drawn = [retry_delay_ms(policy, f"job{number}", failures) or 0 for number in range(600)]
    assert whole / 2 - 1 <= min(drawn) <= whole * 0.51
    assert whole * 0.99 <= max(drawn) <= whole
    assert len(set(drawn)) > min(whole // 4, 300)


def test_jitter_depends_only_on_job_and_attempt() -> None:
    policy = RetryPolicy(9, (), 10_000, 10_000, jitter=True)
    drawn = [retry_delay_ms(policy, "0000000006001", failures) for failures in (1, 2, 3)]
    assert drawn == [retry_delay_ms(policy, "0000000006001", failures) for failures in (1, 2, 3)]
    assert len(set(drawn)) == 3


def test_zero_delay_has_no_jitter() -> None:
    assert retry_delay_ms(RetryPolicy(3, (0,), jitter=True), "j", 1) == 0


def test_delays_are_capped_at_the_longest_duration() -> None:
    assert retry_delay_ms(RetryPolicy(1000), "j", 1000) == DURATION_MAX
    assert retry_delay_ms(RetryPolicy(1000, (), DURATION_MAX), "j", 1000) == DURATION_MAX
