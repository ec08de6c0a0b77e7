"""Explains an error of code that has worked at an earlier start.

Each start imports the user's modules anew, but installed libraries stay shared. A library that
registers tables or metrics in its variables therefore rejects the second import, with a message
that blames the user's code. The error may also be a real bug of a restart, so the explanation only
adds to the message, and changes no verdict.
"""

import sys
from collections.abc import Iterable
from importlib.machinery import EXTENSION_SUFFIXES
from traceback import walk_tb
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from quorker.isolation.error_rule import follows_io_error
from quorker_sim.harness.user_lines import is_users
from quorker_sim.programs.processes.memory import importers_of, is_always_shared
from quorker_sim.programs.processes.named_programs import NamedProgram
from quorker_sim.programs.processes.own_packages import OF_SIMULATOR
from quorker_sim.programs.processes.process import ProgramProcess

SQLALCHEMY: Final = "sqlalchemy"  # It keeps listeners, and survives a second import although it is compiled.
_have_started: Final[set[str]] = set()  # the programs of earlier runs, which used the same libraries


def note_starts(processes: Iterable[ProgramProcess]) -> None:
    """Remember the named programs that have got as far as their first wait."""
    for process in (each for host in processes for each in (host, *host.children)):
        if process.up.is_set() and isinstance(process.main, NamedProgram):
            _have_started.add(repr(process.main))


def remark_on(process: ProgramProcess, error: BaseException) -> str:
    """Return a remark if a shared library has raised the error in code that has worked before.
    Otherwise return "". The memory of the process must be in use."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    users = [frame for frame in frames if is_users(frame.f_code.co_filename) and _is_source(frame)]
    if process.memory is None or not users or follows_io_error(error) or not _has_worked(process, users):
        return ""
    called = _shared(process, (each.f_globals.get("__name__") for each in frames[frames.index(users[-1]) :]))
    imported = _shared(process, map(_module_of, [*users[-1].f_globals.values()]))
    candidates = [each for each in dict.fromkeys((*called, *imported)) if _can_be_imported_twice(each)]
    if SQLALCHEMY in called:  # Its plugins must use the same copy as the program.
        plugins = importers_of(SQLALCHEMY, sorted({*_shared(process, [*sys.modules])}))
        candidates = [*dict.fromkeys((*candidates, SQLALCHEMY, *filter(_can_be_imported_twice, plugins)))]
    if not called or not candidates:
        return ""
    lost = ", ".join(process.host.lost_files)
    loss = f", but a crash has lost unsynced data of {lost:.200}; besides," if lost else ", and"
    return (
        f" (this code has worked at an earlier start or import{loss} "
        "installed libraries keep their variables; "
        f"if that is the cause, name the library in `own_packages` of Programs: {', '.join(candidates)})"
    )


def _is_source(frame: FrameType) -> bool:
    return not frame.f_code.co_filename.startswith("<") and bool(_package(frame.f_globals.get("__name__")))


def _has_worked(process: ProgramProcess, frames: list[FrameType]) -> bool:
    if not process.up.is_set() and repr(process.main) in _have_started:
        return True
    files = [frame.f_code.co_filename for frame in frames if frame.f_code.co_name == "<module>"]
    return bool(files) and process.memories.has_imported(files[-1])


def _module_of(value: object) -> object:
    """Return the name of a value's module. Asking a lazy proxy itself would run its code."""
    if type(value) is ModuleType:
        return vars(value).get("__name__")
    is_definition = issubclass(type(value), type | FunctionType)
    return (value if is_definition else type(value)).__module__


def _package(module: object) -> str:
    """Return the package of a module, or "" if it is Python's or the simulator's."""
    package = module.partition(".")[0] if isinstance(module, str) else ""
    return "" if is_always_shared(package) else package


def _shared(process: ProgramProcess, modules: Iterable[object]) -> list[str]:
    assert process.memory is not None
    packages = filter(None, map(_package, modules))
    return [each for each in packages if each in sys.modules and not process.memory.is_own(each)]


def _can_be_imported_twice(package: str) -> bool:
    modules: list[Any] = [each for name, each in sys.modules.copy().items() if _package(name) == package]
    files = [str(file) for each in modules if (file := getattr(each, "__dict__", {}).get("__file__"))]
    is_compiled = not files or any(each.endswith((*EXTENSION_SUFFIXES,)) for each in files)
    return package not in OF_SIMULATOR and not is_compiled
