"""Members log elections, the loss and return of the majority, and slow snapshots, one line each."""

from quorker_core.raft.messages import NOBODY
from quorker_transport import status_log
from quorker_transport.status_log import ClockNews, LeaderNews, log_if_slow


def test_each_leader_and_each_lost_majority_is_logged_once(caplog):
    caplog.set_level("INFO")
    told = LeaderNews(1, 5_000, lambda: "2 of 3 members cannot be reached")
    seen = [(NOBODY, 0), (2, 1), (2, 1), (NOBODY, 2), (3, 2), *[(NOBODY, 3)] * 8, (2, 4), (2, 4), (1, 5)]
    for second, (leader, term) in enumerate(seen, 1):
        told.check(leader, term, second * 1_000)
    assert caplog.messages == [
        "node 1 follows node 2 in term 1",
        "node 1 follows node 3 in term 2",
        "node 1: no member leads, so calls wait: 2 of 3 members cannot be reached",
        "node 1 follows node 2 in term 4, after 8 s without a leader",
        "node 1 leads in term 5",
    ]


def test_members_with_other_clocks_are_named_once(caplog):
    told = ClockNews()
    for ahead_ms in ({}, {2: 3_600_000}, {2: 3_600_000}, {2: 3_600_000, 3: -1_500}, {3: -1_500}, {3: -1_500}):
        told.check(ahead_ms, 1)
    why = "the leader: synchronize them, because schedules follow it"
    assert caplog.messages == [
        f"wall clock of node 2 is 3,600 s ahead of that of node 1, {why}",
        f"wall clock of node 3 is 2 s behind that of node 1, {why}",
        "wall clock of node 2 agrees with the leader's again",
    ]


def test_only_slow_snapshots_are_logged(caplog, monkeypatch):
    instants = iter([0, 4_000, 10_000, 17_500])
    monkeypatch.setattr(status_log, "monotonic_ms", lambda: next(instants))
    for _ in range(2):
        with log_if_slow("node %s: saving a snapshot", 1):
            pass
    assert caplog.messages == ["node 1: saving a snapshot took 7 s"]
