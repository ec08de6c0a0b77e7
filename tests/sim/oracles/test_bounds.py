"""The bounds on the log of a member, on handwritten traces with entries of 100 bytes."""

import pytest

from quorker_core.member.config import ReplicaConfig
from quorker_core.raft.config import RaftConfig
from quorker_core.raft.messages import Entry
from quorker_sim.oracles.bounds import LogBounds
from quorker_sim.world.violation import Violation

LOG = [Entry(1, index, bytes(100)) for index in range(2, 100)]


def bounds(**settings):
    return LogBounds(ReplicaConfig(RaftConfig(1), **settings), LOG, 1)


@pytest.mark.parametrize("limit", [{"snapshot_after_entries": 10}, {"snapshot_after_bytes": 1_000}])
def test_overdue_snapshot_is_rejected(limit):
    member = bounds(**limit)
    member.on_applied(10, 2, can_save=True)
    member.on_applied(11, 2, can_save=False)
    with pytest.raises(Violation, match="bounded work between snapshots"):
        member.on_applied(11, 2, can_save=True)


def test_snapshot_too_soon_after_the_last_is_rejected_unless_it_is_needed():
    member = bounds(snapshot_after_entries=1)
    member.spacing = 1_640
    member.on_snapshot(11, is_needed=False)
    member.on_snapshot(12, is_needed=True)
    with pytest.raises(Violation, match="after only 9 entries with 900 bytes"):
        member.on_snapshot(21, is_needed=False)


def test_only_a_current_or_former_leader_may_keep_much_more_log_than_its_limit():
    member = bounds(keep_bytes=400)
    for index in range(2, 20):
        member.on_applied(index, max(2, index - 4), can_save=True)
    with pytest.raises(Violation, match="bounded memory"):
        member.on_applied(20, 2, can_save=True)
    member.has_led = True
    member.on_applied(21, 2, can_save=True)
