"""The limits of the listener, below, at and above each; deadlines on the test's clock."""

from dataclasses import replace

import pytest
import trio
import trio.testing

from quorker_core.wire.frames import FrameWriter, WireLimits
from quorker_core.wire.handshake import Hello, Reason
from quorker_core.wire.records import pack
from quorker_core.wire.requests import DiallerRole, StatusRequest, Submit, encode
from quorker_transport.network.listener import LOCAL, ConnectionCounts
from quorker_transport.network.stream import READ_BYTES
from tests.support.loopback import SECRET, ListeningNode, RawDialler, hello_of

CLIENT = hello_of(7, role=DiallerRole.CLIENT)
LIMITS = WireLimits(unauthenticated_max=64, unauthenticated_per_address_max=8, connections_max=1_024)


# ---------------------------------------------------------------------- counting, without a network


def test_unauthenticated_connections_are_limited_per_address() -> None:
    counts = ConnectionCounts(LIMITS)
    assert [counts.try_enter("192.0.2.1") for _ in range(9)] == [True] * 8 + [False]
    assert counts.try_enter("192.0.2.2")
    counts.leave("192.0.2.1")
    assert counts.try_enter("192.0.2.1")
    assert not counts.try_enter("192.0.2.1")


@pytest.mark.trio
async def test_connections_of_one_address_do_their_handshakes_in_turn(nursery: trio.Nursery) -> None:
    counts, entered = ConnectionCounts(LIMITS), []

    async def enter(number: int) -> None:
        if await counts.enter("192.0.2.1"):
            entered.append(number)

    for number in range(20):
        nursery.start_soon(enter, number)
        await trio.testing.wait_all_tasks_blocked()
    assert len(entered) == 8
    for _ in range(20):
        counts.leave("192.0.2.1")
        await trio.testing.wait_all_tasks_blocked()
    assert entered == list(range(20))
    assert not counts.unauthenticated
    assert not counts.turns


def test_unauthenticated_connections_are_limited_in_total() -> None:
    counts = ConnectionCounts(LIMITS)
    entered = [counts.try_enter(f"192.0.2.{number}") for number in range(65)]
    assert entered == [True] * 64 + [False]
    counts.leave("192.0.2.0")
    assert counts.try_enter("192.0.2.200")


def test_local_connections_have_no_limit_per_address() -> None:
    counts = ConnectionCounts(LIMITS)
    assert [counts.try_enter(LOCAL) for _ in range(65)] == [True] * 64 + [False]


def test_addresses_without_open_connections_are_forgotten() -> None:
    counts = ConnectionCounts(LIMITS)
    for number in range(1000):
        counts.try_enter(f"address {number}")
        counts.leave(f"address {number}")
    assert not counts.unauthenticated


def test_clients_cannot_use_the_connections_that_are_reserved_for_members() -> None:
    counts = ConnectionCounts(LIMITS)
    for clients in range(960):
        assert counts.has_capacity_for(DiallerRole.CLIENT), clients
        counts.add(DiallerRole.CLIENT, 1)
    assert not counts.has_capacity_for(DiallerRole.CLIENT)
    assert not counts.has_capacity_for(DiallerRole.OBSERVER)
    for peers in range(64):
        assert counts.has_capacity_for(DiallerRole.PEER), peers
        counts.add(DiallerRole.PEER, 1)
    assert not counts.has_capacity_for(DiallerRole.PEER)


# ---------------------------------------------------------------------- over connections


async def open_server(nursery: trio.Nursery, limits: WireLimits = LIMITS) -> ListeningNode:
    server = ListeningNode(SECRET, limits=limits)
    await server.open(nursery)
    return server


async def is_closed(dialler: RawDialler) -> bool:
    closed = False

    async def wait() -> None:
        nonlocal closed
        await dialler.wait_closed()
        closed = True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return closed


@pytest.mark.trio
async def test_65th_unauthenticated_connection_is_closed(nursery: trio.Nursery) -> None:
    server = await open_server(nursery)
    diallers = [server.dial(CLIENT, SECRET) for _ in range(65)]
    await trio.testing.wait_all_tasks_blocked()
    assert [await is_closed(dialler) for dialler in diallers] == [False] * 64 + [True]
    assert server.listener.events["too many unauthenticated"] == 1
    await diallers[0].greet()  # an authenticated connection frees its place
    await trio.testing.wait_all_tasks_blocked()
    assert (await server.connect(CLIENT, SECRET)).machine.established is not None


@pytest.mark.trio
async def test_members_connect_when_clients_are_at_the_limit(nursery: trio.Nursery) -> None:
    server = await open_server(nursery, replace(LIMITS, connections_max=4, peer_reserve=2))
    clients = [await server.connect(CLIENT, SECRET) for _ in range(3)]
    assert [client.machine.established is not None for client in clients] == [True, True, False]
    assert clients[2].machine.refusal is not None
    assert clients[2].machine.refusal.reason is Reason.TOO_MANY_CONNECTIONS
    members = [await server.connect(hello_of(node), SECRET) for node in (2, 3, 4)]
    assert [member.machine.established is not None for member in members] == [True, True, False]
    await trio.aclose_forcefully(clients[0].stream)
    await server.recorder.wait_named("gone")
    await trio.testing.wait_all_tasks_blocked()
    assert (await server.connect(CLIENT, SECRET)).machine.established is not None


