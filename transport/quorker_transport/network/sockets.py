"""Opens and dials TCP sockets, and the unix socket in a member's data directory.

The file mode of the unix socket is its authentication. The path of a unix socket has at most 107
bytes, or 103 on macOS: under a longer path, the socket is in a private temporary directory, and a
file in the data directory names it.
"""

import errno
import os
import shutil
import socket
import sys
import tempfile
import weakref
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import trio

from quorker_core.errors import ConfigurationError
from quorker_transport.forks import call_in_forked_child
from quorker_transport.machine import this_machine
from quorker_transport.network.endpoint import Endpoint
from quorker_transport.systems import refuse_windows
from quorker_transport.threads import in_thread, look_up_in_own_threads

BACKLOG: Final = 256
LOOKUP_SECONDS: Final = 25.0
"""glibc waits 5 seconds for a silent name server, and does so again for each search domain. A
lookup that began anew after that time would never reach the next server."""
CONNECT_SECONDS: Final = 5.0  # for all addresses of a host together, after the lookup
NEXT_HOST_SECONDS: Final = 0.25  # an address has this head start on the next one, as in trio
CHECK_NAME_SERVERS: Final = "check the name servers of this machine"
UNIX_PATH_MAX: Final = 107 if sys.platform == "linux" else 103
UNIX_NAME: Final = "quorker.sock"
POINTER_NAME: Final = "quorker.sock.path"
_NEW: Final = ".new"
_PRIVATE_PREFIX: Final = "quorker-"
_open_here: weakref.WeakSet[trio.socket.SocketType] = weakref.WeakSet()


def keep_from_children(sock: trio.socket.SocketType) -> None:
    """Have forked children close this socket, because they would otherwise keep its port or
    connection open."""
    _open_here.add(sock)


def _let_go_in_child() -> None:
    for sock in list(_open_here):
        if sock.fileno() >= 0:
            os.close(sock.detach())
    _open_here.clear()


call_in_forked_child(_let_go_in_child)


async def open_tcp(endpoint: Endpoint) -> tuple[Endpoint, Sequence[trio.abc.Listener[trio.abc.Stream]]]:
    """Listen on `endpoint`. Return the endpoint with its actual port, and the listeners. Raises
    `ConfigurationError`."""
    if devices := this_machine().devices:
        return endpoint, devices.listen(endpoint.port)
    listeners: list[trio.SocketListener] = []
    port = endpoint.port
    for host in endpoint.bind_hosts:
        try:
            opened = await trio.open_tcp_listeners(port, host=host, backlog=BACKLOG)
        except OSError as error:
            if listeners:  # some machines have no IPv6
                continue
            raise ConfigurationError(f"cannot listen on {endpoint}: {_explained(error)}") from error
        listeners += opened
        for listener in opened:
            keep_from_children(listener.socket)
        port = int(opened[0].socket.getsockname()[1])
    return Endpoint(endpoint.host, port), listeners


def _explained(error: OSError) -> str:
    match error.errno:
        case errno.EADDRINUSE:
            return "another process listens there: stop it, or choose another port"
        case errno.EADDRNOTAVAIL:
            return "this machine has no such address"
        case _:
            return str(error)


@contextmanager
def unix_socket_path(data_dir: Path) -> Generator[Path]:
    """Yield the path of the socket for `data_dir`, removed afterwards.

    The caller holds the lock of the directory, so an existing socket was left by a dead process.
    """
    path = data_dir / UNIX_NAME
    pointer = data_dir / POINTER_NAME
    private: str | None = None
    _remove_private(pointer)
    if not _has_room(data_dir):
        private = _private_directory()
        path = Path(private) / UNIX_NAME
        pointer.write_bytes(os.fsencode(path))
    try:
        yield path
    finally:
        _remove_at_stop(path)
        if private is not None:
            _remove_at_stop(pointer)
            shutil.rmtree(private, ignore_errors=True)


def _remove_at_stop(path: Path) -> None:
    """Remove a file if that is possible. An error would hide why the member stops, and the next
    start replaces the file anyway."""
    with suppress(OSError):
        path.unlink()


def _has_room(directory: Path) -> bool:
    return len(os.fsencode(directory / UNIX_NAME)) + len(_NEW) <= UNIX_PATH_MAX


def _private_directory() -> str:
    """Create a directory with mode 0700 in TMPDIR, or in /tmp if the path of TMPDIR is too long."""
    private = tempfile.mkdtemp(prefix=_PRIVATE_PREFIX)
    if _has_room(Path(private)):
        return private
    os.rmdir(private)
    return tempfile.mkdtemp(prefix=_PRIVATE_PREFIX, dir="/tmp")


@contextmanager
def own_socket_path(path: Path) -> Generator[Path]:
    """Yield a socket path that the user chose, and remove the socket afterwards. Raises
    `ConfigurationError` if the path is in use."""
    if path.is_socket():
        with socket.socket(socket.AF_UNIX) as probe, suppress(OSError):
            probe.connect(str(path))
            raise ConfigurationError(f"cannot listen on {path}: another process listens there")
    elif path.exists():
        raise ConfigurationError(f"cannot listen on {path}: it exists, and is no socket")
    try:
        yield path
    finally:
        _remove_at_stop(path)


