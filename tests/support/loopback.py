"""Fakes for tests of the network layer: listeners in memory, and a node that records its
messages."""

from collections.abc import Callable
from typing import Any

import trio
import trio.testing

from quorker_core.raft.messages import NodeId
from quorker_core.wire.frames import FrameReader, FrameWriter, Outgoing, WireLimits
from quorker_core.wire.handshake import NONCE_BYTES, Dialler, Hello, PeerIdentity, Refusal, cluster_id_of
from quorker_core.wire.requests import ClientRequest, DiallerRole, PeerMessage
from quorker_core.wire.roster import Roster
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.listener import ClientLink, Listener
from quorker_transport.network.tls import Tls

READ_BYTES = 64 << 10


class MemoryListener(trio.abc.Listener[trio.abc.Stream]):
    """Accepts the streams of `connect`. Uses no real network, so a test can control the clock."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[trio.abc.Stream](1_000)

    def connect(self) -> trio.abc.Stream:
        near, far = trio.testing.memory_stream_pair()
        self.offer(far)
        return near

    def offer(self, stream: trio.abc.Stream) -> None:
        """Accepts this stream."""
        self._send.send_nowait(stream)

    async def accept(self) -> trio.abc.Stream:
        return await self._receive.receive()

    async def aclose(self) -> None:
        await self._receive.aclose()


class MemoryNetwork:
    """Listeners by endpoint. Other endpoints refuse connections."""

    def __init__(self) -> None:
        self.listeners: dict[Endpoint, MemoryListener] = {}
        self.dialled: list[Endpoint] = []

    def listen(self, endpoint: Endpoint) -> MemoryListener:
        listener = self.listeners[endpoint] = MemoryListener()
        return listener

    async def dial(self, endpoint: Endpoint) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        self.dialled.append(endpoint)
        if endpoint not in self.listeners:
            raise ConnectionRefusedError(f"nobody listens on {endpoint}")
        return self.listeners[endpoint].connect()


class Recorder:
    """Records all events of a listener. If `fail_with` is set, the next message raises it."""

    def __init__(self) -> None:
        self.events: list[tuple[Any, ...]] = []
        self.clients: list[ClientLink] = []
        self.wakes = 0
        self.fail_with: Exception | None = None
        self._changed = trio.Event()

    def _note(self, *event: Any) -> None:
        self.events.append(event)
        changed, self._changed = self._changed, trio.Event()
        changed.set()

    async def wait_until(self, reached: Callable[[], bool]) -> None:
        """Wait until the condition holds, checking after each event. Fails after 10 s."""
        with trio.fail_after(10):
            while not reached():
                await self._changed.wait()

    def named(self, name: str) -> list[tuple[Any, ...]]:
        return [event[1:] for event in self.events if event[0] == name]

    async def wait_named(self, name: str, count: int = 1) -> list[tuple[Any, ...]]:
        await self.wait_until(lambda: len(self.named(name)) >= count)
        return self.named(name)

    def _maybe_fail(self) -> None:
        self.wakes += 1
        if self.fail_with is not None:
            error, self.fail_with = self.fail_with, None
            raise error

    def on_peer_connected(self, peer: NodeId) -> None:
        self._note("connected", peer)

    def on_peer_messages(self, peer: NodeId, messages: list[PeerMessage]) -> None:
        self._maybe_fail()
        for message in messages:
            self._note("message", peer, message)

    def on_client_connected(self, client: ClientLink) -> None:
        self.clients.append(client)
        self._note("client", client)

    def on_client_requests(self, client: ClientLink, requests: list[ClientRequest]) -> None:
        self._maybe_fail()
        for request in requests:
            self._note("request", client, request)

    def on_client_gone(self, client: ClientLink) -> None:
        self._note("gone", client)

    def on_peer_up(self, peer: NodeId) -> None:
        self._note("up", peer)

    def on_peer_down(self, peer: NodeId) -> None:
        self._note("down", peer)

    def on_peer_refused(self, peer: NodeId, refusal: Refusal) -> None:
        self._note("refused", peer, refusal)


class RawDialler:
    """Connects frame by frame, for tests that misbehave at a chosen point."""

    def __init__(self, stream: trio.abc.Stream, hello: Hello, secrets: tuple[bytes, ...]) -> None:
        self.stream = stream
        self.machine = Dialler(hello, secrets)
        self.reader = FrameReader(1 << 20)
        self.writer = FrameWriter(1 << 25)

    async def send(self, *frames: Outgoing) -> None:
        await self.stream.send_all(self.writer.join(frames))

    async def receive(self) -> Outgoing | None:
        """The next frame; None when the stream has ended."""
        while (frame := self.reader.pull()) is None:
            try:
                data = bytes(await self.stream.receive_some(READ_BYTES))
            except trio.BrokenResourceError:
                return None
            if not data:
                return None
            self.reader.push(data)
        return frame[0], bytes(frame[1])

    async def greet(self) -> None:
        """Runs the handshake until it ends or the other side closes the connection."""
        await self.send(self.machine.start())
        while not self.machine.is_over:
            frame = await self.receive()
            if frame is None:
                return
            answer = self.machine.receive(*frame)
            if answer is not None:
                await self.send(answer)
        established = self.machine.established
        if established is not None:
            self.reader.secure(1 << 25, established.receive_key)
            self.writer = FrameWriter(1 << 25, established.send_key)

    async def wait_closed(self) -> None:
        """Returns when the other side has closed the connection."""
        while await self.receive() is not None:
            pass


CLUSTER = cluster_id_of("loopback")
SECRET = b"the secret of all members, 32 b."


def party_of(node: NodeId, *, incarnation: int = 1, instance: bytes = b"instance") -> PeerIdentity:
    return PeerIdentity(CLUSTER, node, bytes([node]) * 16, incarnation, instance)


def hello_of(node: NodeId, to: NodeId = 1, role: DiallerRole = DiallerRole.PEER) -> Hello:
    party = party_of(node) if role is DiallerRole.PEER else PeerIdentity(CLUSTER)
    return Hello(role, party, bytes([node]) * NONCE_BYTES, to, f"{role.name.lower()} {node}")


class ListeningNode:
    """Node 1 of nodes 1 to 9, with only its listener. `recorder` gets its messages."""

    def __init__(
        self, *secrets: bytes, tls: Tls | None = None, limits: WireLimits | None = None, private: bool = False
    ) -> None:
        self.recorder = Recorder()
        self.alarms: list[str] = []
        self.roster = Roster(party_of(1), range(1, 10), self.alarms.append)
        credentials = Credentials(secrets, tls, limits or WireLimits())
        self.listener = Listener(party_of(1), credentials, self.roster, self.recorder, host_of_node)
        self.memory = MemoryListener()
        self.private = private

    async def open(self, nursery: trio.Nursery, *listeners: trio.abc.Listener[Any]) -> None:
        """Serve in memory, or on these listeners."""

        async def serve(task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
            accepted = listeners or (self.memory,)
            await self.listener.serve(accepted, private=self.private, task_status=task_status)

        await nursery.start(serve)

    def dial(self, hello: Hello, *secrets: bytes) -> RawDialler:
        return RawDialler(self.memory.connect(), hello, secrets)

    async def connect(self, hello: Hello, *secrets: bytes) -> RawDialler:
        """Dial and run the handshake; the caller checks its result."""
        dialler = self.dial(hello, *secrets)
        await dialler.greet()
        return dialler


def host_of_node(node: NodeId) -> str:
    return f"node{node}.example.org"
