"""Says which calls have an effect on the real machine, and which effects `allow_real` permits.

Python raises an audit event in C before it changes a file, connects, looks up a name or starts a
process, by whatever name or class the call has come. All simulations, and `@survives`, judge these
events here. So this module needs no simpy, and works on Windows.
"""

import ipaddress
import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from socket import getaddrinfo
from traceback import walk_stack
from typing import Any, Final, NamedTuple, TypeAlias, cast
from urllib.parse import parse_qsl, unquote, urlsplit

from quorker.isolation import is_of_simulator
from quorker_core.errors import InvalidInput

RealThings: TypeAlias = Sequence[str | os.PathLike[str]]
"""Names servers as "host:port" or "host", and files or folders as `Path`s or absolute paths."""
Server: TypeAlias = tuple[str, int | None]
"""Holds a host and a port. None stands for every port."""

CHANGING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
STREAMS: Final = (os.devnull, "/dev/stdout", "/dev/stderr")
OF_ONE_PATH: Final = "chflags chmod chown mkdir remove removexattr rmdir setxattr truncate utime"
PATHS: Final = {
    **{f"os.{name}": (0,) for name in OF_ONE_PATH.split()},
    **dict.fromkeys(("open", "sqlite3.connect"), (0,)),
    **dict.fromkeys(("os.link", "os.rename"), (0, 1)),
    **dict.fromkeys(("os.symlink", "_winapi.CopyFile2", "_winapi.CreateJunction"), (1,)),
}
"""Says, for each audit event that changes files, which of its arguments they are."""
CONNECTING: Final = ("socket.connect", "socket.sendto", "socket.sendmsg")
REVERSE_LOOKUPS: Final = ("socket.gethostbyaddr", "socket.getnameinfo")
LOOKING_UP: Final = ("socket.getaddrinfo", "socket.gethostbyname", *REVERSE_LOOKUPS)
STARTING: Final = (
    *("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty", "os.exec"),
    *("os.spawn", "os.startfile", "_winapi.CreateProcess"),  # of Windows
)
PROGRAM_AT: Final = {"os.posix_spawn": 0, "os.exec": 0, "os.spawn": 1, "os.startfile": 0}
EVENTS: Final = frozenset((*PATHS, *CONNECTING, *LOOKING_UP, *STARTING))
WRITERS_OF_BYTECODE: Final = ("importlib._bootstrap_external", "_pytest.assertion.rewrite")
LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


class Effect(NamedTuple):
    """Describes what a call is about to do to the real machine. Its text follows "kept from"."""

    verb: str
    doing: str
    target: str
    path: str = ""  # if it changes a file
    address: Any = None  # if it reaches a server: a host and a port, or the path of a Unix socket
    database: str = ""  # on that server, if the driver tells
    program: str = ""  # if it starts a process with another program

    def __str__(self) -> str:
        return f"{self.doing} {self.target}"


STARTING_PROCESS: Final = Effect("start", "starting", "a real process")


def reaching(address: Any) -> Effect:
    """Return the effect of a connection to the address of a socket."""
    return Effect("reach", "reaching", f"the real address {address!r}", address=address)


def starting(event: str, args: tuple[Any, ...]) -> Effect:
    """Return the effect of an audit event that starts a process."""
    if event == "os.system":
        program = os.environ.get("COMSPEC", "/bin/sh")
    elif event == "subprocess.Popen":
        program = args[0] or shlex.split(args[1], posix=False)[0].strip('"')  # Windows has only the line.
    elif event in PROGRAM_AT:
        program = args[PROGRAM_AT[event]]
    else:
        return STARTING_PROCESS
    return STARTING_PROCESS._replace(program=os.fsdecode(program))


def changing(path: str) -> Effect:
    return Effect("change", "changing", f"the real file {path!r}", path)


def remedy_for(effect: Effect, advice: str) -> str:
    """Return the advice, followed by the option that would allow the effect, if there is one."""
    address = effect.address
    if isinstance(address, tuple):
        host, port = cast("tuple[object, object]", address[:2])
        name = host.decode() if isinstance(host, bytes) else str(host)
        entry = f"[{name}]" if ":" in name else name
        entry += f":{port}" if port else ""
    elif effect.path or address:
        entry = os.path.abspath(effect.path or os.fsdecode(address))
    else:
        return advice
    return f"{advice}, or pass allow_real=[{entry!r}] if every run may really use it"


def effects_of(event: str, args: tuple[Any, ...]) -> list[Effect]:
    """Return the effects of one of the `EVENTS`. Reading and caching bytecode have none."""
    if event in STARTING:
        return [starting(event, args)]
    if event in LOOKING_UP:
        host = args[0][0] if isinstance(args[0], tuple) else args[0]  # pyright: ignore[reportUnknownVariableType]
        if not host or (event not in REVERSE_LOOKUPS and _is_address(cast("object", host))):
            return []
        return [Effect("look up", "looking up", f"the real host {args[0]!r}", address=(host, None))]
    if event in CONNECTING:
        return [reaching(args[1])] if args[1] else []
    return [changing(path) for path in _changed_paths(event, args) if not _caches_bytecode(path)]


