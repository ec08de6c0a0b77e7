"""Drops and counts the UDP datagrams of programs, such as the metrics for statsd.

UDP may lose each datagram, so a sender that expects no answer cannot tell the difference. No
program can receive a datagram, and none is really sent, not even to a server in `allow_real`.
"""

import errno
import socket
from collections.abc import Iterable
from selectors import EVENT_WRITE
from typing import Any, Final, NoReturn
from zlib import crc32

from quorker_sim.programs.network import sockets
from quorker_sim.programs.network.message_words import shown
from quorker_sim.programs.network.sockets import (
    ANY,
    EPHEMERAL_PORTS,
    LOOPBACK,
    USE_A_FAKE,
    Address,
    ProgramSocket,
    simulated_addresses,
)
from quorker_sim.programs.network.tcp import error_of
from quorker_sim.programs.processes.process import count_call, current, here, refuse
from quorker_sim.programs.time.standstill import POLLS
from quorker_sim.stories.events import EventKind

DATAGRAM_BYTES_MAX: Final = 65_507
REMEDY: Final = f"the simulation drops all datagrams, so nothing can arrive; use TCP, or {USE_A_FAKE}"


class _Outside(str):
    """Is the address of a name outside the run, from a range that is reserved for examples. It
    keeps the name for the story."""

    __slots__ = ("name",)
    name: str


def _address_of(name: str) -> str:
    if name.replace(".", "").isdigit():
        return name
    if known := simulated_addresses(here()).get(name.lower()):
        return known
    address = _Outside(f"192.0.2.{1 + crc32(name.encode()) % 254}")
    address.name = name
    return address


def getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> Any:  # noqa: A002  # the names of the standard library
    """Replace `socket.getaddrinfo`. For UDP, every name has an address."""
    if type != socket.SOCK_DGRAM:
        return sockets.getaddrinfo(host, port, family, type, proto, flags)
    name = host.decode() if isinstance(host, bytes) else host
    is_plain = bool(name) and ":" not in name
    ((*kind, address),) = sockets.getaddrinfo(
        LOOPBACK if is_plain else name, port, family, type, socket.IPPROTO_UDP, flags
    )
    return [(*kind, (_address_of(name), address[1]) if is_plain else address)]


def class_for(family: int = -1, type: int = -1, *_: object, **__: object) -> type[ProgramSocket]:  # noqa: A002
    """Return the class for the arguments of `socket.socket`."""
    return DatagramSocket if sockets.without_flags(type) == socket.SOCK_DGRAM else ProgramSocket


class DatagramSocket(ProgramSocket):
    """Replaces a UDP socket. It is always writable, and never readable."""

    type: Any = socket.SOCK_DGRAM
    proto: Any = socket.IPPROTO_UDP
    _peer: Address | None = None

    def connect(self, address: Any, /) -> None:
        """Only note the peer. Programs also call this to find their own address."""
        self._peer = _address_of(address[0]), address[1]
        host = LOOPBACK if self._peer[0] in (LOOPBACK, ANY) else self.process.address
        self._address = host, EPHEMERAL_PORTS[self._number % len(EPHEMERAL_PORTS)]

    def connect_ex(self, address: Any, /) -> int:
        self.connect(address)
        return 0

    def getpeername(self) -> Address:
        if self._peer is None:
            raise error_of(errno.ENOTCONN)
        return self._peer

    def shutdown(self, how: int, /) -> None:
        self.getpeername()

    def events(self) -> int:
        return EVENT_WRITE

    def send(self, data: Any, flags: int = 0, /) -> int:
        return self.sendto(data, flags, self._peer)

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        self.send(data, flags)

    def sendmsg(self, buffers: Iterable[Any], *rest: Any) -> int:
        return self.sendto(b"".join(buffers), rest[2] if rest[2:] else self._peer)

    def sendto(self, data: Any, /, *flags_and_address: Any) -> int:
        process = current()  # A library may keep the socket of an earlier process.
        content = bytes(memoryview(data))
        address = flags_and_address[-1]
        if self._number < 0 or address is None:
            raise error_of(errno.EBADF if self._number < 0 else errno.EDESTADDRREQ)
        if len(content) > DATAGRAM_BYTES_MAX:
            raise error_of(errno.EMSGSIZE)
        if process is not None and not (process.is_dead or process.world.is_over):
            count_call(POLLS)
            target = self._describe(address)
            process.errors.evidence.datagrams[f"to {target}"] += 1
            process.world.tell(
                process.name, EventKind.NOTE, f"sends {shown(content)} by UDP to {target}: dropped"
            )
        return len(content)

    def _describe(self, address: Address) -> str:
        names = (each.name for each in self.process.peers.values() if each.address == address[0])
        return f"{next(names, getattr(address[0], 'name', address[0]))}:{address[1]}"

    def bind(self, address: Any, /) -> NoReturn:
        refuse(f"binds a UDP socket to port {address[1]}", REMEDY)

    def recv(self, *_: Any, **__: Any) -> NoReturn:
        refuse("reads a UDP socket", REMEDY)

    recv_into = recvfrom = recvfrom_into = recvmsg = recvmsg_into = recv
