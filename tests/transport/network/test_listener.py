"""The listener: roles, refusals, and errors that end only their connection."""

from dataclasses import replace

import pytest
import trio

from quorker_core.errors import ProtocolError, StorageFailed
from quorker_core.raft.messages import Heartbeat, InstallSnapshot, SnapshotMeta
from quorker_core.wire import requests
from quorker_core.wire.frames import FrameWriter, WireLimits
from quorker_core.wire.handshake import Hello, PeerIdentity, Reason, cluster_id_of
from quorker_core.wire.records import pack
from quorker_core.wire.requests import (
    Answer,
    DiallerRole,
    Failed,
    FailureKind,
    NoticeMessage,
    Pong,
    Propose,
    Query,
    Reply,
    SnapshotBegin,
    StatusRequest,
    Submit,
    Unsupported,
    WireRecord,
    encode,
)
from tests.support.loopback import SECRET, ListeningNode, RawDialler, hello_of, party_of

pytestmark = [pytest.mark.slow, pytest.mark.trio]

GROUP = pack([5, 0, [[1, [64]]]])
BEAT = Heartbeat(2, 1, 5, 4)
CLIENT = hello_of(7, role=DiallerRole.CLIENT)
OBSERVER = hello_of(8, role=DiallerRole.OBSERVER)


@pytest.fixture
async def server(nursery: trio.Nursery) -> ListeningNode:
    server = ListeningNode(SECRET)
    await server.open(nursery)
    return server


async def answer_of(dialler: RawDialler) -> WireRecord:
    with trio.fail_after(10):
        frame = await dialler.receive()
    assert frame is not None
    return requests.decode(*frame)


async def assert_serves(server: ListeningNode) -> None:
    """Check that a member can connect and send a message."""
    before = len(server.recorder.named("message"))
    member = await server.connect(hello_of(9), SECRET)
    await member.send(encode(Heartbeat(9, 1, 5, 4)))
    await server.recorder.wait_named("message", before + 1)
    await trio.aclose_forcefully(member.stream)


# ---------------------------------------------------------------------- served


async def test_messages_of_a_member_carry_its_id(server: ListeningNode) -> None:
    member = await server.connect(hello_of(2), SECRET)
    assert await server.recorder.wait_named("connected") == [(2,)]
    await member.send(encode(BEAT), encode(Propose(DiallerRole.CLIENT, (GROUP,))))
    got = await server.recorder.wait_named("message", 2)
    assert got == [(2, BEAT), (2, Propose(DiallerRole.CLIENT, (GROUP,)))]
    assert server.recorder.wakes == 1, "one wake brings everything that arrived together"


async def test_client_request_is_answered(server: ListeningNode) -> None:
    client = await server.connect(CLIENT, SECRET)
    await client.send(encode(Submit(1, GROUP)), encode(StatusRequest(2)))
    got = await server.recorder.wait_named("request", 2)
    assert [request for _, request in got] == [Submit(1, GROUP), StatusRequest(2)]
    link = server.recorder.clients[0]
    assert (link.role, link.name) == (DiallerRole.CLIENT, "client 7")
    link.send(Reply(9, b"\x90"), NoticeMessage(5, "job", b"\x90"))
    assert await answer_of(client) == Reply(9, b"\x90")
    assert await answer_of(client) == NoticeMessage(5, "job", b"\x90")
    await trio.aclose_forcefully(client.stream)
    assert await server.recorder.wait_named("gone") == [(link,)]
    link.send(Reply(9, b"\x90"))  # sending on a closed link has no effect


async def test_observer_can_query(server: ListeningNode) -> None:
    observer = await server.connect(OBSERVER, SECRET)
    await observer.send(encode(Query(1, "job", b"\x80", False, 0, 1000)))
    await server.recorder.wait_named("request")


async def test_second_connection_of_a_member_replaces_the_first(server: ListeningNode) -> None:
    first = await server.connect(hello_of(2), SECRET)
    await server.recorder.wait_named("connected")
    second = await server.connect(replace(hello_of(2), nonce=b"x" * 32), SECRET)
    await first.wait_closed()
    await second.send(encode(BEAT))
    await server.recorder.wait_named("message")
    assert server.listener.counts.peers == 1


async def test_unknown_message_kind_is_answered_as_unsupported_and_later_messages_are_handled(
    server: ListeningNode,
) -> None:
    client = await server.connect(CLIENT, SECRET)
    await client.send((200, b"whatever"), encode(Unsupported(77)), encode(Submit(1, GROUP)))
    assert await answer_of(client) == Unsupported(200)
    assert [request for _, request in await server.recorder.wait_named("request")] == [Submit(1, GROUP)]


