"""Stops a program that gets past the replaced functions to a real file or a real server.

Python raises an audit event in C before it changes a file, connects or looks up a name, by whatever
name or class the call has come. The hook that receives these events cannot be removed. It does
nothing unless the caller is a program, or the cleanup of what a program has left behind. It also
hides /dev/tty. Sending and starting a thread raise no event, so their replacements call `CHECKS`.
"""

from __future__ import annotations

import atexit
import ipaddress
import os
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from functools import cache, partial
from threading import get_ident
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import parse_qsl, unquote, urlsplit

from quorker_sim.framework.programs.disk import terminal
from quorker_sim.framework.programs.disk.files import CHANGING, STREAMS
from quorker_sim.framework.programs.disk.turns import TURNS
from quorker_sim.framework.programs.processes.process import ProgramProcess, current, here, refuse
from quorker_transport.machine import running_on

T = TypeVar("T")
OF_ONE_PATH: Final = "chflags chmod chown mkdir remove removexattr rmdir setxattr truncate utime"
PATHS: Final = {
    **{f"os.{name}": (0,) for name in OF_ONE_PATH.split()},
    **dict.fromkeys(("open", "sqlite3.connect"), (0,)),
    **dict.fromkeys(("os.link", "os.rename"), (0, 1)),
    "os.symlink": (1,),
}
"""Says, for each audit event that changes files, which of its arguments they are."""
CONNECTING: Final = ("socket.connect", "socket.sendto", "socket.sendmsg")
REVERSE_LOOKUPS: Final = ("socket.gethostbyaddr", "socket.getnameinfo")
LOOKING_UP: Final = ("socket.getaddrinfo", "socket.gethostbyname", *REVERSE_LOOKUPS)
STARTING: Final = ("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.exec")
REMEDY: Final = (
    "call open, sqlite3.connect or the function of os or socket by its name; a class such as "
    "sqlite3.Connection, or a function that was stored before the run, is not simulated"
)
WRITER_OF_BYTECODE: Final = "<frozen importlib._bootstrap_external>"


class Effect(NamedTuple):
    """Describes what a call is about to do to the real machine. Its text follows "kept from"."""

    verb: str
    doing: str
    target: str
    path: str = ""  # if it changes a file

    def __str__(self) -> str:
        return f"{self.doing} {self.target}"


def _reaching(target: str) -> Effect:
    return Effect("reach", "reaching", target)


collecting: Final[set[int]] = set()
"""Holds the thread that collects the garbage of a setup. The collector can interrupt the change of
a context variable, so it must not set one."""
_on_change: Final = ContextVar[Callable[[Effect], None] | None](
    "on an effect on the real machine", default=None
)
_importer: Final = ContextVar[ProgramProcess | None]("the importer of a shared module", default=None)


class ChangeRefused(BaseException):
    """Ends the cleanup of a program. It is no `Exception`, so that nothing tries another way."""


@cache
def install() -> None:
    events = frozenset((*PATHS, *CONNECTING, *LOOKING_UP, *STARTING))
    is_finalizing = sys.is_finalizing  # The hook outlives this module.

    def hook(event: str, args: tuple[Any, ...]) -> None:
        if event in events and not is_finalizing():
            _on_event(event, args)

    sys.addaudithook(hook)


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    process = current() or TURNS.process_of_thread()
    if event == "open" and (process or _importer.get()) and terminal.leads_to_terminal(args[0]):
        terminal.fail_to_open(args[0])
    if event in STARTING and _importer.get():
        return  # Many libraries ask other programs for paths and versions.
    if (react := _reaction(process)) is not None and (effects := _effects(event, args)):
        caller = sys._getframe(1).f_back  # pyright: ignore[reportPrivateUsage]
        writes_bytecode = caller is not None and caller.f_code.co_filename == WRITER_OF_BYTECODE
        for effect in effects:
            if not (writes_bytecode and _is_in_bytecode_cache(effect.path)):
                react(effect)


def _check_sending(sock: Any) -> None:
    """Guard a real connection like a new one. A socket pair has no address, and is exempt."""
    if (react := _reaction(TURNS.process_of_thread())) is not None:
        try:
            address = sock.getpeername()
        except OSError:
            return
        if address:
            react(_reaching(f"the real address {address!r}"))


def _check_thread(_: object) -> None:
    """Keep a finalizer from starting a thread, into which the guard would not follow it."""
    if responsible_process() is None and (react := _reaction(None)) is not None:
        react(Effect("start", "starting", "a real thread"))


def _check_lookup(host: object) -> None:
    """Stop a lookup before its audit event, which an earlier hook of the test would get first."""
    _on_event("socket.getaddrinfo", (host,))


CHECKS: Final[dict[str, Callable[[Any], None]]] = {
    **dict.fromkeys(("socket:getaddrinfo", "socket:gethostbyname", "socket:gethostbyname_ex"), _check_lookup),
    **dict.fromkeys(("socket:socket.send", "socket:socket.sendall", "ssl:SSLSocket.send"), _check_sending),
    **dict.fromkeys(("socket:socket.sendmsg", "ssl:SSLSocket.write"), _check_sending),
    **dict.fromkeys(
        ("threading:Thread.start", "concurrent.futures.thread:ThreadPoolExecutor.submit"), _check_thread
    ),
}
"""Holds the checks by MODULE:NAME. Each gets the first argument, unless a program calls."""


def _reaction(process: ProgramProcess | None) -> Callable[[Effect], None] | None:
    if process is not None:
        return partial(_stop_program, process)
    return _end_finalizer if get_ident() in collecting else _on_change.get()


def _end_finalizer(effect: Effect) -> None:
    raise ChangeRefused(effect)


