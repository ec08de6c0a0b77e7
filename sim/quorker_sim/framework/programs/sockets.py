"""Gives simulated connections the interface of the modules `socket` and `select`.

Each host and client has a name and the IPv4 address 10.0.0.N. There is only TCP.
"""

from __future__ import annotations

import errno
import math
import os
import select
import socket
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final, NoReturn, TypeAlias, TypeVar

import trio

from quorker_sim.framework.programs.process import ProgramProcess, block, here, in_loop, refuse
from quorker_sim.framework.programs.tcp import WINDOW_BYTES, Connection
from quorker_sim.real.devices import RETRANSMIT_SECONDS
from quorker_sim.stories.story import EventKind

T = TypeVar("T")
Address: TypeAlias = tuple[str, int]
ANY, LOOPBACK = "0.0.0.0", "127.0.0.1"
ALIASES: Final = {"": ANY, ANY: ANY, "localhost": LOOPBACK, LOOPBACK: LOOPBACK}
EPHEMERAL_PORTS: Final = range(32_768, 61_000)
SERVICES: Final = {"http": 80, "https": 443}
USE_A_FAKE: Final = "replace it with a fake, or with a program on another host"


def error_of(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def resolve(host: str | bytes | None) -> str:
    """Return the address of a name. An unknown name ends the run, because a program that retries
    would hide it."""
    name, peers = host.decode() if isinstance(host, bytes) else host or "", here().peers
    known = {**{key: each.address for each in peers.values() for key in (each.name, each.address)}, **ALIASES}
    if name.lower() not in known:
        refuse(f"looks for the host {name!r}", f"add a program of that name; there are {', '.join(peers)}")
    return known[name.lower()]


def getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> Any:  # noqa: A002  # the names of the standard library
    if family == socket.AF_INET6 or ":" in str(host):
        raise socket.gaierror(socket.EAI_FAMILY, "simulated hosts have no IPv6")
    address = LOOPBACK if host is None and not flags & socket.AI_PASSIVE else resolve(host)
    number = SERVICES.get(port) or int(port or 0)
    return [(socket.AF_INET, type or socket.SOCK_STREAM, proto or socket.IPPROTO_TCP, "", (address, number))]


class ProgramSocket(socket.socket):
    """Replaces a TCP socket. It has no real descriptor, so the operating system never sees it."""

    family: Any = socket.AF_INET  # pyright: ignore[reportIncompatibleMethodOverride]
    type: Any = socket.SOCK_STREAM  # pyright: ignore[reportIncompatibleMethodOverride]
    proto: Any = socket.IPPROTO_TCP  # pyright: ignore[reportIncompatibleMethodOverride]

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:  # noqa: A002
        self._io_refs, self._closed = 0, False  # `makefile` counts its files in these
        if family == socket.AF_INET6:
            raise error_of(errno.EAFNOSUPPORT)
        if family not in (-1, socket.AF_INET) or type not in (-1, socket.SOCK_STREAM) or fileno is not None:
            refuse("opens a socket that is not for TCP", USE_A_FAKE)
        self.process = here()
        self.connection: Connection | None = None
        self._number = next(self.process.numbers)
        self._address: Address = (ANY, 0)
        self._backlog: deque[Connection] | None = None
        self._timeout = socket.getdefaulttimeout()
        self._is_connecting = False
        self._error = 0
        self.process.descriptors[self._number] = self

    def fileno(self) -> int:
        return self._number

    def settimeout(self, value: float | None, /) -> None:
        self._timeout = value

    def gettimeout(self) -> float | None:
        return self._timeout

    def setblocking(self, flag: bool, /) -> None:
        self._timeout = None if flag else 0.0

    def setsockopt(self, *_: Any) -> None:
        """Accept any option, and ignore it."""

    def set_inheritable(self, inheritable: bool) -> None:
        """Do nothing, because a program starts no processes."""

    def getsockopt(self, level: int, name: int, *_: int) -> Any:
        values = {
            socket.SO_ERROR: self._error,
            socket.SO_ACCEPTCONN: int(self._backlog is not None),
            socket.SO_TYPE: socket.SOCK_STREAM,
            **dict.fromkeys((socket.SO_SNDBUF, socket.SO_RCVBUF), WINDOW_BYTES),
        }
        return values.get(name, 0) if level == socket.SOL_SOCKET else 0

    def getsockname(self) -> Address:
        return self._address if self.connection is None else self.connection.address

    def getpeername(self) -> Address:
        return self._connected().other.address

    def _connected(self) -> Connection:
        if self._number < 0 or self.connection is None:
            raise error_of(errno.EBADF if self._number < 0 else errno.ENOTCONN)
        return self.connection

    def close(self) -> None:
        self._closed = True
        if self._io_refs <= 0 and self._number >= 0:
            in_loop(self._release)

    def _release(self) -> None:
        del self.process.descriptors[self._number]
        self._number = -1
        if self.process.ports.get(self._address[1]) is self:
            del self.process.ports[self._address[1]]
        if not self.process.is_dead:
            for connection in filter(None, [self.connection, *(self._backlog or ())]):
                connection.close()
            self.process.wake()

    # ------------------------------------------------------------------ connecting

    def bind(self, address: Any, /) -> None:
        host, port, ports = resolve(address[0]), address[1], self.process.ports
        if host not in (ANY, LOOPBACK, self.process.address):
            raise error_of(errno.EADDRNOTAVAIL)
        if port in ports:
            raise error_of(errno.EADDRINUSE)
        while not port or port in ports:
            port = self.process.draw.choice(EPHEMERAL_PORTS)
        self._address, ports[port] = (host, port), self

    def listen(self, backlog: int = 0, /) -> None:
        if not self._address[1]:
            self.bind(self._address)
        self._backlog = self._backlog or deque()

    def accept(self) -> tuple[ProgramSocket, Address]:
        return self._perform("accept", EVENT_READ, self._accept)

    def _accept(self) -> tuple[ProgramSocket, Address]:
        if self._backlog is None or self._number < 0:
            raise error_of(errno.EBADF if self._number < 0 else errno.EINVAL)
        if not self._backlog:
            raise error_of(errno.EAGAIN)
        accepted = ProgramSocket()
        accepted.connection = self._backlog.popleft()
        return accepted, accepted.getpeername()

    def connect(self, address: Any, /) -> None:
        dial = partial(self._dial, resolve(address[0]), address[1])
        if not self._address[1]:
            self.bind(self._address)
        self._is_connecting = True
        in_loop(partial(self.process.spawn, dial))
        if self._timeout == 0:
            raise error_of(errno.EINPROGRESS)
        self._wait("connect", EVENT_WRITE)
        if self._error:
            raise error_of(self._error)

    def connect_ex(self, address: Any, /) -> int:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    async def _dial(self, host: str, port: int) -> None:
        process, site = self.process, self.process.site
        name = next((each.name for each in process.peers.values() if each.address == host), process.name)
        await trio.sleep(process.latency(site.case.network))
        while self._number >= 0 and (site.cuts[process.name, name] or site.cuts[name, process.name]):  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_SECONDS)
        peer = process.peers[name]
        listener: ProgramSocket | None = None if peer.is_dead else peer.ports.get(port)
        host = LOOPBACK if host == ANY else host
        if listener is None or listener._backlog is None or listener._address[0] not in (ANY, host):
            self._error = errno.ECONNREFUSED
            hint = (
                f", which is bound to {listener._address[0]}"
                if listener and listener._backlog is not None
                else ""
            )
            process.note(EventKind.NOTE, f"cannot connect to {name}:{port}{hint}")
        elif self._number >= 0 and not process.is_dead:
            near = Connection(process, (LOOPBACK if host == LOOPBACK else process.address, self._address[1]))
            near.other = Connection(peer, (host, port))
            near.other.other, self.connection = near, near
            listener._backlog.append(near.other)
            peer.wake()
        self._is_connecting = False
        process.wake()

    # ------------------------------------------------------------------ sending and receiving

    def send(self, data: Any, flags: int = 0, /) -> int:
        part = bytes(memoryview(data).cast("B")[:WINDOW_BYTES]) if len(data) else b""
        return self._perform("send", EVENT_WRITE, lambda: self._connected().send(part), flags)

    def sendmsg(self, buffers: Iterable[Any], *_: Any) -> int:
        return self.send(b"".join(buffers))

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        rest = memoryview(bytes(data))
        while rest:
            rest = rest[self.send(rest, flags) :]

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        return self._perform("recv", EVENT_READ, lambda: self._connected().receive_nowait(size), flags)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        data = self.recv(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def shutdown(self, how: int, /) -> None:
        if how != socket.SHUT_RD:
            in_loop(self._connected().send_eof)

    def _unsupported(self, *_: object, **__: object) -> NoReturn:
        refuse("calls a method that simulated sockets lack", "use send, sendall, recv or recv_into")

    sendto = recvfrom = recvfrom_into = recvmsg = recvmsg_into = sendfile = detach = dup = _unsupported

    # ------------------------------------------------------------------ waiting

    def events(self) -> int:
        """Return `EVENT_READ` and `EVENT_WRITE`, if such a call would not wait."""
        if self._number >= 0 and self._backlog is not None:
            return EVENT_READ if self._backlog else 0
        if self._number < 0 or self.connection is None:
            return 0 if self._is_connecting and self._number >= 0 else EVENT_READ | EVENT_WRITE
        return EVENT_READ * self.connection.can_receive | EVENT_WRITE * self.connection.can_send

    def next_change(self) -> float:
        return math.inf if self.connection is None else self.connection.next_change()

    async def wait(self, event: int) -> None:
        while not self.events() & event:
            await self.process.sleep_until(self.next_change())

    def _perform(self, what: str, event: int, call: Callable[[], T], flags: int = 0) -> T:
        if flags & ~getattr(socket, "MSG_NOSIGNAL", 0):
            refuse(f"passes the flags {flags} to {what}", "simulated sockets have none")
        if self._timeout != 0:
            self._wait(what, event)
        return in_loop(call)

    def _wait(self, what: str, event: int) -> None:
        async def wait() -> bool:
            with trio.move_on_after(math.inf if self._timeout is None else self._timeout) as scope:
                await self.wait(event)
            return scope.cancelled_caught

        if block(f"socket.{what}", wait):
            raise TimeoutError("timed out")


def socket_of(process: ProgramProcess, file: Any) -> ProgramSocket:
    """Return the simulated socket for a descriptor, or for an object with `fileno`."""
    found = process.descriptors.get(file if isinstance(file, int) else file.fileno())
    if not isinstance(found, ProgramSocket):
        refuse("waits for a real file descriptor", USE_A_FAKE)
    return found


def select_sockets(readers: Any, writers: Any, _: Any, timeout: float | None = None, /) -> Any:
    """Replace `select.select`."""
    process = here()
    sockets = {file: socket_of(process, file) for file in (*readers, *writers)}

    def ready() -> Any:
        wanted = ((readers, EVENT_READ), (writers, EVENT_WRITE), ((), 0))
        return tuple([file for file in files if sockets[file].events() & event] for files, event in wanted)

    async def wait() -> None:
        with trio.move_on_after(math.inf if timeout is None else timeout):
            while not any(ready()):
                await process.sleep_until(min([math.inf, *(each.next_change() for each in sockets.values())]))

    if timeout != 0:
        block("select", wait)
    return ready()


class Poll:
    """Replaces `select.poll`, with which HTTP clients check their idle connections."""

    def __init__(self) -> None:
        self._masks: dict[int, int] = {}

    def register(self, file: Any, mask: int = -1) -> None:
        self._masks[socket_of(here(), file).fileno()] = mask

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        seconds = None if timeout_ms is None or timeout_ms < 0 else timeout_ms / 1000
        bits = (select.POLLIN, select.POLLOUT)
        readers, writers = ([file for file, mask in self._masks.items() if mask & bit] for bit in bits)
        readers, writers, _ = select_sockets(readers, writers, (), seconds)
        events = ((file, bits[0] * (file in readers) | bits[1] * (file in writers)) for file in self._masks)
        return [each for each in events if each[1]]