async def test_pings_are_answered_without_the_handler(server: ListeningNode) -> None:
    client = await server.connect(CLIENT, SECRET)
    await client.send(encode(requests.Ping(3, 99)))
    answer = await answer_of(client)
    assert isinstance(answer, Pong)
    assert (answer.number, answer.echoed_clock_ms) == (3, 99)
    assert server.recorder.wakes == 0


# ---------------------------------------------------------------------- refusals


@pytest.mark.parametrize(
    ("hello", "secrets", "reason"),
    [
        (hello_of(2), (b"another secret of 32 bytes......",), Reason.BAD_PROOF),
        (hello_of(2), (), Reason.BAD_PROOF),
        (
            replace(hello_of(2), party=replace(party_of(2), cluster_id=cluster_id_of("x"))),
            (SECRET,),
            Reason.WRONG_CLUSTER,
        ),
        (replace(CLIENT, party=PeerIdentity(cluster_id_of("x"))), (SECRET,), Reason.WRONG_CLUSTER),
        (replace(hello_of(2), to=3), (SECRET,), Reason.WRONG_NODE),
        (hello_of(10), (SECRET,), Reason.UNKNOWN_MEMBER),
        (hello_of(1), (SECRET,), Reason.DUPLICATE_NODE),
        (replace(hello_of(2), proto_min=9, proto_max=9), (SECRET,), Reason.VERSION),
    ],
)
async def test_invalid_connections_are_refused_with_the_reason(
    server: ListeningNode, hello: Hello, secrets: tuple[bytes, ...], reason: Reason
) -> None:
    dialler = await server.connect(hello, *secrets)
    assert dialler.machine.refusal is not None
    assert dialler.machine.refusal.reason is reason
    await dialler.wait_closed()
    assert server.recorder.events == []
    await assert_serves(server)


async def test_member_that_connects_with_a_second_data_directory_is_refused_with_an_alarm(
    server: ListeningNode,
) -> None:
    await server.connect(hello_of(2), SECRET)
    copy = replace(hello_of(2), party=replace(party_of(2), dir_uuid=b"other directory."))
    dialler = await server.connect(copy, SECRET)
    assert dialler.machine.refusal is not None
    assert dialler.machine.refusal.reason is Reason.DUPLICATE_NODE
    assert len(server.alarms) == 1


async def test_unix_socket_admits_clients_without_a_secret_but_refuses_members(nursery: trio.Nursery) -> None:
    server = ListeningNode(SECRET, private=True)
    await server.open(nursery)
    assert (await server.connect(CLIENT)).machine.established is not None
    member = await server.connect(hello_of(2))
    assert member.machine.refusal is not None
    assert member.machine.refusal.reason is Reason.WRONG_ROLE


# ---------------------------------------------------------------------- messages of another role


@pytest.mark.parametrize(
    ("hello", "record"),
    [
        (CLIENT, BEAT),
        (CLIENT, Propose(DiallerRole.PEER, (GROUP,))),
        (OBSERVER, Submit(1, GROUP)),
        (OBSERVER, requests.Attach(5)),
        (OBSERVER, BEAT),
        (hello_of(2), Submit(1, GROUP)),
        (CLIENT, Reply(1, b"\x90")),
        (hello_of(2), Heartbeat(3, 1, 5, 4)),  # claims to come from another member
        (hello_of(2), Heartbeat(2, 3, 5, 4)),  # is addressed to another member
        (hello_of(2), SnapshotBegin(1, InstallSnapshot(3, 1, 5, SnapshotMeta()))),
    ],
)
async def test_message_that_the_senders_role_may_not_send_ends_the_connection(
    server: ListeningNode, hello: Hello, record: WireRecord
) -> None:
    dialler = await server.connect(hello, SECRET)
    await dialler.send(encode(record))
    await dialler.wait_closed()
    assert server.recorder.named("message") == server.recorder.named("request") == []
    await assert_serves(server)


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x90", b"\xdd\xff\xff\xff\xff"])
@pytest.mark.parametrize(("hello", "kind"), [(CLIENT, 33), (hello_of(2), 16), (hello_of(2), 19)])
async def test_malformed_records_end_their_connection(
    server: ListeningNode, hello: Hello, kind: int, payload: bytes
) -> None:
    dialler = await server.connect(hello, SECRET)
    await dialler.send((kind, payload))
    await dialler.wait_closed()
    assert server.listener.events["ProtocolError"] == 1
    await assert_serves(server)


