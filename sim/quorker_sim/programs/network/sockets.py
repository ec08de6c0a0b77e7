"""Gives simulated connections the interface of the module `socket`.

Each host and client has a name and the IPv4 address 10.0.0.N. These sockets are for TCP.
"""

import errno
import math
import socket
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final, NoReturn, TypeAlias

import trio

from quorker_sim.programs.network import real_servers
from quorker_sim.programs.network.tcp import (
    DEFAULTS,
    IDLE,
    INTERVAL,
    PROBES,
    WINDOW_BYTES,
    Connection,
    error_of,
)
from quorker_sim.programs.processes.pipes import PipeEnd
from quorker_sim.programs.processes.process import (
    FIRST_DESCRIPTOR,
    ProgramProcess,
    block_for,
    count_call,
    here,
    refuse,
)
from quorker_sim.programs.threading.switching import die
from quorker_sim.programs.time.standstill import POLLS
from quorker_sim.programs.time.timeouts import seconds_to_timeout
from quorker_sim.stack_engine.tcp import RETRANSMIT_SECONDS
from quorker_sim.stack_engine.tcp_latency import packet_seconds
from quorker_sim.stack_engine.threads import has_turn, in_loop
from quorker_sim.stories.events import EventKind

Address: TypeAlias = tuple[str, int]
ANY = "0.0.0.0"
LOOPBACK = "127.0.0.1"
ALIASES: Final = {"": ANY, ANY: ANY, "localhost": LOOPBACK, LOOPBACK: LOOPBACK}
UNNAMED: Final = ("", 0)  # the address of both ends of a socket pair
NON_BLOCKING: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)
CLOSED_ON_EXEC: Final[int] = getattr(socket, "SOCK_CLOEXEC", 0)
EPHEMERAL_PORTS: Final = range(32_768, 61_000)
SERVICES: Final = {"http": 80, "https": 443}
KNOWN_FLAGS: Final = sum(getattr(socket, name, 0) for name in ("MSG_PEEK", "MSG_DONTWAIT", "MSG_NOSIGNAL"))
USE_A_FAKE: Final = "replace it with a fake, or with a program on another host"
USE_A_HOST: Final = "replace it with a fake, or run it on a host of Programs({...}, app=app)"
IF_REAL: Final = 'To use the real server in every run, pass allow_real=["{}"]'


def resolve(host: str | bytes | None) -> str:
    """Return the address of a name. An unknown name ends the run, because a program that retries
    would hide it."""
    name = (host.decode() if isinstance(host, bytes) else host or "").lower()
    process = here()
    if name in (known := simulated_addresses(process)):
        return known[name]
    if not real_servers.is_allowed(process, name, None):
        hosts = f"add a program of that name; there are {', '.join(process.peers)}"
        remedy = USE_A_HOST if process.is_without_hosts else hosts
        refuse(f"looks for the host {name!r}", f"{remedy}. {IF_REAL.format(name)}")
    return real_servers.real_address(name)


def simulated_addresses(process: ProgramProcess) -> dict[str, str]:
    peers = process.peers.values()
    return {**{key: each.address for each in peers for key in (each.name, each.address)}, **ALIASES}


def getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> Any:  # noqa: A002  # the names of the standard library
    if family == socket.AF_INET6 or ":" in str(host):
        raise socket.gaierror(socket.EAI_FAMILY, "simulated hosts have no IPv6")
    address = LOOPBACK if host is None and not flags & socket.AI_PASSIVE else resolve(host)
    number = SERVICES.get(port) or int(port or 0)
    return [(socket.AF_INET, type or socket.SOCK_STREAM, proto or socket.IPPROTO_TCP, "", (address, number))]


def describe_host(host: str) -> tuple[str, list[str], list[str]]:
    """Replace `gethostbyaddr` and `gethostbyname_ex`."""
    address = resolve(host)
    names = (each.name for each in here().peers.values() if each.address == address)
    return next(names, "localhost"), [], [address]


def refuse_real_socket() -> NoReturn:
    refuse("uses a real socket", "open it in the program, not when a module is imported")


def _unsupported(name: str) -> Any:
    def method(*_: object, **__: object) -> NoReturn:
        refuse(f"calls socket.{name}, which is not simulated,", "use send, sendall, recv or recv_into")

    return method


