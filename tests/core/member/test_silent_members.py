"""A member calls a peer silent only if it can expect messages from that peer."""

import pytest

from quorker_core.member.silent_members import Silence
from quorker_core.raft.config import DurableState, RaftConfig
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import ConfState, DataLoss, HardState, SnapshotMeta


@pytest.mark.parametrize("forgotten", [DataLoss.NOTHING, DataLoss.HARD_STATE])
def test_member_that_asks_for_no_votes_expects_no_answers(forgotten):
    durable = DurableState(HardState(1, 0, 1, forgotten), SnapshotMeta(1, 1, ConfState((1, 2, 3))))
    silence = Silence(Raft(RaftConfig(1), durable))
    for second in range(1, 10):
        silence.tick(1000 * second)
    assert bool(silence.describe(2)) == (forgotten is DataLoss.NOTHING)
