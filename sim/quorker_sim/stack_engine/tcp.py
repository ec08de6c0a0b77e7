"""Simulates TCP connections between the processes of a run.

`tcp_latency` draws how long their packets take. The connections of `Programs` build on these, in
`programs.network.tcp`.
"""

import errno
import math
from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile
from random import Random
from typing import Final, TypeAlias
from zlib import crc32

import trio

from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.tcp_latency import lost_seconds, packet_seconds
from quorker_sim.stack_engine.wiretap import Description, Wiretap
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.trace import What
from quorker_sim.world.process_ids import member_id
from quorker_sim.world.violation import budget_spent
from quorker_transport.network.stream import ConnectionLost, write_all

Sent: TypeAlias = tuple[int, Description]  # a message, with the event that sent it
RETRANSMIT_SECONDS: Final = 0.1
PACKET_BYTES: Final = 4 << 10  # A narrow link delivers bytes in such pieces.
SEND_BUFFER_BYTES: Final = 64 << 10  # With this many bytes before a narrow link, a write must wait.
PARTIAL_WRITES: Final = 0.05  # the share of writes of which the kernel takes only a part


class Endpoint:
    """Holds the part of a process that listens and dials, and that its connections know."""

    def __init__(self, world: StackWorld, computer: Computer, draw: Random) -> None:
        self.world = world
        self.computer = computer
        self.name = computer.name
        self.draw = draw
        self.is_dead = False
        self.sockets: list[Socket] = []
        self.broken_connections: int = 0  # how often a fault has reset or dropped its connections
        self.dropped_connections = 0  # how many of them were dropped without a reset
        self.held_back: list[tuple[Socket, bytes, Sequence[Sent]]] | None = None  # during a slow sync
        self.on_io: Callable[[], None] = lambda: None

    def listen(self, port: int) -> list[Port]:
        listener = Port(self)
        if not self.is_dead:
            self.world.listeners[port] = listener
        return [listener]

    async def dial(self, port: int) -> Socket:
        await trio.sleep(packet_seconds(self.world, self.draw))
        if not self.world.settings.takes_shortcuts:
            await self._reach(port)
        while (listener := self._listener_at(port)) and listener.process.computer.is_silent:  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_SECONDS)
        if listener is None or listener.is_closed or listener.process.is_dead or self.is_dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near = Socket(self)
        far = Socket(listener.process)
        near.other = far
        far.other = near
        listener.backlog.send_nowait(far)
        return near

    async def _reach(self, port: int) -> None:
        """Wait for TCP's handshake, which needs both directions. After a power cut, a machine
        answers before its member listens."""
        world = self.world
        was_down = False
        for link in ((self.name, member_id(port)), (member_id(port), self.name)):
            while world.cuts[link]:
                was_down = (listener := self._listener_at(port)) is None or listener.process.is_dead
                await trio.sleep(RETRANSMIT_SECONDS)
            await trio.sleep(world.delays.get(link, (0, 0))[0] + lost_seconds(world, self.draw, link))
        if was_down:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")

    def _listener_at(self, port: int) -> Port | None:
        listener = self.world.listeners.get(port)
        return listener if isinstance(listener, Port) else None


class Port(trio.abc.Listener[trio.abc.Stream]):
    """Accepts the connections of one process, until it is closed."""

    def __init__(self, process: Endpoint) -> None:
        self.process = process
        self.is_closed = False
        self.backlog, self._accepted = trio.open_memory_channel[Socket](math.inf)

    async def accept(self) -> Socket:
        return await self._accepted.receive()

    async def aclose(self) -> None:
        self.is_closed = True
        while self._accepted.statistics().current_buffer_used:
            self._accepted.receive_nowait().close()
        await trio.lowlevel.checkpoint()


