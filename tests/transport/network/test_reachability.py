"""Errors of connections, and of commands without a leader, name a cause that operators can
check."""

import errno
import socket
import ssl
from pathlib import Path

import pytest
import trio

from quorker_core.errors import NotApplied
from quorker_core.jobs.commands.catalogue import IncrementCounter
from quorker_core.wire.requests import StatusRequest
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.network.reachability import reason_of
from quorker_transport.network.stream import ConnectionLost
from tests.support.local_cluster import local_cluster
from tests.support.loopback_members import Mood
from tests.transport.client.test_client import ENQUEUE, attached
from tests.transport.client.test_client import cluster as loopback

REFUSED = ConnectionRefusedError(
    errno.ECONNREFUSED, "Error connecting to ('127.0.0.1', 1): Connection refused"
)


def tried_all(*errors: OSError) -> OSError:
    """Return the error that trio raises when all addresses of a host have failed."""
    made = OSError("all attempts to connect to n2:1 failed")
    made.__cause__ = ExceptionGroup(str(made), errors)
    return made


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (REFUSED, "connection refused"),
        (tried_all(REFUSED, REFUSED), "connection refused"),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "name or service not known"),
        (ssl.SSLCertVerificationError(1, "certificate verify failed"), "certificate verify failed"),
        (ConnectionLost("nobody answered within 5 s"), "nobody answered within 5 s"),
        (ConnectionLost(), "ConnectionLost"),
    ],
    ids=str,
)
def test_reason_for_an_unreachable_member_is_the_operating_systems_message(
    error: Exception, reason: str
) -> None:
    assert reason_of(error) == reason


@pytest.mark.trio
async def test_error_without_a_majority_names_missing_members(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, start=False) as cluster:
        await cluster.start(1)
        refused = "connection refused"
        await wait_until(lambda: {cluster[1].trouble_with(number) for number in (2, 3)} == {refused}, refused)
        others = [f"{number} at {cluster.configs[number].listen}" for number in (2, 3)]
        with pytest.raises(NotApplied, match="the command was never sent; 2 of 3 members") as caught:
            await cluster[1].submit(IncrementCounter("c", 1), timeout=0.2)
        for other in others:
            assert f"{other} ({refused})" in str(caught.value)
        assert [number for number, _ in (await cluster[1].status()).unreachable] == [2, 3]


@pytest.mark.trio
@pytest.mark.slow
async def test_commands_that_fail_together_share_one_status_request(monkeypatch) -> None:
    """4,000 commands that ended without a leader each asked their member which others it could not
    reach, while it held an election."""
    # No resend may be under way at the deadline, because its outcome would be unknown.
    monkeypatch.setattr("tests.support.loopback_members.RETRY_MS", 1000)
    async with loopback(1) as members, attached(members) as client:
        member = members.all[0]
        member.mood = Mood.REFUSE
        ended: list[str] = []

        async def call() -> None:
            with pytest.raises(NotApplied) as caught:
                await client.submit(ENQUEUE, timeout=0.5)
            ended.append(str(caught.value))

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(call)
        assert len(ended) == 20
        asked = [request for *_, request in member.named("request") if isinstance(request, StatusRequest)]
        assert len(asked) == 1
        member.mood = Mood.SERVE
