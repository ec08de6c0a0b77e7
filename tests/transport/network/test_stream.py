"""Framed streams: sending never waits, queues are bounded, silent connections end."""

import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from quorker_core.errors import ProtocolError
from quorker_core.wire import requests
from quorker_core.wire.frames import Frame, FrameReader, FrameWriter, Outgoing, WireLimits
from quorker_core.wire.handshake import Established, PeerIdentity
from quorker_core.wire.requests import DiallerRole, Ping, Pong
from quorker_transport.network.stream import ConnectionLost, FrameStream, StreamConfig, pipe_over

pytestmark = pytest.mark.trio

LIMITS = WireLimits()
LIMIT = 1 << 20
KEYS = pytest.mark.parametrize("key", [None, b"k" * 32], ids=["plain", "tagged"])


def framed(
    stream: trio.abc.Stream,
    key: bytes | None = None,
    *,
    messages: int = 256,
    queued: int = 16 << 20,
    pings: bool = False,
    limit: int = LIMIT,
) -> FrameStream:
    established = Established(1, DiallerRole.PEER, PeerIdentity(), "", 1, key, key)
    config = StreamConfig(LIMITS, limit, messages, queued, pings)
    return FrameStream(pipe_over(stream), FrameReader(LIMIT, key), established, config)


@asynccontextmanager
async def socket_pair(
    send_buffer: int | None = None,
) -> AsyncGenerator[tuple[trio.SocketStream, trio.SocketStream]]:
    near, far = trio.socket.socketpair()
    if send_buffer is not None:
        near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, send_buffer)
    streams = trio.SocketStream(near), trio.SocketStream(far)
    try:
        yield streams
    finally:
        for stream in streams:
            await trio.aclose_forcefully(stream)


class Collector:
    """Collects the frames that a stream delivered, grouped by delivery."""

    def __init__(self) -> None:
        self.wakes: list[list[Outgoing]] = []
        self.changed = trio.Event()

    def __call__(self, frames: list[Frame]) -> None:
        self.wakes.append([(kind, bytes(payload)) for kind, payload in frames])
        self.changed.set()

    @property
    def frames(self) -> list[Outgoing]:
        return [frame for wake in self.wakes for frame in wake]

    async def wait(self, count: int) -> list[Outgoing]:
        with trio.fail_after(10):
            while len(self.frames) < count:
                self.changed = trio.Event()
                await self.changed.wait()
        return self.frames


def ignore(_: list[Frame]) -> None:
    """Ignore the frames, because the test expects none."""


@KEYS
async def test_frames_sent_together_are_delivered_together(nursery: trio.Nursery, key: bytes | None) -> None:
    async with socket_pair() as (near, far):
        sender, receiver, got = framed(near, key), framed(far, key), Collector()
        assert sender.send([(20, b"one"), (21, b""), (22, b"three")])
        nursery.start_soon(receiver.run, got)
        assert await got.wait(3) == [(20, b"one"), (21, b""), (22, b"three")]
        assert len(got.wakes) == 1
        sender.close()
        receiver.close()


@KEYS
async def test_frames_queued_while_the_socket_is_full_arrive_in_order(
    nursery: trio.Nursery, key: bytes | None
) -> None:
    frames = [(20, bytes([number]) * 50_000) for number in range(100)]
    async with socket_pair(send_buffer=4096) as (near, far):
        sender, receiver, got = framed(near, key), framed(far, key), Collector()
        nursery.start_soon(sender.run, ignore)
        assert all([sender.send([frame]) for frame in frames])  # noqa: C419  # `send` must accept every frame
        assert sender.is_blocked
        nursery.start_soon(receiver.run, got)
        assert await got.wait(len(frames)) == frames
        assert await sender.wait_capacity()
        assert not sender.is_blocked
        sender.close()
        receiver.close()


@pytest.mark.parametrize(("extra", "taken"), [(-1, True), (0, True), (1, False)])
async def test_queue_is_bounded_by_messages(extra: int, taken: bool) -> None:
    near, _ = trio.testing.memory_stream_pair()
    sender = framed(near, messages=10)
    assert sender.send([(20, b"in flight")])
    assert sender.send([(20, b"x")] * (10 + extra)) is taken
    assert sender.dropped == (0 if taken else 10 + extra)


@pytest.mark.parametrize(("extra", "taken"), [(-1, True), (0, True), (1, False)])
async def test_queue_is_bounded_by_bytes(extra: int, taken: bool) -> None:
    near, _ = trio.testing.memory_stream_pair()
    sender = framed(near, queued=1000)
    assert sender.send([(20, b"in flight")])
    assert sender.send([(20, b"x" * 500)])
    assert sender.send([(20, b"x" * (500 + extra))]) is taken


