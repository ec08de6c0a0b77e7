"""Clients that nobody uses for a while: they cost the log nothing, and keep their member."""

import pytest
import trio

from quorker_core.jobs.commands.catalogue import AcquireLock
from quorker_core.jobs.levels import NEWEST
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.client import client as client_module
from quorker_transport.client.client import open_client
from tests.support.loopback_members import Mood
from tests.transport.client.test_client import ENQUEUE, cluster, jobs_in, reached

pytestmark = pytest.mark.trio


async def test_session_is_open_only_while_it_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_module, "IDLE_SECONDS", 0.2)
    async with cluster(1) as members, open_client(members.addresses, session_ttl=1.0) as client:
        members.store.switch_to_level(NEWEST)
        await client.query("state", {"job_id": "0000000000000"})
        assert client.session_id == 0
        sessions: set[int] = set()
        for _ in range(2):
            await client.submit(ENQUEUE)
            sessions.add(client.session_id)
            await wait_until(lambda: not members.store.sessions, "the idle session is closed")
            assert client.session_id == 0
        assert len(sessions) == 2
        assert jobs_in(members) == 2


@pytest.mark.slow
async def test_idle_client_does_not_mistake_its_member_for_unresponsive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The member's silence counts from the client's first question, not from the last answer."""
    monkeypatch.setattr("quorker_core.timing.STUCK_MS", 250)
    async with cluster(2) as members, open_client(members.addresses, session_ttl=1.0) as client:
        for pause in (0.3, 1.2):  # at first there is no session, then it is renewed
            await trio.sleep(pause)
            await client.submit(AcquireLock("report", wait=True))
            await trio.sleep(0.3)
            await client.query("state", {"job_id": "0000000000000"})
        assert client.route.connections == 1


async def test_idle_client_leaves_a_member_that_does_not_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorker_core.timing.STUCK_MS", 250)
    async with cluster(2) as members, open_client(members.addresses) as client:
        await trio.sleep(0.5)
        reached(members, client).mood = Mood.DEAF
        await client.query("state", {"job_id": "0000000000000"})
        assert client.route.connections == 2
