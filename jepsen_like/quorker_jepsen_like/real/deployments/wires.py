"""Implements proxies whose two directions can each be cut and delayed."""

import math
from contextlib import suppress

import trio

from quorker_jepsen_like.links import READ_BYTES, Proxy


class Way:
    """Describes the network from one process to another, for all their connections."""

    def __init__(self) -> None:
        self.delay = 0.0  # in seconds
        self._cuts = 0
        self._healed = trio.Event()

    def slow_down(self, seconds: float) -> None:
        self.delay = max(0, self.delay + seconds)

    def cut(self) -> None:
        self._cuts += 1

    def heal(self) -> None:
        self._cuts -= 1
        healed, self._healed = self._healed, trio.Event()
        healed.set()

    async def wait_open(self) -> None:
        while self._cuts:
            await self._healed.wait()


class Wire(Proxy):
    """Forwards connections over two ways. A cut way holds back the bytes and the end of each
    connection until it heals, as TCP's retransmission does."""

    def __init__(self, target: str, there: Way, back: Way) -> None:
        super().__init__(target)
        self._there = there
        self._back = back

    async def _forward(self, near: trio.SocketStream) -> None:
        async with near:
            for way in (self._there, self._back):  # TCP's handshake takes a round trip.
                await way.wait_open()
                await trio.sleep(way.delay)
            far = await trio.open_tcp_stream(self._target.host, self._target.port)
            async with far, trio.open_nursery() as nursery:
                for source, sink, way in ((near, far, self._there), (far, near, self._back)):
                    sender, receiver = trio.open_memory_channel[tuple[float, bytes]](math.inf)
                    nursery.start_soon(_read, source, way, sender)
                    nursery.start_soon(_write, receiver, way, sink, nursery.cancel_scope)


async def _read(
    source: trio.SocketStream, way: Way, sender: trio.MemorySendChannel[tuple[float, bytes]]
) -> None:
    with suppress(trio.BrokenResourceError):
        while data := await source.receive_some(READ_BYTES):
            sender.send_nowait((trio.current_time() + way.delay, data))
    sender.send_nowait((trio.current_time() + way.delay, b""))


async def _write(
    receiver: trio.MemoryReceiveChannel[tuple[float, bytes]],
    way: Way,
    sink: trio.SocketStream,
    connection: trio.CancelScope,
) -> None:
    async for due, data in receiver:
        await trio.sleep_until(due)
        await way.wait_open()
        if not data:
            connection.cancel()
        with suppress(trio.BrokenResourceError):  # The other direction carries the end.
            await sink.send_all(data)
