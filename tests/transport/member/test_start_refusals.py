"""Refusals by other members stop a member only while they last."""

import pytest

from quorker_core.wire.handshake import Reason, Refusal
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member import start
from quorker_transport.member.identity import Refusals
from tests.support.local_cluster import local_cluster


@pytest.mark.trio
async def test_refusal_is_forgotten_when_its_peer_accepts_a_connection(tmp_path, monkeypatch):
    refusal, of_first = Refusal(Reason.WRONG_CLUSTER, "another cluster"), Refusals(1, 2)
    assert of_first.on_refused(2, refusal, has_leader=False) is None
    monkeypatch.setattr(
        start, "Refusals", lambda node, others: Refusals(node, others) if node > 1 else of_first
    )
    async with local_cluster(tmp_path) as cluster:
        await wait_until(lambda: 2 in cluster[1].driver.connected, "member 1 reaches member 2")
        assert of_first.on_refused(3, refusal, has_leader=False) is None
