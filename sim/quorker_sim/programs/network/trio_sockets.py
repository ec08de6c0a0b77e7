"""Gives trio simulated sockets, through its public hook for socket factories."""

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Self

import trio

from quorker_sim.programs.network.datagrams import class_for
from quorker_sim.programs.network.sockets import ProgramSocket
from quorker_sim.programs.network.tcp import error_of


class TrioSockets(trio.abc.SocketFactory):
    """Makes all trio sockets of a run. quorker's own code asks for none."""

    def socket(self, *args: Any, **named: Any) -> TrioSocket:
        return TrioSocket(class_for(*args, **named)(*args, **named))


def _passed_on(name: str) -> Any:
    return property(lambda self: getattr(self.plain, name))


class TrioSocket(trio.socket.SocketType):
    """Waits in trio for a non-blocking `ProgramSocket`."""

    family: Any = _passed_on("family")
    type: Any = _passed_on("type")
    proto: Any = _passed_on("proto")
    fileno: Any = _passed_on("fileno")
    getsockname, getpeername, listen = map(_passed_on, ("getsockname", "getpeername", "listen"))
    getsockopt, setsockopt, shutdown, close = map(
        _passed_on, ("getsockopt", "setsockopt", "shutdown", "close")
    )

    def __init__(self, plain: ProgramSocket) -> None:
        self.plain = plain
        plain.setblocking(False)

    def __repr__(self) -> str:
        return f"<simulated trio socket {self.plain.getsockname()}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.plain.close()

    @property
    def did_shutdown_SHUT_WR(self) -> bool:  # noqa: N802  # trio's name
        return self.plain.connection is not None and self.plain.connection.has_sent_eof

    def is_readable(self) -> bool:
        return bool(self.plain.events() & EVENT_READ)

    async def wait_writable(self) -> None:
        await self._perform(EVENT_WRITE, lambda: None)

    async def bind(self, address: Any) -> None:
        await trio.lowlevel.checkpoint()
        self.plain.bind(address)

    async def accept(self) -> tuple[TrioSocket, Any]:
        accepted, address = await self._perform(EVENT_READ, self.plain.accept)
        return TrioSocket(accepted), address

    async def connect(self, address: Any) -> None:
        with suppress(BlockingIOError):
            self.plain.connect(address)
        try:
            await self.wait_writable()
        except trio.Cancelled:
            self.plain.close()
            raise
        if number := self.plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise error_of(number)

    async def send(self, data: Any, flags: int = 0, /) -> int:
        return await self._perform(EVENT_WRITE, partial(self.plain.send, data, flags))

    async def sendto(self, *args: Any) -> Any:
        return await self._perform(EVENT_WRITE, partial(self.plain.sendto, *args))

    async def recvfrom(self, *args: Any) -> Any:
        return self.plain.recvfrom(*args)

    async def recv(self, size: int, flags: int = 0, /) -> bytes:
        return await self._perform(EVENT_READ, partial(self.plain.recv, size, flags))

    async def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return await self._perform(EVENT_READ, partial(self.plain.recv_into, buffer, nbytes, flags))

    async def _perform[T](self, event: int, call: Callable[[], T]) -> T:
        await trio.lowlevel.checkpoint()
        was_open = self.plain.fileno() >= 0
        if self.plain.type == socket.SOCK_STREAM:  # Reading a datagram is refused at once.
            await self.plain.wait(event)
        if was_open and self.plain.fileno() < 0:
            raise trio.ClosedResourceError("another task closed this socket")
        return call()
