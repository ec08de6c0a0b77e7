"""Stops a program that gets past the replaced functions to a real file.

Python raises an audit event in C before it changes a file, by whatever name or class the call has
come. The hook that receives these events cannot be removed. It does nothing unless the caller is a
program, or the cleanup of what a program has left behind. It also hides /dev/tty.
"""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from functools import cache, partial
from threading import get_ident
from typing import Any, Final, TypeVar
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
REMEDY: Final = (
    "call open, sqlite3.connect or the function of os by its name; a class such as sqlite3.Connection, "
    "or a function that was stored before the run, is not simulated"
)
WRITER_OF_BYTECODE: Final = "<frozen importlib._bootstrap_external>"

collecting: Final[set[int]] = set()
"""Holds the thread that collects the garbage of a setup. The collector can interrupt the change of
a context variable, so it must not set one."""
_on_change: Final = ContextVar[Callable[[str], None] | None]("on a change of a real file", default=None)
_importer: Final = ContextVar[ProgramProcess | None]("the importer of a shared module", default=None)


class ChangeRefused(BaseException):
    """Ends the cleanup of a program. It is no `Exception`, so that nothing tries another way."""


@cache
def install() -> None:
    events, is_finalizing = frozenset(PATHS), sys.is_finalizing  # The hook outlives this module.

    def hook(event: str, args: tuple[Any, ...]) -> None:
        if event in events and not is_finalizing():
            _on_event(event, args)

    sys.addaudithook(hook)


def _on_event(event: str, args: tuple[Any, ...]) -> None:
    process = current() or TURNS.process_of_thread()
    if event == "open" and (process or _importer.get()) and terminal.leads_to_terminal(args[0]):
        terminal.fail_to_open(args[0])
    react = _on_change.get() if process is None else partial(_stop_program, process)
    if process is None and get_ident() in collecting:
        react = _end_finalizer
    if react is not None and (paths := _changed_paths(event, args)):
        caller = sys._getframe(1).f_back  # pyright: ignore[reportPrivateUsage]
        writes_bytecode = caller is not None and caller.f_code.co_filename == WRITER_OF_BYTECODE
        for path in paths:
            if not (writes_bytecode and _is_in_bytecode_cache(path)):
                react(path)


def _end_finalizer(path: str) -> None:
    raise ChangeRefused(path)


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


def _stop_program(process: ProgramProcess, path: str) -> None:
    if os.path.normpath(path).startswith(f"{process.site.scratch}/"):
        return
    if current() is not None and not process.site.is_over:
        refuse(f"would change the real file {path!r}", REMEDY)
    text = (
        f"{process.name} was kept from changing the real file {path!r} in code that is not simulated, such "
        "as an empty contextvars.Context: use contextvars.copy_context instead"
    )
    process.errors.evidence.suspicions.setdefault("real file", text)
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
        place, remedy = "in an empty contextvars.Context", "use contextvars.copy_context instead"
    elif _on_change.get() is not None or get_ident() in collecting:
        raise ChangeRefused(target)
    else:
        return
    with running_on(process.machine):
        refuse(f"would reach {target} {place}", remedy)


# ---------------------------------------------------------------------- shared modules


def outside(call: Callable[..., T], /, *args: Any, **named: Any) -> T:
    """Make a call for a program outside the simulation, and warn if it changes a real file. A
    library that is imported there serves the test too, and may need its real cache."""
    process, before = here(), dict[str, object]()

    def note(path: str) -> None:
        before.setdefault(path, _version_of(path))

    def run() -> T:
        _on_change.set(note)
        _importer.set(process)
        try:
            return call(*args, **named)
        finally:
            for path in (path for path, old in [*before.items()] if _version_of(path) != old):
                if not _is_in_bytecode_cache(path):
                    process.errors.evidence.suspicions.setdefault("import", _words_for_import(process, path))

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


def _words_for_import(process: ProgramProcess, path: str) -> str:
    return (
        f"a shared module has changed the real file {path!r} while {process.name} imported it: name the "
        "program by its file, and an installed package in `own_packages`, or import it before the run"
    )


def _version_of(path: str) -> object:
    with suppress(OSError, ValueError):
        status = os.stat(path)
        return status.st_ino, status.st_size, status.st_ctime_ns
    return None


# ---------------------------------------------------------------------- after the run


@contextmanager
def ending_at_real_change(note: Callable[[str], object] = str) -> Generator[None]:
    """End the block, or a finalizer in it, just before it would change a real file, and pass the
    path to `note`. Other threads are not affected."""

    def end(path: str) -> None:
        note(path)
        raise ChangeRefused(path)

    token = _on_change.set(end)
    try:
        with suppress(ChangeRefused):
            yield
    finally:
        _on_change.reset(token)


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

    def _warn(self, path: str) -> None:
        sys.stderr.write(
            f"quorker: an exit handler was kept from changing the real file {path!r}, because a simulated "
            f"program imported its module: name the program by its file, and the library in `own_packages`, "
            "or import the module before the run if your test needs its cleanup\n"
        )