@pytest.mark.trio
@pytest.mark.parametrize("sent", [b"", b"\x01", FrameWriter(4096).frame(1, b"")[:-1]])
async def test_handshake_must_end_within_five_seconds(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock, sent: bytes
) -> None:
    server = await open_server(nursery)
    dialler = server.dial(CLIENT, SECRET)
    await dialler.stream.send_all(sent)
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(4.9)
    await trio.testing.wait_all_tasks_blocked()
    assert not await is_closed(dialler)
    mock_clock.jump(0.2)
    await dialler.wait_closed()
    assert not server.listener.counts.unauthenticated


@pytest.mark.trio
async def test_slow_bytes_do_not_extend_the_handshake(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    """Slowloris: the deadline is for the whole handshake, not for each byte."""
    server = await open_server(nursery)
    dialler = server.dial(CLIENT, SECRET)
    hello = FrameWriter(4096).join([dialler.machine.start()])
    for byte in hello[:49]:
        await dialler.stream.send_all(bytes([byte]))
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(0.1)
    await trio.testing.wait_all_tasks_blocked()
    assert not await is_closed(dialler)
    mock_clock.jump(0.2)
    await dialler.wait_closed()


@pytest.mark.trio
async def test_silent_client_is_disconnected(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    server = await open_server(nursery)
    client = await server.connect(CLIENT, SECRET)
    await trio.testing.wait_all_tasks_blocked()
    for number in (1, 2, 3):
        mock_clock.jump(14.9)
        await client.send(encode(StatusRequest(number)))
        await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(15.1)
    await client.wait_closed()
    await server.recorder.wait_named("gone")


@pytest.mark.trio
@pytest.mark.parametrize(("size", "read"), [(4095, True), (4096, True), (4097, False)])
async def test_handshake_frames_are_limited_to_4_kib(nursery: trio.Nursery, size: int, read: bool) -> None:
    """A frame up to the limit is refused for its contents, a longer one for its length."""
    server = await open_server(nursery)
    dialler = server.dial(CLIENT, SECRET)
    frame = FrameWriter(1 << 20).frame(1, b"x" * size)
    await dialler.stream.send_all(frame[: len(frame) - (0 if read else size)])
    await dialler.wait_closed()
    assert server.listener.events["ProtocolError"] == 1


@pytest.mark.trio
@pytest.mark.parametrize(
    ("hello", "kind", "limit"),
    [(CLIENT, 33, LIMITS.frame_client_bytes), (hello_of(2), 17, LIMITS.frame_peer_bytes)],
    ids=["client", "member"],
)
async def test_frame_over_the_size_limit_for_the_senders_role_ends_the_connection(
    nursery: trio.Nursery, hello: Hello, kind: int, limit: int
) -> None:
    server = await open_server(nursery)
    dialler = await server.connect(hello, SECRET)
    await dialler.send((kind, b"x" * (limit + 1)))
    await dialler.wait_closed()
    assert server.listener.events["ProtocolError"] == 1


def group_of(size: int) -> bytes:
    return pack([5, 0, [[1, b"x" * size]]])


@pytest.mark.trio
@pytest.mark.parametrize("below", [1, 0])
async def test_client_frame_up_to_its_limit_is_handled(nursery: trio.Nursery, below: int) -> None:
    server = await open_server(nursery)
    client = await server.connect(CLIENT, SECRET)
    overhead = len(encode(Submit(1, group_of(70_000)))[1]) - 70_000
    group = group_of(LIMITS.frame_client_bytes - overhead - below)
    await client.send(encode(Submit(1, group)))
    ((_, request),) = await server.recorder.wait_named("request")
    assert request == Submit(1, group)


class CountingStream(trio.abc.Stream):
    """Offers endless bytes and counts how many were taken."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.taken = 0
        self.closed = trio.Event()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        piece = (self.data * 20)[: max_bytes or 1]
        self.taken += len(piece)
        return piece

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        self.closed.set()
        await trio.lowlevel.checkpoint()


@pytest.mark.trio
@pytest.mark.parametrize(
    "data",
    [
        bytes(READ_BYTES),
        b"\xff" * READ_BYTES,
        FrameWriter(4096).frame(1, bytes(4096)) * 20,
        FrameWriter(4096).join([encode(StatusRequest(1))] * 1000),
        FrameWriter(4096).join(
            [RawDialler(trio.testing.memory_stream_pair()[0], CLIENT, ()).machine.start()] * 500
        ),
    ],
    ids=["zeros", "ones", "large frames", "requests", "hellos"],
)
async def test_bytes_read_from_an_unauthenticated_connection_are_limited(
    nursery: trio.Nursery, data: bytes
) -> None:
    """At most a few reads of 64 KiB, however much the peer sends."""
    server = await open_server(nursery)
    stream = CountingStream(data)
    server.memory.offer(stream)
    await stream.closed.wait()
    assert stream.taken <= 4 * READ_BYTES