def without_flags(kind: int) -> int:
    """Return the type of a socket without the flags that Linux allows in it."""
    return kind if kind == -1 else kind & ~(NON_BLOCKING | CLOSED_ON_EXEC)


class ProgramSocket(socket.socket):
    """Replaces a TCP socket. It has no real descriptor, so the operating system never sees it."""

    family: Any = socket.AF_INET  # pyright: ignore[reportIncompatibleMethodOverride]
    type: Any = socket.SOCK_STREAM  # pyright: ignore[reportIncompatibleMethodOverride]
    proto: Any = socket.IPPROTO_TCP  # pyright: ignore[reportIncompatibleMethodOverride]

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:  # noqa: A002
        self._io_refs = 0  # `makefile` counts its files in this and in `_closed`
        self._closed = False
        if family == socket.AF_INET6:
            raise error_of(errno.EAFNOSUPPORT)
        if (
            family not in (-1, socket.AF_INET)
            or without_flags(type) not in (-1, self.type)
            or fileno is not None
        ):
            refuse("opens a socket that is not for TCP or UDP", USE_A_FAKE)
        self.process = here()
        self.connection: Connection | None = None
        self._number = next(self.process.numbers)
        self._address: Address = (ANY, 0)
        self._backlog: deque[Connection] | None = None
        self._timeout = 0.0 if type != -1 and type & NON_BLOCKING else socket.getdefaulttimeout()
        self._is_connecting = False
        self._error = 0
        self._options = {**DEFAULTS}
        self.process.descriptors[self._number] = self

    def _take_over(self, plain: ProgramSocket) -> None:
        """Become the owner of another socket's descriptor, instead of opening one."""
        self._io_refs = 0
        self._closed = False
        vars(self).update(vars(plain))
        self.process.descriptors[self._number] = self
        if self.process.ports.get(self._address[1]) is plain:
            self.process.ports[self._address[1]] = self

    def detach(self) -> int:
        """Give up a descriptor that a TLS socket has taken over."""
        if self.process.descriptors.get(self._number) is self:
            _unsupported("detach")()
        number, self._number = self._number, -1
        self._closed = True
        return number

    def fileno(self) -> int:
        return self._number

    def settimeout(self, value: float | None, /) -> None:
        self._timeout = value

    def gettimeout(self) -> float | None:
        return self._timeout

    def setblocking(self, flag: bool, /) -> None:
        self._timeout = None if flag else 0.0

    def getblocking(self) -> bool:
        return self._timeout != 0

    @property
    def timeout(self) -> float | None:
        return self._timeout

    def setsockopt(self, level: int, name: int, value: Any, *_: int) -> None:
        """Keep any option. Only keepalive and `SO_LINGER` have an effect."""
        if (level, name) in (IDLE, INTERVAL, PROBES) and not (isinstance(value, int) and value > 0):
            raise error_of(errno.EINVAL)
        self._options[level, name] = value

    def getsockopt(self, level: int, name: int, *_: int) -> Any:
        values = {
            socket.SO_ERROR: self._error,
            socket.SO_ACCEPTCONN: int(self._backlog is not None),
            socket.SO_TYPE: self.type,
            **dict.fromkeys((socket.SO_SNDBUF, socket.SO_RCVBUF), WINDOW_BYTES),
        }
        kept = self._options.get((level, name), 0)
        return values.get(name, kept) if level == socket.SOL_SOCKET else kept

    def set_inheritable(self, inheritable: bool) -> None:
        """Do nothing, because a program starts no processes."""

    def get_inheritable(self) -> bool:
        return False

    def getsockname(self) -> Address:
        return self._address if self.connection is None else self.connection.address

    def getpeername(self) -> Address:
        return self._unbroken().other.address

    def _unbroken(self) -> Connection:
        if self._established().is_broken:
            raise error_of(errno.ENOTCONN)
        return self._established()

    def _established(self) -> Connection:
        if self._number < 0 or self.connection is None:
            raise error_of(errno.EBADF if self._number < 0 else errno.ENOTCONN)
        return self.connection

    def _real_close(self) -> None:
        """Finish `close`, unless the garbage collector calls it in a thread outside the run."""
        if self._number >= 0 and (has_turn() or self.process.is_dead):
            in_loop(self._release)

    def _release(self) -> None:
        self.process.descriptors.pop(self._number, None)  # The end of a run removes all of them.
        self._number = -1
        if self.process.ports.get(self._address[1]) is self:
            del self.process.ports[self._address[1]]
        if not self.process.is_dead:
            for connection in filter(None, [self.connection, *(self._backlog or ())]):
                connection.close()
            self.process.wake()

    # ------------------------------------------------------------------ connecting

    def bind(self, address: Any, /) -> None:
        host = resolve(address[0])
        port = address[1]
        ports = self.process.ports
        if host not in (ANY, LOOPBACK, self.process.address):
            raise error_of(errno.EADDRNOTAVAIL)
        if port in ports:
            raise error_of(errno.EADDRINUSE)
        while not port or port in ports:
            port = self.process.draw.choice(EPHEMERAL_PORTS)
        self._address = (host, port)
        ports[port] = self

    def listen(self, backlog: int = 0, /) -> None:
        if not self._address[1]:
            self.bind(self._address)
        self._backlog = self._backlog or deque()
        self.process.host.has_listened = True
        self.process.host.listened_ports.add(self._address[1])
        self.process.errors.incidents.on_listening(
            self.process.name, self._address[1], self.process.world.now_ns()
        )

    def accept(self) -> tuple[ProgramSocket, Address]:
        return self._perform("accept", EVENT_READ, self._accept)

    def _accept(self) -> tuple[ProgramSocket, Address]:
        if self._backlog is None or self._number < 0:
            raise error_of(errno.EBADF if self._number < 0 else errno.EINVAL)
        if not self._backlog:
            raise error_of(errno.EAGAIN)
        accepted = ProgramSocket()
        accepted.connection = self._backlog.popleft()
        accepted._options = accepted.connection.options
        return accepted, accepted.connection.other.address

    def connect(self, address: Any, /) -> None:
        dial = self._way_to(address[0], address[1])
        if not self._address[1]:
            self.bind(self._address)
        self._is_connecting = True
        may_wait = self._timeout == 0 and self.process.wait_for_server is not None
        seconds = seconds_to_timeout() if may_wait else self._timeout or math.inf
        in_loop(partial(self.process.spawn, partial(dial, seconds)))
        if self._timeout == 0:
            raise error_of(errno.EINPROGRESS)
        try:
            self._wait("connect", EVENT_WRITE)
        except BaseException as error:
            if not isinstance(error, OSError):  # `create_connection` closes only after an `OSError`.
                self.close()
            raise
        if self._error:
            raise error_of(self._error)

    def _way_to(self, name: Any, port: int) -> Callable[[float], Awaitable[None]]:
        """Return the function that connects to a simulated server, or to an allowed real one."""
        process = self.process
        host = simulated_addresses(process).get(name)
        is_simulated = host is not None and (host != LOOPBACK or port in process.host.listened_ports)
        if not is_simulated and real_servers.is_allowed(process, name, port):
            return partial(self._dial_real, name, port)
        host = resolve(name)
        if_real = IF_REAL.format(f"{name}:{port}")
        if host not in simulated_addresses(process):
            refuse(f"connects to port {port} of the real server {name!r}", f"{USE_A_FAKE}. {if_real}")
        if host == LOOPBACK and port not in process.ports:
            act = f"connects to port {port} of localhost, which is its own simulated host,"
            for peer in (each for each in process.peers.values() if each.is_service and port in each.ports):
                refuse(act, f"connect to the host {peer.name!r}")
            if process.is_without_hosts and port not in process.listened_ports:
                refuse(act, f"{USE_A_HOST}. {if_real}")
        return partial(self._dial, host, port)

    async def _dial_real(self, host: str, port: int, _: float) -> None:
        process = self.process
        self._is_connecting = False
        process.wake()
        if self._number < 0:
            return
        near = Connection(process, (process.address, self._address[1]), self._options)
        try:
            server = real_servers.RealServer(near, (host, port))
        except OSError as error:
            self._error = error.errno or errno.ETIMEDOUT
        else:
            self.connection = near
            await server.copy()

    def connect_ex(self, address: Any, /) -> int:
        try:
            ProgramSocket.connect(self, address)  # without the handshake of a subclass
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def _cannot_reach(self, name: str) -> bool:
        own = self.process.name
        peer = self.process.peers[name]
        cuts = self.process.world.cuts
        return bool(cuts[own, peer.name] or cuts[peer.name, own]) or peer.computer.is_silent

    async def _dial(self, host: str, port: int, seconds: float) -> None:
        process = self.process
        name = next((each.name for each in process.peers.values() if each.address == host), process.name)
        deadline = process.world.seconds() + seconds
        process.contacted.add(name)
        process.errors.incidents.on_dialed(name, port, process.world.now_ns())
        await trio.sleep(packet_seconds(process.world, process.draw))
        while self._number >= 0 and self._cannot_reach(name):  # noqa: ASYNC110
            await trio.sleep(RETRANSMIT_SECONDS)
        if process.wait_for_server is not None:
            await process.wait_for_server(name, port, deadline, lambda: self._number >= 0)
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
            address = LOOPBACK if host == LOOPBACK else process.address, self._address[1]
            near = Connection(process, address, self._options)
            near.other = Connection(listener.process, (host, port), {**listener._options})
            near.other.other = near
            self.connection = near
            listener._backlog.append(near.other)
            listener.process.wake()
        self._is_connecting = False
        process.wake()

    # ------------------------------------------------------------------ sending and receiving

    def send(self, data: Any, flags: int = 0, /) -> int:
        part = bytes(memoryview(data).cast("B")[:WINDOW_BYTES]) if len(data) else b""
        was_dead = self.process.is_dead
        if self.connection is not None:
            self.connection.note_line()
            self.connection.note_http(part)
        sent = self._perform("send", EVENT_WRITE, lambda: self._established().send(part), flags)
        if self.process.is_dead and not was_dead:
            die()
        return sent

    def sendmsg(self, buffers: Iterable[Any], *_: Any) -> int:
        return self.send(b"".join(buffers))

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        rest = memoryview(bytes(data))
        while rest:
            rest = rest[self.send(rest, flags) :]

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        def receive() -> bytes:
            return self._established().receive_nowait(size, peeks=bool(flags & socket.MSG_PEEK))

        return self._perform("recv", EVENT_READ, receive, flags)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        data = self.recv(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def shutdown(self, how: int, /) -> None:
        connection = self._unbroken()
        if how != socket.SHUT_RD:
            in_loop(connection.send_eof)
        if how != socket.SHUT_WR:
            in_loop(connection.stop_reading)

    sendto, recvfrom, recvfrom_into = map(_unsupported, ("sendto", "recvfrom", "recvfrom_into"))
    recvmsg, recvmsg_into, sendfile = map(_unsupported, ("recvmsg", "recvmsg_into", "sendfile"))
    dup = _unsupported("dup")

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

    def _perform[T](self, what: str, event: int, call: Callable[[], T], flags: int = 0) -> T:
        if unknown := flags & ~KNOWN_FLAGS:
            name = socket.MsgFlag(unknown).name or unknown
            refuse(f"passes {name} to {what}, which is not simulated,", "leave that flag out")
        if self._timeout != 0 and not flags & socket.MSG_DONTWAIT:
            self._wait(what, event)
        else:
            count_call(POLLS)
        return in_loop(call)

    def _wait(self, what: str, event: int) -> None:
        if not self.block_until(event, f"socket.{what}", self._timeout):
            raise TimeoutError("timed out")

    def block_until(self, events: int, what: str, seconds: float | None) -> bool:
        """Let a thread wait for one of these events, and return whether it came in time."""
        return block_for(what, partial(self.wait, events), seconds)


def socket_pair(_: int | None = None, type: int = socket.SOCK_STREAM, proto: int = 0) -> tuple[Any, Any]:  # noqa: A002
    """Replace `socket.socketpair` by a local connection, which no network fault breaks."""
    one = ProgramSocket(-1, type, proto)
    other = ProgramSocket(-1, type, proto)
    near, far = (Connection(here(), UNNAMED, {**DEFAULTS}) for _ in range(2))
    near.other = far
    far.other = near
    one.connection = near
    other.connection = far
    return one, other


Waitable: TypeAlias = ProgramSocket | PipeEnd


def waitable_of(process: ProgramProcess, file: Any) -> Waitable:
    """Return the simulated socket or pipe for a descriptor, or for an object with `fileno`."""
    number = file if isinstance(file, int) else file.fileno()
    if number < 0:
        raise ValueError(f"file descriptor cannot be a negative integer ({number})")
    found = process.descriptors.get(number)
    if found is None and number >= FIRST_DESCRIPTOR:
        raise error_of(errno.EBADF)
    if not isinstance(found, ProgramSocket | PipeEnd):
        refuse("waits for a real file descriptor", USE_A_FAKE)
    return found
