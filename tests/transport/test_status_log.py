"""Members log elections, findings and slow snapshots, one line each."""

from quorker_core.member.findings import CLOCK_SKEW, MEMBER_UNREACHABLE
from quorker_core.raft.messages import NOBODY
from quorker_transport import status_log
from quorker_transport.status_log import StatusLog, log_if_slow


def test_each_leader_is_logged_once(caplog):
    caplog.set_level("INFO")
    log = StatusLog(1)
    for leader, term in [(NOBODY, 0), (2, 1), (2, 1), (NOBODY, 2), (2, 4), (1, 5)]:
        log.on_leader(leader, term)
    assert caplog.messages == [
        "node 1 follows node 2 in term 1",
        "node 1 follows node 2 in term 4",
        "node 1 leads in term 5",
    ]


def test_health_finding_is_logged_once_although_its_text_changes_and_it_briefly_disappears(caplog):
    log = StatusLog(1)
    for second in range(30):
        is_present = second < 20 and second % 2 == 0
        log.on_findings([CLOCK_SKEW.found(f"off by {second} s", 2)] * is_present, second * 1_000)
    assert caplog.messages == [
        f"node 1: off by 0 s: {CLOCK_SKEW.remedy} [clock_skew]",
        "node 1 no longer reports [clock_skew] for '2'",
    ]


def test_short_restart_of_a_member_is_not_logged_but_a_long_outage_is_a_warning(caplog):
    log, lost = StatusLog(1), MEMBER_UNREACHABLE.found("member 3 is unreachable", 3)
    for second in range(20):
        log.on_findings([lost] * (second != 9), second * 1_000)
    assert caplog.messages == []
    log.on_findings([lost], 20_000)
    assert [(each.levelname, each.message) for each in caplog.records] == [("WARNING", f"node 1: {lost}")]


def test_only_slow_snapshots_are_logged(caplog, monkeypatch):
    instants = iter([0, 4_000, 10_000, 17_500])
    monkeypatch.setattr(status_log, "monotonic_ms", lambda: next(instants))
    for _ in range(2):
        with log_if_slow("node %s: saving a snapshot", 1):
            pass
    assert caplog.messages == ["node 1: saving a snapshot took 7 s"]
