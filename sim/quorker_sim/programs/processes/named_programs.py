"""Runs programs that are named by a file, a module or a console script, in their own `Memory`."""

import importlib
import inspect
import logging
import os
import re
import runpy
import shlex
import socket
import sys
import sysconfig
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from importlib.machinery import ModuleSpec, PathFinder
from importlib.metadata import entry_points
from importlib.util import find_spec
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.service import Service
from quorker_sim.programs.processes.memory import OWN_MAIN
from quorker_sim.programs.processes.process import current, here
from quorker_sim.stack_engine.threads import in_loop

type Program = Callable[[], object] | str | Path | Sequence[str | Path] | Service
Main: TypeAlias = "Callable[[], object] | SeveralPrograms | Service"
IN_BACKGROUND: Final = re.compile(r"\s+&\s*\Z")
VARIABLE: Final = re.compile(r"[A-Za-z_]\w*=.*", re.DOTALL)
MODULE: Final = re.compile(r"[A-Za-z_][\w.]*(:[A-Za-z_][\w.]*)?")
PYTHON: Final = ("python", "python3", "-m")
FORMS: Final = (
    'write "main.py ARGUMENTS", "module ARGUMENTS", "console-script ARGUMENTS" or "module:function"'
)


@dataclass(frozen=True, slots=True)
class Command:
    """Holds what would follow `python` or `python -m` on a command line. `folder` is the first
    entry of its `sys.path`. If `target` is the name of a console script, `entry_point` is the
    MODULE:FUNCTION that it calls."""

    target: str
    arguments: tuple[str, ...]
    variables: dict[str, str]
    folder: str
    entry_point: str = ""

    @property
    def is_file(self) -> bool:
        return os.path.isabs(self.target)

    @property
    def package(self) -> str:
        return re.split("[.:]", self.target)[0]

    @property
    def is_worker(self) -> bool:
        """Return whether this is `quorker worker`, perhaps as a command of Django."""
        return "quorker" in (self.target, *self.arguments[:1]) and "worker" in self.arguments

    def __str__(self) -> str:
        return shlex.join((os.path.basename(self.target), *self.arguments))

    def run(self) -> object:
        sys.argv[:] = [self.target, *self.arguments]
        os.environ.update(self.variables)
        if self.folder not in sys.path[:1]:
            sys.path.insert(0, self.folder)
        if self.entry_point:
            sys.argv[0] = os.path.join(self.folder, self.target)
            sys.exit(_imported(self.entry_point)())
        elif self.is_file:
            runpy.run_path(self.target, {OWN_MAIN: True}, run_name="__main__")
        elif ":" in self.target:
            return _imported(self.target)()
        else:
            here().own_memory().claims(self.target)  # `runpy` does not ask `__import__`.
            runpy.run_module(self.target, {OWN_MAIN: True}, run_name="__main__", alter_sys=True)
        return None


def _imported(target: str) -> Any:
    module, _, name = target.partition(":")
    return attrgetter(name)(importlib.import_module(module))


@dataclass(frozen=True, slots=True)
class NamedProgram:
    """Runs its commands one after the other in one process, and returns what the last returns."""

    commands: tuple[Command, ...]

    def __str__(self) -> str:
        return str(self.commands[-1])

    def __call__(self) -> object:
        here().own_memory()
        for command in self.commands[:-1]:
            try:
                command.run()
            except SystemExit as end:
                if end.code or here().is_dead:
                    raise
        if (process := here()).host is not process:
            in_loop(process.last_command_begins.set)
        return self.commands[-1].run()


@dataclass(frozen=True, slots=True)
class SeveralPrograms:
    """Holds the programs of a host that has a process for each. A program starts when the one
    before it begins its last command."""

    programs: tuple[NamedProgram, ...]


def commands_of(main: Main) -> list[Command]:
    programs = main.programs if isinstance(main, SeveralPrograms) else [main]
    return [command for each in programs if isinstance(each, NamedProgram) for command in each.commands]


