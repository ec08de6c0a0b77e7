"""A member that stops waits only for peers that can answer."""

import pytest
import trio

from quorker_jepsen_like.waiting import wait_until
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.slow, pytest.mark.trio]


@pytest.mark.parametrize("leader", [1, 2])
async def test_stopping_member_does_not_wait_for_silent_peers(tmp_path, monkeypatch, leader):
    monkeypatch.setattr("quorker_core.member.silent_members.SILENT_MS", 0)
    async with local_cluster(tmp_path) as members:
        await members.elect(leader)
        node = members[1]
        with monkeypatch.context() as patch, trio.fail_after(30):
            patch.setattr("quorker_core.member.shutdown.STOP_MS", 3_600_000)
            for peer in (2, 3):
                patch.setattr(members[peer].links, "send", lambda *_: True)
            await wait_until(lambda: len(node.status_now().unreachable) == 2, "both peers are silent")
            assert {2, 3} <= {*node.driver.connected}
            await members.stop(1)