def _effects(event: str, args: tuple[Any, ...]) -> list[Effect]:
    if event in STARTING:
        return [Effect("start", "starting", "a real process")]
    if event in LOOKING_UP:
        asks_server = args[0] and (event in REVERSE_LOOKUPS or not _is_address(args[0]))
        return [Effect("look up", "looking up", f"the real host {args[0]!r}")] if asks_server else []
    if event in CONNECTING:
        return [_reaching(f"the real address {args[1]!r}")] if args[1] else []
    paths = _changed_paths(event, args)
    return [Effect("change", "changing", f"the real file {path!r}", path) for path in paths]


def _is_address(host: object) -> bool:
    try:
        ipaddress.ip_address(str(host))
    except ValueError:
        return False
    return True


def _is_in_bytecode_cache(path: str) -> bool:
    return "__pycache__" in path or (sys.pycache_prefix is not None and path.startswith(sys.pycache_prefix))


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


def _stop_program(process: ProgramProcess, effect: Effect) -> None:
    if os.path.normpath(effect.path).startswith(f"{process.site.scratch}/"):
        return
    if current() is not None and not process.site.is_over:
        refuse(f"would {effect.verb} {effect.target}", REMEDY)
    text = (
        f"{process.name} was kept from {effect} in code that is not simulated, such "
        "as an empty contextvars.Context: use contextvars.copy_context instead"
    )
    process.errors.evidence.suspicions.setdefault("real file" if effect.path else "real server", text)
    raise PermissionError(text)


def responsible_process() -> ProgramProcess | None:
    """Return the process for which the caller works, even outside the simulation."""
    return current() or _importer.get() or TURNS.process_of_thread()


def stop_unsimulated_code(target: str) -> None:
    """Keep the caller from reaching `target` if it works for a program outside the simulation: in
    the import of a shared module, in an empty context, or in a finalizer at the end of the run."""
    if (process := _importer.get()) is not None and not process.site.is_over:
        place = "while it imports a shared module"
        remedy = "name the program by its file, and an installed package in `own_packages`"
    elif (process := TURNS.process_of_thread()) is not None:
        place = "in an empty contextvars.Context"
        remedy = "use contextvars.copy_context instead"
    elif (react := _reaction(None)) is not None:
        react(_reaching(target))
        raise ChangeRefused(target)
    else:
        return
    with running_on(process.machine):
        refuse(f"would reach {target} {place}", remedy)


# ---------------------------------------------------------------------- shared modules


def outside(call: Callable[..., T], /, *args: Any, **named: Any) -> T:
    """Make a call for a program outside the simulation, and warn if it changes a real file or uses
    the network. A library that is imported there serves the test too, and may need both."""
    process = here()
    before = dict[str, object]()

    def warn(kind: str, deed: str) -> None:
        text = (
            f"a shared module {deed} while {process.name} imported it: name the program by its file, and "
            "an installed package in `own_packages`, or import it before the run"
        )
        process.errors.evidence.suspicions.setdefault(kind, text)

    def note(effect: Effect) -> None:
        if effect.path:
            before.setdefault(effect.path, _version_of(effect.path))
        else:
            warn("network in import", f"was {effect}")

    def run() -> T:
        _on_change.set(note)
        _importer.set(process)
        try:
            return call(*args, **named)
        finally:
            for path in (path for path, old in [*before.items()] if _version_of(path) != old):
                if not _is_in_bytecode_cache(path):
                    warn("import", f"has changed the real file {path!r}")

    def register_at_exit(function: Any, /, *given: Any, **keywords: Any) -> Any:
        # Another thread of the test may call this, and so may the module after its import.
        register(_ExitHandler(function) if _on_change.get() is note else function, *given, **keywords)
        return function

    module: Any = atexit
    register, module.register = module.register, register_at_exit
    try:
        with TURNS.given_to(None):
            return Context().run(run)
    finally:
        module.register = register


def _version_of(path: str) -> object:
    with suppress(OSError, ValueError):
        status = os.stat(path)
        return status.st_ino, status.st_size, status.st_ctime_ns
    return None


# ---------------------------------------------------------------------- after the run


@contextmanager
def refusing_real_changes(note: Callable[[Effect], object]) -> Generator[None]:
    """Raise `ChangeRefused` in the block just before an effect on the real machine, and pass that
    to `note`. Other threads are not affected."""

    def end(effect: Effect) -> None:
        note(effect)
        raise ChangeRefused(effect)

    token = _on_change.set(end)
    try:
        yield
    finally:
        _on_change.reset(token)


def allow_real_changes() -> None:
    """Exempt the calling task, and the tasks that it starts, from `refusing_real_changes`."""
    _on_change.set(None)


@contextmanager
def ending_at_real_change(note: Callable[[Effect], object] = str) -> Generator[None]:
    """End the block, or a finalizer in it, just before an effect on the real machine."""
    with refusing_real_changes(note), suppress(ChangeRefused):
        yield


class _ExitHandler:
    """Wraps the exit handler of a shared module that a program has imported. The module holds the
    program's paths and data by then, as loguru does, which removes old logs at the exit."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function

    def __eq__(self, other: object) -> bool:
        return self._function == other  # for `atexit.unregister`

    def __hash__(self) -> int:
        return hash(self._function)

    def __call__(self, /, *args: Any, **named: Any) -> None:
        with ending_at_real_change(self._warn):
            self._function(*args, **named)

    def _warn(self, effect: Effect) -> None:
        sys.stderr.write(
            f"quorker: an exit handler was kept from {effect}, because a simulated "
            f"program imported its module: name the program by its file, and the library in `own_packages`, "
            "or import the module before the run if your test needs its cleanup\n"
        )