def program_of(host: str, given: Any) -> Main:
    """Return what a host runs at each start. Raises `InvalidInput` if it cannot be found."""
    if Service in getattr(given, "__mro__", ()):
        raise InvalidInput(f"the program of {host} is a class: write {given.__name__}()")
    if callable(given) or isinstance(given, Service):
        return given  # type: ignore[no-any-return]
    lines: list[object] = [*given] if isinstance(given, list | tuple) else [given]  # pyright: ignore[reportUnknownArgumentType]
    if not lines or not all(isinstance(line, str | Path) for line in lines):
        raise InvalidInput(f"the program of {host} is {given!r}: {FORMS}")
    try:
        programs = _programs_of(lines)
    except ValueError as error:
        raise InvalidInput(f"the program of {host} is {given!r}: {error}") from None
    return programs[0] if len(programs) == 1 else SeveralPrograms(programs)


def hosts_keeping_variables(
    mains: Mapping[str, Main], declared: Sequence[str], spared: Sequence[str]
) -> frozenset[str]:
    """Return the hosts whose variables may survive a crash. Raises `InvalidInput` if another host
    runs a function. Running that function by its name instead would be no remedy, because a check
    that reads its variables would then see those of another copy, and test nothing."""
    possible = [host for host, main in mains.items() if not isinstance(main, Service)]
    if type(declared) not in (list, tuple) or not all(host in possible for host in declared):
        raise InvalidInput(
            f"keeps_variables is {declared!r:.200}: pass a list of some of the hosts that run Python, {possible}"
        )
    allowed = frozenset((*declared, *spared))
    functions = [host for host in possible if host not in allowed and not commands_of(mains[host])]
    if functions:
        host = functions[0]
        raise InvalidInput(
            f"the program of {host} is a function, so the variables of its module would survive each crash: "
            f'write "{_name_of(mains[host])}" instead, which each start imports anew. If they should survive, '
            f"as in a stand-in whose variables your checks read, pass keeps_variables={[*declared, *functions]}"
        )
    return allowed


def _name_of(function: object) -> str:
    """Return the MODULE:FUNCTION of a function, or a placeholder if it has no such name."""
    name = f"{getattr(function, '__module__', '')}:{getattr(function, '__qualname__', '')}"
    if inspect.isfunction(function) and MODULE.fullmatch(name) and not name.startswith("__main__:"):
        return name
    return "module:function"


def _programs_of(lines: Sequence[object]) -> tuple[NamedProgram, ...]:
    """Split the commands of a host after each one that ends with `&`."""
    groups: list[list[Command]] = [[]]
    for line in lines:
        bare = IN_BACKGROUND.sub("", line) if isinstance(line, str) else line
        groups[-1].append(_command_of(bare))
        if bare != line:
            groups.append([])
    return tuple(NamedProgram(tuple(group)) for group in groups if group)


def _command_of(line: object) -> Command:
    words = shlex.split(line) if isinstance(line, str) else [str(line)]
    variables = dict[str, str]()
    while isinstance(line, str) and words and VARIABLE.fullmatch(words[0]):
        name, _, variables[name] = words.pop(0).partition("=")
    is_for_python = bool(words) and words[0] in PYTHON
    while words and words[0] in PYTHON:
        del words[0]
    target, *arguments = words or [""]
    if target.endswith(".py") or _is_console_script(target):
        if not os.path.isfile(target := os.path.abspath(target)):
            raise ValueError(f"there is no file {target}; a path is relative to the current directory")
        return Command(target, tuple(arguments), variables, os.path.dirname(target))
    if not is_for_python and (entry_point := _entry_point_of(target)):
        return Command(target, tuple(arguments), variables, sysconfig.get_path("scripts"), entry_point)
    require_module(target, or_else="" if is_for_python or ":" in target else ", and no such console script")
    if ":" in target and arguments:
        raise ValueError(
            "a function takes no arguments; set variables instead, as in NAME=value module:function"
        )
    return Command(target, tuple(arguments), variables, os.getcwd())


