"""A member reports unknown sessions and jobs as ended only if its state is recent enough."""

from pathlib import Path

import pytest
import trio

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.wire.handshake import Hello, PeerIdentity
from quorker_core.wire.records import INT_MAX
from quorker_core.wire.requests import Answer, Attach, DiallerRole, NoticeMessage, WaitRequest, decode, encode
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.network.sockets import dial_tcp
from tests.support.loopback import RawDialler

pytestmark = pytest.mark.trio


def of_entry(position: int) -> int:
    """Return the id of a session that the entry at this position would have opened."""
    return position << 16 | 40_000


async def next_ended(dialler: RawDialler) -> int:
    """The next session that is reported as closed."""
    while (frame := await dialler.receive()) is not None:
        answer = decode(*frame)
        if isinstance(answer, NoticeMessage) and answer.kind == "session_closed":
            return answer.session
    raise AssertionError("the member has hung up")


async def next_answer(dialler: RawDialler) -> int:
    """The number of the next answered request."""
    while (frame := await dialler.receive()) is not None:
        answer = decode(*frame)
        if isinstance(answer, Answer):
            return answer.request
    raise AssertionError("the member has hung up")


@pytest.mark.slow
async def test_lagging_member_does_not_report_a_newer_session_as_closed(tmp_path: Path) -> None:
    """A member that has just started has the state of its last snapshot. It told a returning client
    that its session had ended; the client opened a new one, which freed the locks of the old. A
    member judges a session only when its state is as new as the client's."""
    with trio.fail_after(60):
        async with open_node(NodeConfig(data_dir=tmp_path, unix_socket=False, insecure_no_auth=True)) as node:
            job = EnqueueJobs((NewJob("t"),))
            await node.submit(job)
            async with await dial_tcp(parse_endpoint(node.address)) as stream:
                dialler = RawDialler(stream, Hello(DiallerRole.CLIENT, PeerIdentity(), b"n" * 32), ())
                await dialler.greet()
                ended, next_one = (of_entry(node.replica.store.position + more) for more in (0, 1))
                await dialler.send(*(encode(Attach(session)) for session in (INT_MAX, next_one, ended)))
                assert await next_ended(dialler) == ended
                node.driver.on_state_replaced()  # as after an installed snapshot
                assert await next_ended(dialler) == ended, "it says so of every session that it can judge"
                await node.submit(job)
                node.driver.on_state_replaced()
                assert await next_ended(dialler) == next_one, "now its state has come to that entry"


async def test_lagging_member_does_not_report_a_newer_job_as_finished(tmp_path: Path) -> None:
    """A job unknown to a member that lags may be in the part of the log that it lacks. It answered
    at once that the wait was over."""
    with trio.fail_after(60):
        async with open_node(NodeConfig(data_dir=tmp_path, unix_socket=False, insecure_no_auth=True)) as node:
            job = EnqueueJobs((NewJob("t"),))
            await node.submit(job)
            async with await dial_tcp(parse_endpoint(node.address)) as stream:
                dialler = RawDialler(stream, Hello(DiallerRole.CLIENT, PeerIdentity(), b"n" * 32), ())
                await dialler.greet()
                applied = node.replica.store_index
                await dialler.send(
                    encode(WaitRequest(1, "unknown", 60_000, applied + 1)),
                    encode(WaitRequest(2, "unknown", 60_000, applied)),
                )
                assert await next_answer(dialler) == 2
                await node.submit(job)
                assert await next_answer(dialler) == 1