@pytest.mark.parametrize("bound", [{"messages": 10}, {"queued": 1000}])
async def test_droppable_frames_may_fill_only_half_of_the_send_queue(bound: dict[str, int]) -> None:
    near, _ = trio.testing.memory_stream_pair()
    sender = framed(near, **bound)
    assert sender.send([(20, b"in flight")])
    for _ in range(8):
        sender.offer((20, b"x" * 100))
    assert sender.dropped == 3
    assert sender.send([(20, b"x" * 100)] * 5)


async def test_payload_is_dropped_only_if_it_exceeds_the_limit() -> None:
    near, _ = trio.testing.memory_stream_pair()
    sender = framed(near, limit=100)
    assert sender.send([(20, b"x" * 100)])
    assert not sender.send([(20, b"x" * 101)])
    assert sender.dropped == 1


async def test_newest_heartbeat_overtakes_the_frames_in_the_send_queue(nursery: trio.Nursery) -> None:
    near, far = trio.testing.memory_stream_pair()
    sender, receiver, got = framed(near), framed(far), Collector()
    sender.send([(20, b"in flight")])
    sender.send([(20, b"queued")])
    for beat in (b"old", b"older", b"newest"):
        sender.send_latest(0, (30, beat))
    sender.send_latest(1, (31, b"response"))
    nursery.start_soon(sender.run, ignore)
    nursery.start_soon(receiver.run, got)
    assert await got.wait(4) == [(20, b"in flight"), (30, b"newest"), (31, b"response"), (20, b"queued")]
    sender.close()
    receiver.close()


async def test_connection_is_lost_after_15_seconds_without_data(mock_clock: trio.testing.MockClock) -> None:
    near, far = trio.testing.memory_stream_pair()
    receiver, lost = framed(near), trio.Event()

    async def run() -> None:
        with pytest.raises(ConnectionLost, match="15000 ms"):
            await receiver.run(ignore)
        lost.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(14.9)
        await far.send_all(FrameWriter(LIMIT).frame(20, b"I am here"))
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(14.9)
        await trio.testing.wait_all_tasks_blocked()
        assert not lost.is_set()
        mock_clock.jump(0.2)
        await lost.wait()


async def test_stalled_write_ends_a_connection(mock_clock: trio.testing.MockClock) -> None:
    near, _ = trio.testing.lockstep_stream_pair()
    sender, lost = framed(near), trio.Event()

    async def run() -> None:
        with pytest.raises(ConnectionLost, match="took nothing for 10000 ms"):
            await sender.run(ignore)
        lost.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await trio.testing.wait_all_tasks_blocked()
        sender.send([(20, b"x" * 100)])
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(9.9)
        await trio.testing.wait_all_tasks_blocked()
        assert not lost.is_set()
        mock_clock.jump(0.2)
        await lost.wait()
    assert not sender.send([(20, b"late")])


async def test_dialling_side_pings_and_learns_the_round_trip_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    near, far = trio.testing.memory_stream_pair()
    dialled, accepted = framed(near, pings=True), framed(far)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(dialled.run, ignore)
        nursery.start_soon(accepted.run, ignore)
        await trio.sleep(100)  # on the test's clock; much longer than the silence timeout
        assert dialled.last_pong is not None
        assert dialled.last_pong.number == 100 / (LIMITS.ping_ms / 1000) - 1
        assert dialled.rtt_ms is not None
        dialled.close()
        accepted.close()


async def test_pings_are_answered_and_not_delivered(nursery: trio.Nursery) -> None:
    near, far = trio.testing.memory_stream_pair()
    receiver, got = framed(far), Collector()
    nursery.start_soon(receiver.run, got)
    ping = requests.encode(Ping(7, 1234))
    await near.send_all(FrameWriter(LIMIT).join([ping, (20, b"message"), ping]))
    assert await got.wait(1) == [(20, b"message")]
    reader = FrameReader(LIMIT)
    frames = reader.feed(bytes(await near.receive_some()))
    pong = requests.decode(*frames[0])
    assert isinstance(pong, Pong)
    assert (pong.number, pong.echoed_clock_ms) == (7, 1234)
    receiver.close()


@pytest.mark.parametrize("error", [ValueError("a handler's mistake"), ProtocolError("bad")])
async def test_exception_in_a_handler_is_raised_without_an_exception_group(error: Exception) -> None:
    near, far = trio.testing.memory_stream_pair()
    receiver = framed(far, pings=True)

    def fail(_: list[Frame]) -> None:
        raise error

    await near.send_all(FrameWriter(LIMIT).frame(20, b"x"))
    with pytest.raises(type(error)) as raised:
        await receiver.run(fail)
    assert raised.value is error