def _is_console_script(target: str) -> bool:
    """Return whether this is the path of a script that pip has made, such as .venv/bin/isso."""
    if os.sep not in target or not os.path.isfile(target):
        return False
    with open(target, "rb") as script:
        return (head := script.read(1024)).startswith(b"#!") and b"python" in head


def _entry_point_of(name: str) -> str:
    """Return the MODULE:FUNCTION of the console script with this name, or "". A module that
    `python -m` can run comes first."""
    spec = _spec_of(name) if name.isidentifier() else None
    folders = None if spec is None else spec.submodule_search_locations
    runnable = spec if folders is None else PathFinder.find_spec(f"{name}.__main__", [*folders])
    for script in entry_points(group="console_scripts", name=name):
        if runnable is None or _only_defines(runnable, script.module):
            return f"{script.module}:{script.attr}"
    return ""


def _spec_of(name: str) -> ModuleSpec | None:
    """Find a module as `python -m` does. A folder without `__init__.py`, such as the `alembic` of a
    project, does not hide an installed package."""
    return PathFinder.find_spec(name, [os.getcwd(), *sys.path]) or (
        getattr(sys.modules[name], "__spec__", None) if name in sys.modules else find_spec(name)
    )


def _only_defines(spec: ModuleSpec, module: str) -> bool:
    """Return whether this is the file of a console script, and never calls its function."""
    source = Path(spec.origin or "")
    return spec.name == module and source.is_file() and b"__main__" not in source.read_bytes()


def require_module(target: str, or_else: str = "") -> None:
    if not MODULE.fullmatch(target):
        raise ValueError(FORMS)
    package = re.split("[.:]", target)[0]
    if not (package in sys.modules or find_spec(package) or PathFinder.find_spec(package, [os.getcwd()])):
        raise ValueError(f"there is no module {package} in {os.getcwd()} or on sys.path{or_else}")


@cache
def named_function(target: str) -> Callable[..., object]:
    """Return a function that calls MODULE:FUNCTION in the own memory of a client."""
    try:
        require_module(target if ":" in target else "")
    except ValueError as error:
        reason = 'pass a function, or "module:function"' if str(error) == FORMS else error
        raise InvalidInput(f"cannot call {target!r}: {reason}") from None

    def call(*args: object) -> object:
        if current() is None:
            raise InvalidInput(f"cannot call {target!r}: only with Programs can a function be named")
        here().own_memory()
        if os.getcwd() not in sys.path:
            sys.path.insert(0, os.getcwd())
        return _imported(target)(*args)

    call.__name__ = call.__qualname__ = target.partition(":")[2]
    return call


def _change_real_environment(real: Any, /, *args: Any) -> None:
    if here().memory is None:
        real(*args)


def _set_for_run(get: Callable[[], object], real: Any, /, *args: Any, **named: Any) -> None:
    """Change a setting of the real process until the run ends."""
    here().memories.undo.callback(real, get())
    real(*args, **named)


def _set_umask(real: Any, mask: int, /) -> Any:
    here().memories.undo.callback(real, before := real(mask))
    return before


def _capture_warnings(real: Any, capture: bool) -> None:
    before = warnings.showwarning
    real(capture)
    if warnings.showwarning is not before:
        here().memories.undo.callback(real, not capture)


OF_MEMORY: Final[dict[str, Callable[..., Any]]] = {
    "logging:captureWarnings": _capture_warnings,
    "logging:setLogRecordFactory": partial(_set_for_run, logging.getLogRecordFactory),
    "os:umask": _set_umask,
    "socket:setdefaulttimeout": partial(_set_for_run, socket.getdefaulttimeout),
    **dict.fromkeys(("os:putenv", "os:unsetenv"), _change_real_environment),
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
