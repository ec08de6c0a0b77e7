"""The age of local reads, counted from the request of the newest confirmed and applied read."""

from quorker_core.member.reads import UNDER_WAY_MAX, Freshness
from quorker_core.timing import UNKNOWN

REFRESH_MS = 50


def proven(requested_ms: int, index: int) -> Freshness:
    freshness = Freshness(REFRESH_MS)
    freshness.on_asked(1, requested_ms)
    freshness.on_confirmed(1, index, reached=index)
    return freshness


def test_staleness_is_unknown_until_the_leader_confirms_a_read() -> None:
    freshness = Freshness(REFRESH_MS)
    assert freshness.age_ms(7, 100) == UNKNOWN
    freshness.on_asked(1, 100)
    assert freshness.age_ms(7, 120) == UNKNOWN
    freshness.on_failed(1)
    freshness.on_confirmed(1, 7, reached=7)
    assert freshness.age_ms(7, 120) == UNKNOWN


def test_staleness_is_the_time_since_the_last_confirmed_read_was_requested() -> None:
    freshness = proven(requested_ms=100, index=7)
    assert freshness.age_ms(7, 130) == 30
    assert freshness.age_ms(9, 5_130) == 5_030


def test_confirmed_read_lowers_the_staleness_only_once_its_index_is_applied() -> None:
    freshness = proven(requested_ms=100, index=7)
    freshness.on_asked(2, 200)
    freshness.on_confirmed(2, 9, reached=8)
    assert freshness.age_ms(8, 210) == 110
    assert freshness.age_ms(9, 210) == 10


def test_first_of_two_confirmed_reads_sets_the_staleness_once_their_index_is_applied() -> None:
    freshness = proven(requested_ms=100, index=7)
    for context, requested_ms in ((2, 200), (3, 300)):
        freshness.on_asked(context, requested_ms)
        freshness.on_confirmed(context, 9, reached=8)
    assert freshness.age_ms(8, 310) == 210
    assert freshness.age_ms(9, 310) == 10


def test_late_confirmation_of_an_older_read_does_not_raise_the_staleness() -> None:
    freshness = Freshness(REFRESH_MS)
    freshness.on_asked(1, 100)
    freshness.on_asked(2, 200)
    freshness.on_confirmed(2, 9, reached=9)
    freshness.on_confirmed(1, 7, reached=9)
    assert freshness.age_ms(9, 210) == 10


def test_new_read_to_measure_staleness_is_due_when_the_last_request_is_old() -> None:
    freshness = Freshness(REFRESH_MS)
    assert freshness.is_stale(100)
    freshness.on_asked(1, 100)
    assert not freshness.is_stale(149)
    assert freshness.is_stale(150)
    freshness.on_confirmed(1, 7, reached=7)
    assert not freshness.is_stale(149)
    assert freshness.is_stale(150)


def test_number_of_unconfirmed_reads_is_limited() -> None:
    freshness = Freshness(REFRESH_MS)
    for context in range(UNDER_WAY_MAX + 1):
        freshness.on_asked(context, context)
    freshness.on_confirmed(0, 7, reached=7)
    assert freshness.age_ms(7, 100) == UNKNOWN
    freshness.on_confirmed(1, 7, reached=7)
    assert freshness.age_ms(7, 100) == 99


def test_staleness_is_unknown_for_a_state_that_is_older_than_both_confirmed_reads() -> None:
    freshness = proven(requested_ms=100, index=7)
    freshness.on_asked(2, 200)
    freshness.on_confirmed(2, 9, reached=8)
    assert freshness.age_ms(6, 210) == UNKNOWN
