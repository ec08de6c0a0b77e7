"""The node keeps serving after any bytes in any state of a connection, over real sockets."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
import trio.testing

from quorker_core.raft.messages import AppendEntries, Entry, Heartbeat
from quorker_core.wire.frames import Outgoing
from quorker_core.wire.handshake import PROOF, Hello
from quorker_core.wire.records import pack
from quorker_core.wire.requests import (
    Attach,
    AttachWithJobs,
    Cancel,
    DiallerRole,
    GrantsReceived,
    Ping,
    Propose,
    ProposeRefused,
    Query,
    SnapshotChunk,
    SnapshotEnd,
    SnapshotResult,
    StatusRequest,
    Submit,
    WaitRequest,
    WireRecord,
    encode,
)
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.sockets import dial_tcp, open_tcp
from tests.support.loopback import SECRET, ListeningNode, RawDialler, hello_of
from tests.support.wire_corpus import WireCorpus

pytestmark = pytest.mark.trio

CLIENT = hello_of(7, role=DiallerRole.CLIENT)
CLIENT_SAYS: list[WireRecord] = [
    Ping(1, 2),
    Attach(5),
    AttachWithJobs(5, (65_537,), ("job",)),
    GrantsReceived(8_192),
    Submit(1, pack([5, 0, [[1, [64]]]])),
    Query(1, "job", b"\x80", True, 7, 1000),
    StatusRequest(1),
    WaitRequest(1, "0000000000001", 1000, 0),
    Cancel(1),
]
MEMBER_SAYS: list[WireRecord] = [
    Heartbeat(2, 1, 5, 4),
    AppendEntries(2, 1, 5, 4, 5, (Entry(5, 5, b"data"), Entry(5, 6, b"more")), 4, 1),
    Propose(DiallerRole.CLIENT, (pack([5, 0, [[1, [64]]]]),)),
    ProposeRefused(5, (1, 2), "NOT_LEADER", 2, 10),
    SnapshotChunk(1, 0, b"bytes"),
    SnapshotEnd(1, 5, b"s" * 32),
    SnapshotResult(1, True, True, 5, ""),
]


@asynccontextmanager
async def real_door(*secrets: bytes) -> AsyncGenerator[tuple[ListeningNode, Endpoint]]:
    server = ListeningNode(*secrets)
    bound, listeners = await open_tcp(Endpoint("127.0.0.1", 0))
    async with trio.open_nursery() as nursery:
        await server.open(nursery, *listeners)
        yield server, bound
        nursery.cancel_scope.cancel()


async def throw(bound: Endpoint, stream_bytes: bytes, hello: Hello | None = None) -> None:
    """Dial, authenticate if asked to, send all data, and wait until the node closes the
    connection."""
    with trio.fail_after(10):
        stream = await dial_tcp(bound)
        async with stream:
            dialler = RawDialler(stream, hello or CLIENT, ())
            if hello is not None:
                await dialler.greet()
                assert dialler.machine.established is not None
            try:
                await stream.send_all(stream_bytes)
                await stream.send_eof()
            except trio.BrokenResourceError:
                return  # the listener closed the connection in the middle
            await dialler.wait_closed()


async def assert_serves(server: ListeningNode, bound: Endpoint, *secrets: bytes) -> None:
    before = len(server.recorder.named("request"))
    async with await dial_tcp(bound) as stream:
        client = RawDialler(stream, CLIENT, secrets)
        await client.greet()
        await client.send(encode(StatusRequest(77)))
        await server.recorder.wait_named("request", before + 1)
    assert server.recorder.named("request")[-1][1] == StatusRequest(77)


async def test_malformed_input_without_authentication_has_no_effect() -> None:
    valid: list[Outgoing] = [
        RawDialler(trio.testing.memory_stream_pair()[0], CLIENT, ()).machine.start(),
        (PROOF, pack([b"p" * 32])),
        encode(StatusRequest(1)),
    ]
    async with real_door(SECRET) as (server, bound):
        for stream_bytes in WireCorpus(3, valid).streams(150):
            await throw(bound, stream_bytes)
        assert server.recorder.events == []
        await assert_serves(server, bound, SECRET)
        assert not server.listener.counts.unauthenticated


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hello", "records"), [(CLIENT, CLIENT_SAYS), (hello_of(2), MEMBER_SAYS)], ids=["client", "member"]
)
async def test_malformed_input_from_an_admitted_connection_crashes_no_handler(
    hello: Hello, records: list[WireRecord]
) -> None:
    """No secret here, so that frames carry no tags and reach the decoders."""
    valid = [encode(record) for record in records]
    async with real_door() as (server, bound):
        for number, stream_bytes in enumerate(WireCorpus(4, valid).streams(150)):
            nonce = number.to_bytes(32, "little")
            await throw(bound, stream_bytes, replace(hello, nonce=nonce))
        await assert_serves(server, bound)
        await server.recorder.wait_until(
            lambda: server.listener.counts.clients + server.listener.counts.peers == 0
        )
        assert server.listener.events["handler failed"] == 0


async def test_valid_streams_are_handled() -> None:
    """Proves that the tests above can fail."""
    async with real_door() as (server, bound):
        async with await dial_tcp(bound) as stream:
            member = RawDialler(stream, hello_of(2), ())
            await member.greet()
            await member.send(*(encode(record) for record in MEMBER_SAYS))
            got = await server.recorder.wait_named("message", len(MEMBER_SAYS))
        assert [message for _, message in got] == MEMBER_SAYS
