"""Implements TCP proxies that can be cut, between members and before each member's clients.

A member sends on connections that it opened, so one proxy is one direction. TCP never drops bytes
in the middle of a stream: a cut link carries nothing, and its connections break when it heals.
"""

import socket
import struct
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final, TypeAlias

import trio

from quorker_sim.cases.fault_targets import links_around
from quorker_transport.network.endpoint import parse_endpoint

Pair: TypeAlias = tuple[int, int]
"""Identifies a directed link by its sending and its receiving member."""

READ_BYTES: Final = 64 << 10
NARROW_BYTES: Final = 64  # how many bytes a throttled link passes at a time
HOST: Final = "127.0.0.1"
_ABORT: Final = struct.pack("ii", 1, 0)  # linger 0: closing resets the connection


class Proxy:
    """Forwards TCP connections to `target`. No bytes pass while the link is cut or clogged. The
    lowest of `widths` limits the bytes per second."""

    def __init__(self, target: str) -> None:
        self.address = ""
        self._target = parse_endpoint(target, what="target of a link")
        self._connections: dict[trio.SocketStream, trio.CancelScope] = {}
        self._cuts = self._clogs = 0
        self.widths: list[float] = []
        self._opened = trio.Event()

    async def open(self, nursery: trio.Nursery) -> None:
        """Listens on `address` until the nursery is cancelled."""
        listeners = await trio.open_tcp_listeners(0, host=HOST)
        self.address = f"{HOST}:{listeners[0].socket.getsockname()[1]}"
        nursery.start_soon(partial(trio.serve_listeners, self._serve, listeners, handler_nursery=nursery))

    # ------------------------------------------------------------------ what goes wrong

    def cut(self) -> None:
        self._cuts += 1

    def heal(self) -> None:
        self._cuts = max(0, self._cuts - 1)
        if not self._cuts:
            self.reset()
        self._wake()

    def clog(self) -> None:
        self._clogs += 1

    def unclog(self) -> None:
        """Undo one `clog`. The held bytes are delivered once the link has no fault left."""
        self._clogs = max(0, self._clogs - 1)
        self._wake()

    def reset(self) -> None:
        """Reset all connections. Bytes that they have not yet delivered are lost."""
        for near, scope in self._connections.items():
            near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _ABORT)
            scope.cancel()

    def free(self) -> None:
        """Ends all faults of this link."""
        if self._cuts or self._clogs:
            self.reset()
        self._cuts = self._clogs = 0
        self._wake()

    @property
    def is_open(self) -> bool:
        return not self._cuts and not self._clogs

    def _wake(self) -> None:
        if self.is_open:
            opened, self._opened = self._opened, trio.Event()
            opened.set()

    # ------------------------------------------------------------------ bytes

    async def _serve(self, near: trio.SocketStream) -> None:
        with trio.CancelScope() as scope:
            self._connections[near] = scope
            try:
                await self._forward(near)
            except OSError, trio.BrokenResourceError:
                pass  # the member is down: the other side sees a broken connection
            finally:
                del self._connections[near]

    async def _forward(self, near: trio.SocketStream) -> None:
        async with near:
            await self._wait_open()
            far = await trio.open_tcp_stream(self._target.host, self._target.port)
            async with far, trio.open_nursery() as nursery:
                nursery.start_soon(self._pump, near, far, nursery.cancel_scope)
                nursery.start_soon(self._pump, far, near, nursery.cancel_scope)

    async def _pump(
        self, source: trio.SocketStream, sink: trio.SocketStream, scope: trio.CancelScope
    ) -> None:
        try:
            while data := await source.receive_some(NARROW_BYTES if self.widths else READ_BYTES):
                await self._wait_carried(len(data))
                await self._wait_open()
                await sink.send_all(data)
        except trio.BrokenResourceError:
            pass  # one side closed: close the other
        scope.cancel()

    async def _wait_carried(self, size: int) -> None:
        while size > 0 and self.widths:
            await trio.sleep(min(size, NARROW_BYTES) / min(self.widths))
            size -= NARROW_BYTES

    async def _wait_open(self) -> None:
        while not self.is_open:
            await self._opened.wait()


class Proxies:
    """Holds all proxies of a cluster. `between` has one for each direction between two members, and
    `fronts` has the one through which clients reach each member. For a client that can be cut off,
    `lines` has one more proxy before each front."""

    def __init__(self, addresses: Mapping[int, str]) -> None:
        self.nodes = list(addresses)
        self.between = {
            (one, other): Proxy(addresses[other])
            for one in self.nodes
            for other in self.nodes
            if one != other
        }
        self.fronts = {node: Proxy(address) for node, address in addresses.items()}
        self.lines: dict[int, dict[int, Proxy]] = {}

    async def open(self, nursery: trio.Nursery) -> None:
        for link in (*self.between.values(), *self.fronts.values()):
            await link.open(nursery)

    def seen_by(self, node: int, own: str) -> dict[int, str]:
        """Return the addresses at which `node` reaches the members: a proxy for each peer, and
        `own` for itself."""
        return {other: own if other == node else self.between[node, other].address for other in self.nodes}

    def free(self) -> None:
        for link in (*self.between.values(), *self.fronts.values()):
            link.free()

    def of(self, pairs: Iterable[Pair]) -> list[Proxy]:
        return [self.between[pair] for pair in pairs]

    def around(self, node: int) -> list[Pair]:
        return links_around(node, self.nodes)