class Socket(trio.abc.Stream):
    """Implements `Pipe` for one end of a TCP connection. Bytes arrive late, in order, and in any
    pieces. A cut link holds them back, as retransmission does."""

    def __init__(self, process: Endpoint) -> None:
        self.process = process
        self.other: Socket
        self._world = process.world
        self._inbox = deque[tuple[float, bytes, Sequence[Sent]]]()  # arrival time, bytes, messages
        self._wiretap: Wiretap | None = None
        self._waiting = trio.CancelScope()  # The receiver waits in it until the next arrival.
        self._busy_until = 0.0
        self.is_closed = self.is_dropped = False
        process.sockets.append(self)

    def close(self) -> None:
        """Close this end. The other end still receives what was written before."""
        if not self.is_closed:
            self.is_closed = True
            self.process.sockets.remove(self)
            self._waiting.cancel()
            if self.process.computer.is_silent:
                self.process.computer.half_open.append(self)
                while self._inbox and self._inbox[0][0] <= self._world.seconds():
                    self._inbox.popleft()  # TCP has acknowledged these bytes, so nobody repeats them.
            else:
                self.other.arrive(b"", ())

    def drop(self) -> None:
        """Lose all that has not arrived at this end yet, even the end of the connection."""
        self.is_dropped = True
        self.process.dropped_connections += 1
        self._inbox = deque(takewhile(lambda each: each[0] <= self._world.seconds(), self._inbox))

    def reset_if_addressed(self) -> None:
        """End a connection that a `silent-crash` left open, if the computer runs again and the peer
        has sent something, which TCP repeats until it is answered."""
        computer = self.process.computer
        if self._inbox and not computer.is_silent and self in computer.half_open:
            computer.half_open.remove(self)
            self.other.arrive(b"", ())

    def arrive(self, data: bytes, sent: Sequence[Sent]) -> None:
        if self.is_dropped:
            return
        if (held_back := self.other.process.held_back) is not None:
            held_back.append((self, data, sent))
            return
        world = self._world
        delay, per_byte = world.delays.get((self.other.process.name, self.process.name), (0, 0))
        was_empty = not self._inbox
        self._busy_until = max(self._busy_until, world.seconds())
        delay += packet_seconds(world, self.process.draw)
        if world.losses:  # Later bytes wait behind these.
            delay += lost_seconds(world, self.process.draw, (self.other.process.name, self.process.name))
        while per_byte and len(data) > PACKET_BYTES:
            self._busy_until += per_byte * PACKET_BYTES
            self._inbox.append((self._busy_until + delay, data[:PACKET_BYTES], ()))
            data = data[PACKET_BYTES:]
        self._busy_until += per_byte * len(data)
        self._inbox.append((self._busy_until + delay, data, sent))
        if was_empty:
            self._waiting.deadline = self._inbox[0][0]
        if self.is_closed:
            self.reset_if_addressed()

    @property
    def _seconds_per_byte(self) -> float:
        return self._world.delays.get((self.other.process.name, self.process.name), (0, 0))[1]

    @property
    def backlog_bytes(self) -> int:
        """Return how many bytes for this end have yet to cross a narrow link."""
        per_byte = self._seconds_per_byte
        return max(0, round((self._busy_until - self._world.seconds()) / per_byte)) if per_byte else 0

    def encode(self, data: bytes) -> bytes:
        return data

    def write_some(self, data: bytes) -> int:
        if self.is_closed:
            raise ConnectionLost("connection reset")
        world = self._world
        process = self.process
        process.on_io()
        if process.draw.random() < PARTIAL_WRITES:
            data = data[: process.draw.randint(0, len(data))]
        if world.delays and self.other._seconds_per_byte:
            data = data[: max(0, SEND_BUFFER_BYTES - self.other.backlog_bytes)]
        if data:
            world.trace.record(world.now_ns(), What.DELIVERED, 0, len(data), crc32(data))
            self.other.arrive(bytes(data), self._tell_sent(data))
        if world.trace.events > world.events_max:
            world.fail(budget_spent(f"{world.case.events_max} packets by {world.now_ns()} ns"))
        return len(data)

    def _tell_sent(self, data: bytes) -> Sequence[Sent]:
        """Add the messages in `data` to the run's story (its list of events), if one is
        recorded."""
        if self._world.trace.story is None:
            return ()
        lane = self.process.name
        to = self.other.process.name
        self._wiretap = self._wiretap or Wiretap(to)
        return [
            (self._world.tell(lane, EventKind.SEND, message, to=to, **details), (message, details))
            for message, details in self._wiretap.describe(bytes(data))
        ]

    async def write(self, data: bytes) -> int:
        await trio.lowlevel.checkpoint()
        while self.other.backlog_bytes > SEND_BUFFER_BYTES - PACKET_BYTES and not self.is_closed:  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_SECONDS)
        return self.write_some(data)

    def read_some(self) -> bytes:
        received = b""
        source = self.other.process.name
        while self._is_readable() and self._inbox[0][1]:
            _, data, messages = self._inbox.popleft()
            for sent, (message, details) in messages:
                arrival = message.arriving_from(source)
                self._world.tell(self.process.name, EventKind.DELIVER, arrival, sent, sent=sent, **details)
            received += data
        return received

    def _is_readable(self) -> bool:
        is_cut = self.is_closed or self._world.cuts[self.other.process.name, self.process.name]
        return not is_cut and bool(self._inbox) and self._inbox[0][0] <= self._world.seconds()

    async def receive(self) -> bytes:
        while not self._is_readable():
            if self.is_closed:
                raise ConnectionLost("connection reset")
            now = self._world.seconds()
            due = self._inbox[0][0] if self._inbox else math.inf
            with trio.CancelScope(deadline=due if due > now else now + RETRANSMIT_SECONDS) as self._waiting:
                await trio.sleep_forever()
        return self.read_some()

    def release(self) -> None:
        """Do nothing, because a closed socket refuses writes."""

    async def aclose(self) -> None:
        self.close()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await write_all(self, bytes(data))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = await self.receive()
        if max_bytes is not None and len(data) > max_bytes:
            self._inbox.appendleft((0, data[max_bytes:], ()))
        return data[:max_bytes]

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