async def test_replayed_and_untagged_frames_end_their_connection(server: ListeningNode) -> None:
    for attempt in range(2):
        member = await server.connect(replace(hello_of(2), nonce=bytes([attempt]) * 32), SECRET)
        frame = member.writer.join([encode(BEAT)])
        await member.stream.send_all(frame)
        await server.recorder.wait_named("message", attempt + 1)
        await member.stream.send_all(frame if attempt == 0 else FrameWriter(1000).join([encode(BEAT)]))
        await member.wait_closed()
    assert len(server.recorder.named("message")) == 2


def numbered(kind: str, number: int) -> WireRecord:
    if kind == "status":
        return StatusRequest(number)
    return Submit(number, GROUP) if kind == "submit" else Query(number, "job", b"\x80", False, 0, 9)


@pytest.mark.parametrize("numbers", [(1, 1), (2, 1), (0,)])
@pytest.mark.parametrize("kind", ["status", "submit", "query"])
async def test_request_numbers_must_increase(
    server: ListeningNode, numbers: tuple[int, ...], kind: str
) -> None:
    """Otherwise two unanswered requests could be confused."""
    client = await server.connect(CLIENT, SECRET)
    await client.send(*(encode(numbered(kind, number)) for number in numbers))
    await client.wait_closed()
    assert server.recorder.named("request") == []
    await assert_serves(server)


# ---------------------------------------------------------------------- errors of this node


@pytest.mark.parametrize("error", [RuntimeError("our bug"), ProtocolError("so it says"), OSError(5, "no")])
@pytest.mark.parametrize(("hello", "record"), [(CLIENT, Submit(1, GROUP)), (hello_of(2), BEAT)])
async def test_exception_in_a_handler_closes_only_the_connection_that_caused_it(
    server: ListeningNode, hello: Hello, record: WireRecord, error: Exception
) -> None:
    other = await server.connect(OBSERVER, SECRET)
    dialler = await server.connect(hello, SECRET)
    server.recorder.fail_with = error
    await dialler.send(encode(record))
    await dialler.wait_closed()
    await other.send(encode(StatusRequest(1)))
    await server.recorder.wait_named("request")
    await assert_serves(server)


async def test_failed_disk_ends_the_node() -> None:
    """Guarantee D4: this is the only error that ends more than its own connection."""

    async def run() -> None:
        async with trio.open_nursery() as nursery:
            server = ListeningNode(SECRET)
            await server.open(nursery)
            member = await server.connect(hello_of(2), SECRET)
            server.recorder.fail_with = StorageFailed("fsync")
            await member.send(encode(BEAT))
            await trio.sleep_forever()

    with pytest.raises(BaseExceptionGroup) as raised:
        await run()
    assert raised.group_contains(StorageFailed)


# ---------------------------------------------------------------------- slow clients


async def test_client_with_a_full_queue_is_disconnected(nursery: trio.Nursery) -> None:
    """Other clients are served meanwhile."""
    server = ListeningNode(SECRET, limits=WireLimits(client_queued_messages_max=10))
    await server.open(nursery)
    client = await server.connect(CLIENT, SECRET)
    await server.recorder.wait_named("client")
    link = server.recorder.clients[0]
    for number in range(11):
        link.send(Answer(number, 1, 0, b"\xc0"))
    link.send(Answer(99, 1, 0, b"\xc0"))
    await server.recorder.wait_named("gone")
    await client.wait_closed()
    await assert_serves(server)


async def test_answer_over_the_limit_becomes_an_error(nursery: trio.Nursery) -> None:
    server = ListeningNode(SECRET, limits=WireLimits(frame_answer_bytes=1000))
    await server.open(nursery)
    client = await server.connect(CLIENT, SECRET)
    await server.recorder.wait_named("client")
    server.recorder.clients[0].send(Answer(5, 1, 0, b"x" * 1000))
    answer = await answer_of(client)
    assert isinstance(answer, Failed)
    assert (answer.request, answer.failure, answer.reason) == (5, FailureKind.REJECTED, "answer_too_large")


async def test_connections_refused_for_the_same_reason_are_logged_once(server, caplog):
    caplog.set_level("INFO", "quorker.transport.listener")
    for _ in range(3):
        dialler = server.dial(hello_of(2), b"of another cluster, and quite as long")
        await dialler.greet()
        await dialler.wait_closed()
    assert len(caplog.messages) == 1
