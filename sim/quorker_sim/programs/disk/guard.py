"""Stops a program that gets past the replaced functions to a real file or a real server.

This module listens to the audit hook of `quorker.isolation.guard`. It does nothing unless the
caller is a program, or the cleanup of what a program has left behind. It also hides /dev/tty.
Sending and starting a thread raise no audit event, so their replacements call `CHECKS`.
"""

import atexit
import os
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from functools import partial
from pathlib import Path
from socket import gethostname
from threading import get_ident
from typing import Any, Final

from quorker.isolation.effects import (
    LOOPBACK,
    STARTING,
    Effect,
    effects_of,
    effects_of_sending,
    is_in_bytecode_cache,
)
from quorker.isolation.guard import listen
from quorker_sim.programs.disk import terminal
from quorker_sim.programs.disk.overlay import real_path_of
from quorker_sim.programs.disk.turns import TURNS
from quorker_sim.programs.processes.process import ProgramProcess, current, here, refuse
from quorker_transport.machine import REAL, running_on

REMEDY: Final = (
    "call open, sqlite3.connect or the function of os or socket by its name; a class such as "
    "sqlite3.Connection, or a function that was stored before the run, is not simulated"
)
IN_IMPORT: Final = (
    "name the program by its file, and an installed package in `own_packages`. If the import may do that "
    "for real, import the module before the run, or use `allow_real`"
)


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


def install() -> None:
    listen(_on_event)


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    process = current() or TURNS.process_of_thread()
    if event == "open" and (process or _importer.get()) and terminal.leads_to_terminal(args[0]):
        terminal.fail_to_open(args[0])
    if event in STARTING and _importer.get():
        return  # Many libraries ask other programs for paths and versions.
    if event == "os.mkdir" and _importer.get() and os.path.isdir(args[0]):
        return  # It changes nothing.
    if event in ("os.remove", "os.rmdir") and _importer.get() and args[1] >= 0:
        args = (os.path.join(real_path_of(args[1]), os.fsdecode(args[0])),)
    if (react := _reaction(process)) is not None:
        for effect in _unallowed(effects_of(event, args)):
            react(effect)


def _check_sending(sock: Any) -> None:
    """Guard a real connection like a new one."""
    if (react := _reaction(TURNS.process_of_thread())) is not None:
        for effect in _unallowed(effects_of_sending(sock)):
            react(effect)


def _unallowed(effects: list[Effect]) -> list[Effect]:
    if not effects or (process := responsible_process()) is None:
        return effects
    with running_on(REAL):  # Paths and names are resolved on the real machine.
        return [effect for effect in effects if not process.allow_real.allows(effect)]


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


def _stop_program(process: ProgramProcess, effect: Effect) -> None:
    if _is_in_scratch(process, effect):
        return
    if current() is not None and not process.world.is_over:
        refuse(f"would {effect.verb} {effect.target}", REMEDY)
    text = (
        f"{process.name} was kept from {effect} in code that is not simulated, such "
        "as an empty contextvars.Context: use contextvars.copy_context instead"
    )
    process.errors.evidence.gaps.setdefault("real file" if effect.path else "real server", text)
    raise PermissionError(text)


def _is_in_scratch(process: ProgramProcess, effect: Effect) -> bool:
    with running_on(REAL):  # SQLite reports its files without links, and macOS has one in this path.
        return bool(effect.path) and Path(effect.path).resolve().is_relative_to(
            process.world.scratch.resolve()
        )


def stop_escape(effect: Effect, remedy: str) -> None:
    """Refuse an effect that raises no audit event, if the caller works for a program."""
    process = responsible_process()
    if process is not None and _unallowed([effect]) and not _is_in_scratch(process, effect):
        with running_on(process.machine):
            refuse(f"would {effect.verb} {effect.target}", remedy)


def responsible_process() -> ProgramProcess | None:
    """Return the process for which the caller works, even outside the simulation."""
    return current() or _importer.get() or TURNS.process_of_thread()


def stop_unsimulated_code(target: str) -> None:
    """Keep the caller from reaching `target` if it works for a program outside the simulation: in
    the import of a shared module, in an empty context, or in a finalizer at the end of the run."""
    if (process := _importer.get()) is not None and not process.world.is_over:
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


def outside[T](call: Callable[..., T], /, *args: Any, **named: Any) -> T:
    """Make a call for a program outside the simulation, where it may change no real file and use no
    network. It may make temporary files, and look up its own machine, as many libraries do."""
    process = here()
    temporary: list[Path] = []  # what the call has made in the temporary folder

    def is_harmless(effect: Effect) -> bool:
        if not effect.path:
            return effect.verb == "look up" and effect.address[0] in (*LOOPBACK, gethostname())
        path = Path(effect.path).resolve()
        if path.parent == Path(process.temporary) and not os.path.lexists(path):
            temporary.append(path)
        is_temporary = path == Path(process.temporary) or any(map(path.is_relative_to, temporary))
        return is_temporary or is_in_bytecode_cache(effect.path)

    def note(effect: Effect) -> None:
        if not is_harmless(effect):
            with running_on(process.machine):
                refuse(f"would {effect.verb} {effect.target} while it imports a shared module", IN_IMPORT)

    def run() -> T:
        _on_change.set(note)
        _importer.set(process)
        return call(*args, **named)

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


# ---------------------------------------------------------------------- after the run


@contextmanager
def refusing_real_changes(note: Callable[[Effect], object]) -> Generator[None]:
    """Raise `ChangeRefused` in the block just before an effect on the real machine, and pass that
    to `note`. Other threads are not affected."""

    def end(effect: Effect) -> None:
        note(effect)
        raise ChangeRefused(effect)

    with _on_change.set(end):
        yield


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
