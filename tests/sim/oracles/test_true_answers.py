"""Answers and reads respect real time."""

import pytest

from quorker_sim.oracles.true_answers import RealTime
from quorker_sim.world.violation import Violation


def test_oracle_rejects_a_command_that_is_applied_before_one_that_was_answered_earlier():
    real_time = RealTime()
    assert real_time.on_effect(7, 1, 10)
    assert not real_time.on_effect(7, 1, 12), "a repeat has no effect"
    real_time.on_effect(7, 2, 9)
    assert real_time.on_answered(7, 1, floor=0) == 10
    assert real_time.newest == 10
    with pytest.raises(Violation, match=r"^real time"):
        real_time.on_answered(7, 2, floor=10)
    with pytest.raises(Violation, match=r"^answers have a place"):
        real_time.on_answered(7, 3, floor=0)


def test_oracle_rejects_a_read_that_misses_an_already_answered_write():
    real_time = RealTime()
    real_time.on_read(10, 10, linearizable=True)
    real_time.on_read(4, 3, linearizable=False)
    assert (real_time.newest, real_time.reads, real_time.linearizable_reads) == (10, 2, 1)
    with pytest.raises(Violation, match=r"^linearizable read"):
        real_time.on_read(9, 10, linearizable=True)
    with pytest.raises(Violation, match=r"^reads never go back"):
        real_time.on_read(9, 10, linearizable=False)
