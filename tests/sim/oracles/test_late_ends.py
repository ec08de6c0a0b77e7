"""Log time that stands still is rejected, and a leader that lets a session live on."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import Command, ExpireSessions, KeepAlive, encode
from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import JobsKnobs, RaftKnobs
from quorker_sim.cluster.cases.subjects import JobsOnCore
from quorker_sim.oracles.lease_times import LateEnds, Pace, WatchedLeader, pace_of, slowest_ppm
from quorker_sim.oracles.model.state import ModelSession
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation

PACE = Pace(slow_ppm=100_000, interval_ms=10, heartbeat_ms=20, rounds=2)
TERM = 3
END_MS = 1_100  # the true time at which session 7 ends: 1,000 ms of log time on a clock that is 10% slow
LATE_MS = END_MS + 70


class Throne:
    """A member that has led since 100 ms, when the newest entry of its log was made."""

    def __init__(self, pace: Pace = PACE) -> None:
        self.sessions = {7: ModelSession(7, 900, 1_000), 8: ModelSession(8, 5_000, 5_100)}
        self.late = LateEnds(pace, self.sessions)
        self.reign: WatchedLeader = self.late.on_takeover(TERM, 100 * MS)
        self.late.on_batch(TERM, 100, 100 * MS)
        self._index = 10

    def make(self, at_ms: int, command: Command, session: int = 0) -> int:
        """The leader proposes an entry. Returns its index."""
        self._index += 1
        group = encode_group(session, 0, [(0, encode(command))])
        entry = Entry(TERM, self._index, encode_entry(at_ms, 0, [group]))
        self.late.on_made(self.reign, [entry], at_ms * MS)
        return self._index

    def apply(self, at_ms: int, index: int) -> None:
        self.late.on_applied(self.reign, index, at_ms * MS)

    def check(self, at_ms: int, *, hindered: bool = False) -> None:
        self.late.check(self.reign, at_ms * MS, hindered=hindered)


@pytest.fixture
def throne() -> Throne:
    return Throne()


def rejects(why: str, act: Callable[[], object]) -> None:
    with pytest.raises(Violation, match=rf"^leases end in time: session 7 .*{why}"):
        act()


# ---------------------------------------------------------------- log time


@pytest.mark.parametrize("term", [TERM, TERM + 1])
def test_log_time_slower_than_the_slowest_clock_is_rejected(term: int) -> None:
    throne = Throne()
    throne.late.on_takeover(TERM + 1, 600 * MS)
    elapsed_ms = 1_000 if term == TERM else 500
    least_ms = elapsed_ms * 9 // 10 - 3
    throne.late.on_batch(term, 100 + least_ms, 1_100 * MS)
    slower = Throne()
    slower.late.on_takeover(TERM + 1, 600 * MS)
    with pytest.raises(Violation, match=r"^log time is fast enough"):
        slower.late.on_batch(term, 100 + least_ms - 1, 1_100 * MS)


def test_slowest_clock_rate_considers_all_members_and_faults_but_no_clients() -> None:
    clocks = (ClockKnobs(5_000), ClockKnobs(-3_000), ClockKnobs(0), ClockKnobs(-80_000))
    case = Case(JobsOnCore(), seed=1, chaos_ns=MS, clocks=clocks)  # the last clock is a client's
    assert slowest_ppm(case) == 3_000
    slower = Fault(MS, FaultKind.CLOCK_RATE, 0, amount=-40_000)
    assert slowest_ppm(replace(case, plan=(slower,))) == 40_000
    assert slowest_ppm(replace(case, clocks=clocks[:1])) == 0


def test_oracle_assumes_one_entry_in_flight_if_few_uncommitted_bytes_are_allowed() -> None:
    case = Case(JobsOnCore(jobs=JobsKnobs(rounds=8)), seed=1)
    assert pace_of(case, 10, RaftKnobs()).rounds == 8
    assert pace_of(case, 10, RaftKnobs(max_uncommitted_bytes=1024)).rounds == 1


# ---------------------------------------------------------------- the leader


def test_oracle_rejects_an_idle_leader_that_does_not_expire_a_session(throne: Throne) -> None:
    throne.check(END_MS + 30)
    rejects("nothing has blocked its end", lambda: throne.check(LATE_MS))


def test_renewed_or_ended_session_is_not_reported_as_expiring_late(throne: Throne) -> None:
    throne.sessions[7].expires = 1_400
    throne.check(LATE_MS)
    del throne.sessions[7]
    throne.check(LATE_MS + 1_000)


def test_leader_that_proposes_a_session_expiry_in_time_is_accepted(throne: Throne) -> None:
    throne.make(END_MS + 12, ExpireSessions((7,)))
    throne.check(LATE_MS + 10_000)  # without a majority, committing may take any time


def test_late_session_expiry_is_allowed_only_while_the_leader_cannot_propose_more_entries(
    throne: Throne,
) -> None:
    throne.make(END_MS, KeepAlive(), session=8)
    rejects("nothing has blocked its end", lambda: throne.check(LATE_MS))
    throne.make(END_MS, KeepAlive(), session=8)
    throne.check(LATE_MS)


def test_oracle_rejects_a_late_expiry_if_the_leader_was_idle_for_a_while(throne: Throne) -> None:
    made = [throne.make(END_MS, KeepAlive(), session=8) for _ in range(2)]
    throne.check(LATE_MS + 50)
    throne.apply(LATE_MS + 100, made[0])
    throne.check(LATE_MS + 120)
    rejects("nothing has blocked its end", lambda: throne.check(LATE_MS + 150))


def test_late_expiry_is_allowed_during_a_handover_or_just_after_an_election(throne: Throne) -> None:
    throne.check(LATE_MS, hindered=True)
    throne.make(LATE_MS + 5, KeepAlive(), session=8)
    throne.check(LATE_MS + 20)
    rejects("nothing has blocked its end", lambda: throne.check(LATE_MS + 50))


def test_late_expiry_is_allowed_if_the_leader_was_frozen(throne: Throne) -> None:
    throne.reign.free_ns = LATE_MS * MS
    throne.check(LATE_MS)


def test_oracle_rejects_another_proposal_ahead_of_an_overdue_session_expiry(throne: Throne) -> None:
    throne.make(END_MS + 30, KeepAlive(), session=8)
    rejects("another entry is proposed", lambda: throne.make(LATE_MS, KeepAlive(), session=8))


def test_unrelated_proposal_is_allowed_shortly_after_a_maintenance_entry(throne: Throne) -> None:
    throne.late.on_maintenance((LATE_MS - 10) * MS)
    throne.make(LATE_MS, KeepAlive(), session=8)
    rejects("another entry is proposed", lambda: throne.make(LATE_MS + 40, KeepAlive(), session=8))


def test_unrelated_proposal_is_allowed_once_the_session_expiry_has_been_proposed(throne: Throne) -> None:
    throne.make(END_MS + 10, ExpireSessions((7,)))
    throne.make(LATE_MS, KeepAlive(), session=8)


def test_late_expiry_is_allowed_if_the_leader_learned_of_the_session_late(throne: Throne) -> None:
    opening = throne.make(100, KeepAlive(), session=7)
    throne.apply(LATE_MS - 1, opening)
    throne.make(LATE_MS, KeepAlive(), session=8)
    rejects("another entry is proposed", lambda: throne.make(LATE_MS + 40, KeepAlive(), session=8))


def test_entry_applied_in_time_does_not_excuse_a_late_session_expiry(throne: Throne) -> None:
    throne.apply(LATE_MS - 1, throne.make(END_MS - 200, KeepAlive(), session=8))
    rejects("another entry is proposed", lambda: throne.make(LATE_MS, KeepAlive(), session=8))


def test_former_leader_is_not_checked_for_late_expiry(throne: Throne) -> None:
    throne.late.on_takeover(TERM + 1, 200 * MS)
    throne.late.on_batch(TERM + 1, 200, 300 * MS)
    throne.check(LATE_MS)
