"""Runs real TLS on simulated sockets, for `SSLContext.wrap_socket`.

An `SSLSocket` has two parts that are written in C: the socket that it inherits from, and an object
of OpenSSL that uses the socket's descriptor. A run replaces only these. The class gets a simulated
socket as its base, and OpenSSL works on memory buffers, as it does for asyncio. `_Channel` moves
the bytes between the two. So certificates and host names are verified as in production.
"""

import os
import socket
import ssl
import warnings
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final

from quorker_sim.programs.network.http_story import tell_plain_text
from quorker_sim.programs.network.sockets import ProgramSocket, refuse_real_socket
from quorker_sim.programs.processes.process import here
from quorker_transport.machine import REAL, running_on

HEADER_BYTES: Final = 5  # of a TLS record; the last two hold the size of its body
EARLY_DATE: Final = "System time is way off"


class _WrappedSocket(ProgramSocket):
    """Is the base of a simulated `SSLSocket`, which takes over the descriptor of a plain socket."""

    def __init__(self, *, fileno: int, **_: int) -> None:
        plain = here().descriptors.get(fileno)
        if not isinstance(plain, ProgramSocket):
            refuse_real_socket()
        self._take_over(plain)


class _Channel:
    """Stands in for OpenSSL's object of one connection, and does its I/O."""

    def __init__(self, context: Any, sock: ProgramSocket, *args: Any, **named: Any) -> None:
        self._socket = sock
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context._wrap_bio(self._incoming, self._outgoing, *args, **named)
        self._record = bytearray()  # what has arrived of the current record
        self._unsent = bytearray()
        self._interrupted = 0  # the size of a write that is encrypted already, and must be repeated
        if sock.connection is not None:
            sock.connection.start_tls()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._tls, name)

    def __setattr__(self, name: str, value: object) -> None:
        if name in ("context", "session"):
            setattr(self._tls, name, value)
        else:
            super().__setattr__(name, value)

    def do_handshake(self) -> None:
        wait = self._waiter("handshake")
        try:
            self._complete(self._tls.do_handshake, wait)
            self._flush(wait)
        except BaseException as error:
            # The timeout of a call interrupts `wrap_socket`, whose caller has no socket to close.
            if not isinstance(error, Exception):
                self._socket.close()
            raise

    def read(self, *args: Any) -> Any:
        result = self._complete(partial(self._tls.read, *args), self._waiter("read"))
        with suppress(OSError):  # A read may have finished the handshake.
            self._send()
        return result

    def write(self, data: Any) -> int:
        wait = self._waiter("write")
        process = self._socket.process
        size, self._interrupted = self._interrupted, 0
        if not size:
            size = self._complete(partial(self._tls.write, data), wait)
            process.errors.on_sent(process, bytes(data))
            tell_plain_text(process, self, bytes(data)[:size])
        try:
            self._flush(wait)
        except ssl.SSLWantWriteError, TimeoutError:
            self._interrupted = size
            raise
        return size

    def shutdown(self) -> ProgramSocket:
        wait = self._waiter("read")
        self._complete(self._tls.shutdown, wait)
        self._flush(wait)
        return self._socket

    def _waiter(self, operation: str) -> Callable[[int], None]:
        """Return a function that waits for events. All its calls share one timeout."""
        sock = self._socket
        timeout = sock.gettimeout()
        now = sock.process.world.seconds
        began = now()

        def wait(events: int) -> None:
            if timeout == 0 and events & EVENT_READ:
                raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "The operation did not complete (read)")
            if timeout == 0:
                raise ssl.SSLWantWriteError(
                    ssl.SSL_ERROR_WANT_WRITE, "The operation did not complete (write)"
                )
            left = None if timeout is None else max(began + timeout - now(), 0)
            if not sock.block_until(events, f"a TLS {operation}", left):
                raise TimeoutError(f"The {operation} operation timed out")

        return wait

    def _complete(self, call: Callable[[], Any], wait: Callable[[int], None]) -> Any:
        """Repeat a call of OpenSSL until it has the bytes that it needs."""
        while True:
            try:
                with suppress(ssl.SSLWantReadError):
                    return call()
            except ssl.SSLError:
                with suppress(OSError):  # An alert tells the peer what has failed.
                    self._send()
                raise
            is_sent = self._send()
            if not self._receive():
                wait(EVENT_READ if is_sent else EVENT_READ | EVENT_WRITE)

    def _flush(self, wait: Callable[[int], None]) -> None:
        while not self._send():
            wait(EVENT_WRITE)

    def _send(self) -> bool:
        """Send without waiting, and return whether nothing is left."""
        self._unsent += self._outgoing.read()
        try:
            while self._unsent:
                del self._unsent[: ProgramSocket.send(self._socket, self._unsent, socket.MSG_DONTWAIT)]
        except BlockingIOError:
            return False
        except OSError:
            self._unsent = bytearray()  # The program may still read the peer's last answer.
            raise
        return True

    def _receive(self) -> bool:
        """Receive without waiting, and return whether anything came. Like OpenSSL, leave the next
        record in the socket, where `select` finds it."""
        try:
            data = ProgramSocket.recv(self._socket, self._missing_bytes(), socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False
        self._incoming.write(data) if data else self._incoming.write_eof()
        self._record += data
        if not self._missing_bytes():
            self._record.clear()
        return True

    def _missing_bytes(self) -> int:
        has_header = len(self._record) >= HEADER_BYTES
        body = int.from_bytes(self._record[HEADER_BYTES - 2 : HEADER_BYTES]) if has_header else 0
        return HEADER_BYTES + body - len(self._record)


@cache
def _simulated_class(kind: type) -> type:
    return type(kind.__name__, (kind, _WrappedSocket), {})


def _new_socket(real: Any, kind: type, /, *_: object, **__: object) -> Any:
    return real(_simulated_class(kind))


def _new_channel(_: object, /, *args: Any, **named: Any) -> _Channel:
    return _Channel(*args, **named)


def _if_simulated(real: Any, sock: ssl.SSLSocket, /, *args: Any, **named: Any) -> Any:
    """Refuse a TLS connection from before the run, which OpenSSL would use unseen."""
    if not isinstance(sock, ProgramSocket):
        refuse_real_socket()
    return real(sock, *args, **named)


# ---------------------------------------------------------------------- certificates


def _for_openssl(path: Any) -> Any:
    """Return a real file with the content that the program sees at `path`."""
    content = _content_of(path)
    world = here().world
    with running_on(REAL):
        if content is None or content == _content_of(path):
            return path
        (copy := Path(world.scratch, f"{sha256(content).hexdigest()}.pem")).write_bytes(content)
        return copy


def _content_of(path: Any) -> bytes | None:
    with suppress(OSError, TypeError):  # The module `ssl` raises its own errors for such a path.
        return Path(os.fsdecode(path)).read_bytes()
    return None


def _load_chain(real: Any, context: Any, certfile: Any, keyfile: Any = None, password: Any = None) -> None:
    real(context, _for_openssl(certfile), _for_openssl(keyfile), password)


def _load_trusted(
    real: Any, context: Any, cafile: Any = None, capath: Any = None, cadata: Any = None
) -> None:
    real(context, _for_openssl(cafile), capath, cadata)


def _load_default_trusted(_: object, context: ssl.SSLContext) -> None:
    """Read `SSL_CERT_FILE` and `SSL_CERT_DIR` of the program, which OpenSSL does not see."""
    paths = ssl.get_default_verify_paths()
    with suppress(OSError):  # OpenSSL ignores a missing or invalid default too.
        context.load_verify_locations(os.environ.get(paths.openssl_cafile_env, paths.openssl_cafile))
    with suppress(OSError):
        context.load_verify_locations(capath=os.environ.get(paths.openssl_capath_env, paths.openssl_capath))


@contextmanager
def no_warning_of_the_date() -> Generator[None]:
    """Mute urllib3's warning that the simulated date is too early for certificates. OpenSSL checks
    them with the real date."""
    warnings.filterwarnings("ignore", EARLY_DATE)
    filters: Any = warnings.filters
    added = filters[0]
    try:
        yield
    finally:
        with suppress(ValueError):  # A program has reset the filters.
            filters.remove(added)


OF_TLS: Final[dict[str, Callable[..., Any]]] = {
    "ssl:SSLSocket.__new__": _new_socket,
    "ssl:SSLContext._wrap_socket": _new_channel,
    **{
        f"ssl:SSLSocket.{name}": _if_simulated for name in ("do_handshake", "read", "send", "unwrap", "write")
    },
    "ssl:SSLContext.load_cert_chain": _load_chain,
    "ssl:SSLContext.load_verify_locations": _load_trusted,
    "ssl:SSLContext.set_default_verify_paths": _load_default_trusted,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
