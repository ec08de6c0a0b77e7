"""Members whose wall clocks differ from the leader's are named in the replicated state."""

import pytest

from quorker_core.jobs.commands.catalogue import SetRangeInHash
from quorker_core.jobs.levels import NEWEST
from quorker_core.member.clocks import CLOCKS_KEY, clock_differences
from quorker_sim import run
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.world.units import MS
from tests.support.lone_store import LoneStore


def differences(ahead_ms, *instants):
    """Return the reported clock differences at these instants, while a follower's clock is wrong
    from 1 s to 10 s."""
    fault = Fault(1_000 * MS, FaultKind.CLOCK_WRONG_FOR_GOOD, 9_000 * MS, Target.FOLLOWER, 1, ahead_ms)
    jobs = JobsKnobs(clients=3, colocated=3, supports=NEWEST)
    work = tuple(EnqueueOp(at_ms * MS, 1 + at_ms // 200 % 3) for at_ms in range(200, 16_000, 200))
    found = run(Case(JobsOnCore(ops=work, jobs=jobs), 1, chaos_ns=16_000 * MS, plan=(fault,))).check()
    return [clock_differences(found.at(at).leader.store) for at in instants]


@pytest.mark.slow
@pytest.mark.parametrize("ahead_ms", [3_600_000, -2_000])
def test_member_with_a_wrong_clock_is_reported_until_its_clock_agrees(ahead_ms):
    wrong, right = differences(ahead_ms, "9s", "15900ms")
    ((_, found_ms),) = wrong.items()
    assert abs(found_ms - ahead_ms) < 500
    assert right == {}


@pytest.mark.slow
def test_small_clock_difference_is_not_reported():
    assert differences(900, "9s") == [{}]


def test_malformed_records_of_clock_differences_are_ignored():
    lone = LoneStore()
    pairs = (("1", "2000"), ("2", ""), ("x", "1"), ("3", "much"), ("4", None), ("5", "9" * 5_000))
    lone.do(SetRangeInHash(CLOCKS_KEY, pairs))
    assert clock_differences(lone.store) == {1: 2_000}


def test_clock_difference_in_other_digits_is_ignored():
    lone = LoneStore()
    lone.do(SetRangeInHash(CLOCKS_KEY, (("1", "\u0662" * 4),)))
    assert clock_differences(lone.store) == {}