def _remove_private(pointer: Path) -> None:
    """Remove the socket of a killed process."""
    with suppress(OSError):
        directory = Path(os.fsdecode(pointer.read_bytes())).parent
        pointer.unlink()
        if directory.name.startswith(_PRIVATE_PREFIX):
            (directory / UNIX_NAME).unlink(missing_ok=True)
            directory.rmdir()


def find_unix_socket(data_dir: Path) -> Path | None:
    """Return the socket of this directory, None if there is none. Its process may be dead."""
    path = data_dir / UNIX_NAME
    if path.is_socket():
        return path
    with suppress(OSError):
        pointed = Path(os.fsdecode((data_dir / POINTER_NAME).read_bytes()))
        return pointed if pointed.is_socket() else None
    return None


async def open_unix(path: Path) -> trio.SocketListener:
    """Listen on `path`, for this user only. Raises `ConfigurationError`."""
    fresh = path.with_name(path.name + _NEW)
    unbound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock = trio.socket.from_stdlib_socket(unbound)
    try:
        fresh.unlink(missing_ok=True)
        # Trio's own `bind` would use the program's thread pool, which may be busy.
        await in_thread(unbound.bind, str(fresh))
        fresh.chmod(0o600)
        sock.listen(BACKLOG)
        fresh.replace(path)  # renamed last, so that no client connects before the mode is set
    except OSError as error:
        sock.close()
        raise ConfigurationError(f"cannot listen on {path}: {error}") from error
    keep_from_children(sock)
    return trio.SocketListener(sock)


def _socket_at(path: Path) -> Path:
    if not path.is_dir():
        return path
    found = find_unix_socket(path)
    if found is None:
        raise FileNotFoundError(errno.ENOENT, "no member has a socket for this directory", str(path))
    return found


async def dial_unix(path: Path) -> trio.SocketStream:
    """Connect to a socket, or to the one of a data directory. Raises OSError."""
    refuse_windows(f"the address unix:{path}", "give the member's host:port instead")
    path = _socket_at(path)
    if len(os.fsencode(path)) > UNIX_PATH_MAX:
        raise OSError(
            errno.ENAMETOOLONG, f"the path of a unix socket has at most {UNIX_PATH_MAX} bytes", str(path)
        )
    with _connect_deadline():
        return await trio.open_unix_socket(path)


async def dial_tcp(endpoint: Endpoint) -> trio.abc.Stream:
    """Resolve the name, and connect to the first address that answers. Raises OSError."""
    return await connect_tcp(endpoint, await look_up(endpoint))


async def look_up(endpoint: Endpoint) -> list[str]:
    """Return the IP addresses of a host, in the order in which to try them. Raises OSError."""
    if this_machine().devices:
        return [endpoint.host]
    look_up_in_own_threads()
    with trio.move_on_after(LOOKUP_SECONDS):
        found = await trio.socket.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
        # The other address family comes second, in case the first has no route (RFC 6555, 5.4).
        other = [each for each in found if each[0] != found[0][0]]
        return list(dict.fromkeys(_host_in(each[4]) for each in (*found[:1], *other[:1], *found)))
    raise TimeoutError(f"the lookup of {endpoint.host} took over {LOOKUP_SECONDS:g} s: {CHECK_NAME_SERVERS}")


def _host_in(address: tuple[object, ...]) -> str:
    """Return the host of a socket address. A link-local IPv6 address keeps its interface."""
    match address:
        case (host, _, _, interface) if interface:
            return f"{host}%{interface}"
        case _:
            return str(address[0])


async def connect_tcp(endpoint: Endpoint, hosts: Sequence[str]) -> trio.abc.Stream:
    """Connect to the first of the `hosts` of `endpoint` that answers. Raises OSError."""
    with _connect_deadline():
        if devices := this_machine().devices:
            return await devices.dial(endpoint.port)
        return await _first_to_answer(endpoint, hosts)


@contextmanager
def _connect_deadline() -> Generator[None]:
    with trio.move_on_after(CONNECT_SECONDS) as scope:
        yield
    if scope.cancelled_caught:
        raise TimeoutError(f"no answer within {CONNECT_SECONDS} s")


async def _first_to_answer(endpoint: Endpoint, hosts: Sequence[str]) -> trio.SocketStream:
    """Do what `trio.open_tcp_stream` does after its lookup, which cannot have its own deadline."""
    streams: list[trio.SocketStream] = []
    errors: list[OSError] = []

    async def attempt(host: str, failed: trio.Event) -> None:
        try:
            streams.append(await trio.open_tcp_stream(host, endpoint.port))
        except OSError as error:
            errors.append(error)
            failed.set()
        else:
            nursery.cancel_scope.cancel()

    async def begin_attempts() -> None:
        for host in hosts:
            failed = trio.Event()
            nursery.start_soon(attempt, host, failed)
            with trio.move_on_after(NEXT_HOST_SECONDS):
                await failed.wait()

    try:
        async with trio.open_nursery() as nursery:
            await begin_attempts()
        if streams:
            return streams.pop(0)
    finally:
        for unused in streams:
            unused.socket.close()
    message = f"all attempts to connect to {endpoint} failed"
    raise OSError(message) from (ExceptionGroup(message, errors) if errors else None)
