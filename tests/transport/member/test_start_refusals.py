"""Refusals by other members stop a member only while they last. An interrupted restore also
stops a member."""

from unittest.mock import AsyncMock

import pytest

from quorker_core.errors import ConfigurationError
from quorker_core.wire.handshake import Reason, Refusal
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member import start
from quorker_transport.member.identity import Refusals, with_advice
from quorker_transport.member.unfinished_restore import UNFINISHED
from tests.support.local_cluster import cluster_configs, local_cluster


def test_member_that_finds_another_member_at_an_address_is_told_of_moved():
    assert "pass --moved" in with_advice(Refusal(Reason.WRONG_NODE, "this is node 3, not node 2")).detail


@pytest.mark.parametrize("others", [0, 1, 2])
def test_members_of_an_incompatible_version_never_stop_a_member(others):
    refusals = Refusals(1, others)
    for peer in (2, 3):
        assert refusals.on_refused(peer, Refusal(Reason.VERSION, "older"), has_leader=False) is None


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


@pytest.mark.trio
async def test_interrupted_restore_is_refused_if_the_other_members_have_no_data_either(tmp_path, monkeypatch):
    config, *_ = cluster_configs(tmp_path, rejoin_if_empty=True)
    config.data_dir.mkdir(0o700)
    (config.data_dir / UNFINISHED).mkdir()
    monkeypatch.setattr(start, "settled_config", AsyncMock(return_value=config))
    with pytest.raises(ConfigurationError, match="has not finished"):
        async with start.open_node(config):
            pass