def effects_of_sending(sock: Any) -> list[Effect]:
    """Return the effect of sending on a connection, which raises no audit event. A socket pair has
    no address, and so no effect."""
    try:
        address = sock.getpeername()
    except OSError:
        return []
    return [reaching(address)] if address else []


def _is_address(host: object) -> bool:
    try:
        ipaddress.ip_address(host.decode() if isinstance(host, bytes) else str(host))
    except ValueError:
        return False
    return True


def is_in_bytecode_cache(path: str) -> bool:
    return "__pycache__" in path or (sys.pycache_prefix is not None and path.startswith(sys.pycache_prefix))


def _caches_bytecode(path: str) -> bool:
    if not is_in_bytecode_cache(path):
        return False
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(sys._getframe()))  # pyright: ignore[reportPrivateUsage]
    callers = (name for name in modules if name != "os" and not is_of_simulator(name))
    return next(callers, "") in WRITERS_OF_BYTECODE


def _changed_paths(event: str, args: tuple[Any, ...]) -> list[str]:
    if event in ("open", "os.truncate") and isinstance(args[0], int):
        return []  # Only code outside the simulation can have opened it for writing.
    paths = [str(args[at]) if isinstance(args[at], int) else os.fsdecode(args[at]) for at in PATHS[event]]
    if event == "open" and (not args[2] & CHANGING or paths[0] in STREAMS):
        return []
    return _files_of_database(paths[0]) if event == "sqlite3.connect" else paths


def _files_of_database(path: str) -> list[str]:
    if path.startswith("file:"):
        uri = urlsplit(path)
        path = "" if dict(parse_qsl(uri.query)).get("mode") in ("memory", "ro") else unquote(uri.path)
    return [] if path in ("", ":memory:") else [path]


# ---------------------------------------------------------------------- what may be real


@dataclass(frozen=True, slots=True)
class AllowedReal:
    """Holds the servers, files and folders that `allow_real` names. The paths are resolved."""

    servers: tuple[Server, ...] = ()
    paths: tuple[str, ...] = ()
    _resolved: set[Server] = field(default_factory=set[Server], compare=False, repr=False)

    @classmethod
    def read(cls, given: RealThings) -> AllowedReal:
        """Return what the user's `allow_real` names. Raises `InvalidInput`."""
        if type(given) not in (list, tuple, set, frozenset):
            raise InvalidInput(f"allow_real is {given!r}: pass a list, such as [{given!r}]")
        paths = [os.path.realpath(each) for each in given if _is_path(each)]
        servers = [_server_of(each) for each in given if not _is_path(each)]
        return cls(tuple(servers), tuple(paths))

    def allows(self, effect: Effect) -> bool:
        address = effect.address
        if isinstance(address, tuple):
            return self.allows_server(*cast("tuple[Any, Any]", address[:2]))
        path = effect.path or address
        return bool(path) and self.allows_path(os.fsdecode(path))

    def allows_path(self, path: str) -> bool:
        """Return whether this is an allowed file, or lies in an allowed folder."""
        if not self.paths or "\0" in path:
            return False
        return any(map(Path(os.path.realpath(path)).is_relative_to, self.paths))

    def allows_server(self, host: str | bytes, port: int | None) -> bool:
        """Return whether this name or address is allowed. Without a port, any port will do."""
        name = plain_host(host.decode() if isinstance(host, bytes) else str(host))
        if _is_among(name, port, (*self.servers, *self._resolved)):
            return True
        if _is_address(name) or name in LOOPBACK:
            self._resolve(port)
        return _is_among(name, port, tuple(self._resolved))

    def _resolve(self, wanted: int | None) -> None:
        """Look up the allowed names, because a program connects to their addresses."""
        for name, port in self.servers:
            if port in (None, wanted) and name not in LOOPBACK and not _is_address(name):
                with suppress(OSError):
                    found = getaddrinfo(name, None)
                    self._resolved.update((plain_host(str(each[4][0])), port) for each in found)


NOTHING_REAL: Final = AllowedReal()


def _is_among(name: str, port: int | None, servers: Sequence[Server]) -> bool:
    return any(host == name and (port is None or allowed in (None, port)) for host, allowed in servers)


def plain_host(host: str) -> str:
    """Give the loopback one name, because a client of "localhost" tries both of its addresses."""
    return LOOPBACK[0] if host.lower() in LOOPBACK else host.lower()


def _is_path(given: object) -> bool:
    if isinstance(given, str):
        return given.startswith("/") or Path(given).is_absolute()
    return isinstance(given, os.PathLike)


def _server_of(given: object) -> Server:
    if isinstance(given, str) and _is_address(given):
        return plain_host(given), None
    if isinstance(given, str) and not {*given} & {*"/\\@?#* "}:
        with suppress(ValueError):
            parts = urlsplit(f"//{given}")
            if parts.hostname:
                return plain_host(parts.hostname), parts.port
    raise InvalidInput(
        f'allow_real has {given!r}: name a server as "host:port" or "host", and a file or a folder by a '
        "Path or an absolute path"
    )