async def test_damaged_bytes_end_a_connection() -> None:
    near, far = trio.testing.memory_stream_pair()
    await near.send_all(b"\x01\x00\x00\x00\x14\x00\x00\x00\x00x")
    with pytest.raises(ProtocolError, match="checksum"):
        await framed(far).run(ignore)


async def test_stream_ends_without_an_error_when_the_other_side_closes_it() -> None:
    near, far = trio.testing.memory_stream_pair()
    await near.aclose()
    stream = framed(far)
    await stream.run(ignore)
    assert not stream.send([(20, b"late")])
    assert not await stream.wait_capacity()


async def test_closing_a_running_stream_from_another_task_raises_no_error(nursery: trio.Nursery) -> None:
    _, far = trio.testing.memory_stream_pair()
    stream = framed(far)
    nursery.start_soon(stream.run, ignore)
    await trio.testing.wait_all_tasks_blocked()
    stream.close()
    stream.close()


async def test_closing_wakes_a_task_that_waits_for_room_in_the_queue(nursery: trio.Nursery) -> None:
    near, _ = trio.testing.lockstep_stream_pair()
    heard: list[bool] = []
    stream = framed(near)
    nursery.start_soon(stream.run, ignore)
    stream.send([(20, b"never taken")])

    async def wait() -> None:
        heard.append(await stream.wait_capacity())

    nursery.start_soon(wait)
    await trio.testing.wait_all_tasks_blocked()
    assert heard == []
    stream.close()
    await trio.testing.wait_all_tasks_blocked()
    assert heard == [False]


async def test_socket_reset_raises_connection_lost() -> None:
    async with socket_pair() as (near, far):
        sender = framed(near)
        await far.aclose()
        sender.send([(20, b"x")])
        assert not sender.send([(20, b"y")])
        with pytest.raises(ConnectionLost):
            await sender.run(ignore)


async def test_frames_sent_with_the_handshake_are_delivered(nursery: trio.Nursery) -> None:
    _, far = trio.testing.memory_stream_pair()
    stream, got = framed(far), Collector()
    stream._reader.push(FrameWriter(LIMIT).frame(20, b"early"))  # pyright: ignore[reportPrivateUsage]
    nursery.start_soon(stream.run, got)
    assert await got.wait(1) == [(20, b"early")]
    stream.close()


async def test_idle_timeout_of_a_connection_counts_from_the_last_received_bytes(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """The idle time counts from the last received bytes."""
    near, far = trio.testing.memory_stream_pair()
    receiver, got = framed(far), Collector()
    idle_seconds = LIMITS.read_idle_ms / 1000

    async def speak() -> None:
        for _ in range(3):
            await trio.sleep(0.9 * idle_seconds)
            await near.send_all(FrameWriter(LIMIT).frame(20, b"here"))

    nursery.start_soon(speak)
    start = trio.current_time()
    with pytest.raises(ConnectionLost, match="nothing was heard"):
        await receiver.run(got)
    assert len(got.frames) == 3
    assert trio.current_time() - start == pytest.approx(3.7 * idle_seconds, rel=0.01)


@KEYS
async def test_frames_that_read_now_delivers_stay_in_order_with_later_frames(
    nursery: trio.Nursery, key: bytes | None
) -> None:
    async with socket_pair() as (near, far):
        sender, receiver, got = framed(near, key), framed(far, key), Collector()
        nursery.start_soon(receiver.run, got)
        await trio.testing.wait_all_tasks_blocked()
        receiver.read_now()
        sender.send([(20, b"one")])
        receiver.read_now()
        assert got.frames == [(20, b"one")]
        sender.send([(20, b"two")])
        assert await got.wait(2) == [(20, b"one"), (20, b"two")]
        receiver.close()
        sender.close()


@pytest.mark.parametrize("is_socket", [False, True], ids=["memory", "socket"])
async def test_slow_reader_keeps_its_connection(mock_clock: trio.testing.MockClock, is_socket: bool) -> None:
    """The reader takes 20 KB a second, and so needs over 10 seconds for one chunk of the writer."""
    async with socket_pair(send_buffer=16 << 10) as sockets, trio.open_nursery() as nursery:
        near, far = sockets if is_socket else trio.testing.lockstep_stream_pair()
        sender, received = framed(near), 0
        pong = FrameWriter(LIMIT).frame(*requests.encode(Pong(0, 0, 0)))
        nursery.start_soon(sender.run, ignore)
        sender.send([(20, bytes(600_000))])
        while received < 600_000:
            data = await far.receive_some(20_000)
            received += len(data)
            await far.send_all(pong)
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(len(data) / 20_000)
        sender.close()
