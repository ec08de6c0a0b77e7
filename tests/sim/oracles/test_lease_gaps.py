"""Sessions that expire too soon after what their clients sent are rejected."""

import pytest

from quorker_core.jobs.commands.outcome import Reply
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.oracles.lease_times import LeaseGaps, fastest_ppm
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

DONE: Reply = (0, None)
TTL_MS = 1_100
SHORTEST_MS = 1_000  # the shortest gap on a clock that is 10% fast
ROUNDED_MS = 998


@pytest.fixture
def gaps() -> LeaseGaps:
    """Session 9, requested at 100 ms, with a command sent at 500 ms and again at 800 ms."""
    gaps = LeaseGaps(100_000)
    gaps.on_sent(0, [77], 100 * MS)
    gaps.on_opened(77, 9)
    gaps.on_sent(9, [1], 500 * MS)
    gaps.on_sent(9, [1], 800 * MS)
    return gaps


def too_soon(gaps: LeaseGaps, at_ms: int) -> None:
    with pytest.raises(Violation, match=r"^leases last: session 9"):
        gaps.on_expired(9, TTL_MS, at_ms * MS)


def test_oracle_accepts_a_session_that_lasts_its_full_ttl(gaps: LeaseGaps) -> None:
    gaps.on_reply(9, 1, DONE)
    gaps.on_expired(9, TTL_MS, (500 + SHORTEST_MS) * MS)


def test_oracle_rejects_a_session_that_expires_early(gaps: LeaseGaps) -> None:
    gaps.on_reply(9, 1, DONE)
    too_soon(gaps, 500 + ROUNDED_MS - 1)


def test_refused_command_renews_its_session(gaps: LeaseGaps) -> None:
    gaps.on_reply(9, 1, (1, "lease_lost", ""))
    too_soon(gaps, 500 + ROUNDED_MS - 1)


def test_time_to_live_of_a_session_starts_when_the_session_is_opened(gaps: LeaseGaps) -> None:
    too_soon(gaps, 100 + ROUNDED_MS - 1)


@pytest.mark.parametrize("reply", [None, (1, "session_expired", "")], ids=["lost", "too late"])
def test_unacknowledged_command_guarantees_no_renewal(gaps: LeaseGaps, reply: Reply | None) -> None:
    if reply is not None:
        gaps.on_reply(9, 1, reply)
    gaps.on_expired(9, TTL_MS, (100 + SHORTEST_MS) * MS)


def test_acknowledgement_that_arrives_after_the_expiry_still_counts_as_a_renewal(gaps: LeaseGaps) -> None:
    gaps.on_expired(9, TTL_MS, (100 + SHORTEST_MS) * MS)
    with pytest.raises(Violation, match=r"^leases last: session 9"):
        gaps.on_reply(9, 1, DONE)


def test_fastest_clock_rate_considers_all_members_and_faults_but_no_clients() -> None:
    clocks = (
        ClockKnobs(-5_000),
        ClockKnobs(3_000),
        ClockKnobs(0),
        ClockKnobs(80_000),
    )  # the last clock is a client's
    assert fastest_ppm(Case(JobsOnCore(), seed=1, chaos_ns=MS, clocks=clocks)) == 3_000
    faster = Fault(MS, FaultKind.CLOCK_RATE, 0, amount=40_000)
    assert fastest_ppm(Case(JobsOnCore(), seed=1, chaos_ns=MS, clocks=clocks, plan=(faster,))) == 40_000
    assert fastest_ppm(Case(JobsOnCore(), seed=1, chaos_ns=MS, clocks=clocks[:1])) == 0
