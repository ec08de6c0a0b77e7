"""Clocks of simulated machines: wrong rates, and wall clocks that jump."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_sim.world.clock import EPOCH_MS, STOPPED_PPM, NodeClock
from quorker_sim.world.units import MS, SECOND

RATES = st.integers(-100_000, 100_000)


@pytest.mark.slow
@given(rate=RATES, reading=st.integers(0, 10**7))
def test_timer_fires_exactly_when_the_clock_reaches_its_time(rate: int, reading: int) -> None:
    clock = NodeClock(rate)
    due = clock.true_ns(reading)
    assert clock.monotonic_ms(due) >= reading
    assert due == 0 or clock.monotonic_ms(due - 1) < reading


@given(before=RATES, after=RATES, at=st.integers(0, 10**10))
def test_changing_the_rate_of_a_clock_causes_no_jump(before: int, after: int, at: int) -> None:
    clock = NodeClock(before)
    reading = clock.monotonic_ms(at)
    clock.set_rate(at, after)
    assert clock.monotonic_ms(at) == reading


def test_clock_that_is_ten_percent_fast_shows_eleven_seconds_after_ten() -> None:
    assert NodeClock(100_000).monotonic_ms(10 * SECOND) == 11_000


def test_wall_clock_can_be_set_back() -> None:
    clock = NodeClock(wall_offset_ms=500)
    assert clock.wall_ms(7 * MS) == EPOCH_MS + 507
    clock.jump_wall(-1000)
    assert clock.wall_ms(7 * MS) == EPOCH_MS - 493


def test_slewing_speeds_up_the_wall_clock_without_a_jump() -> None:
    clock = NodeClock()
    clock.set_wall_rate(SECOND, 100_000)
    assert clock.wall_ms(SECOND) == EPOCH_MS + 1_000
    assert clock.wall_ms(2 * SECOND) == EPOCH_MS + 2_100
    clock.set_wall_rate(2 * SECOND, 0)
    assert clock.wall_ms(3 * SECOND) == EPOCH_MS + 3_100
    assert clock.monotonic_ms(3 * SECOND) == 3_000


def test_wall_clock_stays_behind_after_it_was_frozen() -> None:
    clock = NodeClock()
    clock.set_wall_rate(SECOND, STOPPED_PPM)
    assert clock.wall_ms(5 * SECOND) == EPOCH_MS + 1_000
    clock.set_wall_rate(5 * SECOND, 0)
    assert clock.wall_ms(6 * SECOND) == EPOCH_MS + 2_000
