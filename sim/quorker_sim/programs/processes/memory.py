"""Gives a process its own memory: the user's modules are imported anew for it, and end with it.

Python has one `sys.modules`, and serializers, `dataclasses` and `importlib` look there. So the
modules of a process are put into it while that process runs, and taken out before another one does.
The same happens with `sys.argv`, `sys.path`, `os.environ` and the standard output. Only one task or
thread runs at a time, so that is a swap before a step of a trio task.

Installed libraries stay shared, because importing them at each start would be slow, and many C
extensions cannot be imported twice. Django is the exception. It keeps the settings and the models
of its one project in variables, so each process imports it anew, with all packages that import it.
The same holds for SQLModel and advanced-alchemy, which keep the tables. Celery and Dramatiq on a
simulated Redis keep their broker in variables, so they are imported anew too. `pydantic.v1`
refuses a validator whose name it has seen, so each process has its own set of names.
"""

import importlib
import io
import os
import re
import sys
import threading
import typing
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack, suppress
from copy import copy
from functools import cache
from importlib.util import find_spec
from itertools import compress
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import trio

import quorker.contrib
from quorker_sim.harness.user_lines import is_users
from quorker_transport.machine import REAL, running_on, this_machine

KEEPING_TABLES: Final = ("sqlmodel", "advanced_alchemy")
SHARED_FRAMEWORK: Final = "litestar"  # It can import advanced-alchemy, but shared plugins build on it.
KEEPING_VALIDATORS: Final = "pydantic.v1.class_validators"
QUORKERS_FOR_DJANGO: Final = ("django", "django_app", "django_workers")  # in `quorker.contrib`
LARGE_CACHE: Final = 128
STDOUT: Final = 1
STDERR: Final = 2
OWN_MAIN: Final = "__simulated__"  # marks the globals of a command, which `runpy` keeps in no module
_MISSING: Final = object()
_large_caches: Final[dict[str, list[Any]]] = {}  # by module; searching all modules after each run is slow
_imported_files: Final[set[object]] = set()  # the own modules of earlier runs


class Memory:
    """Holds whichever is not in use: the modules and variables of one process, or the shared
    ones."""

    def __init__(self, tell: Callable[[str], None], libraries: Collection[str] = ()) -> None:
        self._libraries = libraries
        output = _stream(tell)
        self._keeping_tables = tuple(each for each in KEEPING_TABLES if each in libraries)
        self.exit_handlers: list[Callable[[], object]] = []
        self.imported: set[str] = set()  # the top-level packages, own or shared
        self.has_own_module = False  # apart from `__main__` and libraries
        self._modules: dict[str, ModuleType] = {"__main__": ModuleType("__main__")}
        self._variables: list[tuple[Any, str, object]] = [
            (vars(sys), "argv", [""]),
            (vars(sys), "path", [*sys.path]),
            (vars(sys), "stdout", output),
            (vars(sys), "stderr", output),
            (vars(sys), "__stdout__", _stream(tell, STDOUT)),
            (vars(sys), "__stderr__", _stream(tell, STDERR)),
            (vars(sys), "excepthook", sys.excepthook),
            (vars(sys), "unraisablehook", sys.unraisablehook),
            (vars(threading), "excepthook", threading.excepthook),
            (vars(os.environ), "_data", dict(vars(os.environ)["_data"])),
            (vars(vars(importlib)["_bootstrap"]), "_module_locks", {}),
        ]
        self._packages = {"__main__"}
        self._prefixes = tuple[str, ...]()
        self._shared: set[str] = set()
        self._in_use: list[str] = []
        self._count = -1  # the length of `sys.modules` after the last swap

    def swap(self) -> None:
        if len(sys.modules) != self._count:
            # Code can also add a module without `__import__`.
            self._packages.update(filter(self._wants, self._undecided()))
            self._in_use = [*filter(self.is_own, _modules_of({*self._packages, "quorker"}))]
            self._separate_validators()
        taken = {name: sys.modules.pop(name) for name in self._in_use if name in sys.modules}
        sys.modules.update(self._modules)
        self._in_use = [*self._modules]
        self._modules = taken
        self._count = len(sys.modules)
        self._variables = [(place, name, _exchange(place, name, new)) for place, name, new in self._variables]

    def _separate_validators(self) -> None:
        variables = getattr(sys.modules.get(KEEPING_VALIDATORS), "__dict__", {})
        if "_FUNCS" in variables and not any(place is variables for place, _, _ in self._variables):
            self._variables.append((variables, "_FUNCS", set[str]()))

    def separate(self, variables: dict[str, Any], name: str) -> Any:
        """Give this process its own copy of a shared variable, unless it has one, and return the
        shared value. The memory must be in use."""
        for place, key, shared in self._variables:
            if place is variables and key == name:
                return shared
        shared = _exchange(variables, name, copy(variables[name]))
        self._variables.append((variables, name, shared))
        return shared

    def owns(self, variables: dict[str, Any]) -> bool:
        """Return whether these are the globals of an own module. The memory must not be in use."""
        return getattr(self._modules.get(variables.get("__name__", "")), "__dict__", None) is variables

    def files(self) -> set[object]:
        """Return the files of the imported modules that are not in use."""
        modules = (each for name, each in self._modules.items() if name != "__main__")
        return {getattr(each, "__dict__", {}).get("__file__") for each in modules}

    def clear(self) -> None:
        _imported_files.update(self.files())
        for each in (self._modules, self._variables, self.exit_handlers):
            each.clear()

    def is_own(self, module: str) -> bool:
        return module.partition(".")[0] in self._packages or f"{module}.".startswith(self._prefixes)

    def _undecided(self) -> set[str]:
        return {*map(_package_of, [*sys.modules])} - self._packages - self._shared - {"django"}

    def claim_imported(self) -> None:
        """Hide the shared modules that this process must import anew. The memory must be in use."""
        self._claim(*filter(self._wants, self._undecided()))

    def claims(self, module: str) -> bool:
        """Return whether this process imports its own copy of a module, and hide the shared copy if
        so. The memory must be in use."""
        package = module.partition(".")[0]
        self.imported.add(package)
        if "django" not in self._packages and module.startswith(("django", "quorker.contrib.django")):
            self._claim_django()
        if package not in self._packages and package not in self._shared and self._wants(package):
            self._claim(package)
        self.has_own_module |= package in self._packages and package not in (
            "__main__",
            "django",
            *self._libraries,
        )
        return self.is_own(module)

    def _wants(self, package: str) -> bool:
        if package in self._libraries:
            return True
        is_fixed = is_always_shared(package)
        bases: tuple[str, ...] = ("django",) if "django" in self._packages else ()
        if package != SHARED_FRAMEWORK:
            bases += self._keeping_tables
        with running_on(REAL):
            places = () if is_fixed else places_of(package)
            is_wanted = any(is_users(each) or (bases and _imports_any(each, bases)) for each in places)
        if not is_wanted and (places or is_fixed or package in sys.modules):  # `sys.path` may still change.
            self._shared.add(package)
        return is_wanted

    def _claim(self, *packages: str) -> None:
        self._packages.update(packages)
        self._hide(_modules_of({*packages}))

    def _claim_django(self) -> None:
        if "django" in sys.modules:  # Shared packages may have imported it.
            self._shared.clear()
        self._claim("django")
        contrib = quorker.contrib.__dict__
        self._prefixes += tuple(f"quorker.contrib.{name}." for name in QUORKERS_FOR_DJANGO)
        self._variables += [(contrib, name, contrib.pop(name, _MISSING)) for name in QUORKERS_FOR_DJANGO]
        self._hide(name for name in _modules_of({"quorker"}) if f"{name}.".startswith(self._prefixes))
        self.claim_imported()

    def _hide(self, names: Iterable[str]) -> None:
        self._modules.update({name: sys.modules.pop(name) for name in names})
        self._count = -1


@cache
def _package_of(module: str) -> str:
    return module.partition(".")[0]


def _modules_of(packages: set[str]) -> list[str]:
    """Return the imported modules of these packages. This runs several times for each process, and
    a test suite has thousands of modules, so it calls no Python code for each of them."""
    names = [*sys.modules]
    return [*compress(names, map(packages.__contains__, map(_package_of, names)))]


def _exchange(place: dict[str, Any], name: str, new: object) -> object:
    old = place.get(name, _MISSING)
    if new is _MISSING:
        place.pop(name, None)
    else:
        place[name] = new
    return old


def is_always_shared(package: str) -> bool:
    return package in sys.stdlib_module_names or package.partition("_")[0] == "quorker"


def places_of(package: str) -> list[str]:
    """Return the folders of a package, or the file of a module."""
    with suppress(ValueError):  # Code has made this module.
        if (spec := find_spec(package)) is not None:
            files = [spec.origin or ""] if spec.has_location else []
            return [*(spec.submodule_search_locations or files)]
    return []


def importers_of(library: str, packages: Iterable[str]) -> list[str]:
    """Return those of the packages whose source imports the library."""
    with running_on(REAL):
        return [each for each in packages if any(_imports_any(at, (library,)) for at in places_of(each))]


@cache
def _imports_any(place: str, packages: tuple[str, ...]) -> bool:
    statement = re.compile(
        rf"^\s*(?:lazy )?(?:from|import) (?:{'|'.join(packages)})\b".encode(), re.MULTILINE
    )
    words = [f" {package}".encode() for package in packages]  # Looking for them first is much faster.
    sources: Iterable[Path] = ()
    if os.path.isdir(place):
        sources = Path(place).rglob("*.py")
    elif place.endswith(".py"):
        sources = [Path(place)]
    contents = (source.read_bytes() for source in sources if source.is_file())
    return any(any(word in content for word in words) and statement.search(content) for content in contents)


class _Output(io.RawIOBase):
    """Passes on what a process prints. Only `sys.__stdout__` and `sys.__stderr__` have a file
    descriptor: Celery passes it to `os.write`, and faulthandler needs a real one."""

    mode = "wb"

    def __init__(self, tell: Callable[[str], None], number: int | None) -> None:
        self._tell = tell
        self._number = number
        self.name = "<stderr>" if number == STDERR else "<stdout>"

    def fileno(self) -> int:
        return super().fileno() if self._number is None else self._number

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self._tell(bytes(data).decode(errors="replace"))
        return len(data)


def _stream(tell: Callable[[str], None], number: int | None = None) -> io.TextIOWrapper:
    errors = "backslashreplace" if number == STDERR else "strict"
    stream = io.TextIOWrapper(io.BufferedWriter(_Output(tell, number)), "utf-8", errors, line_buffering=True)
    vars(stream)["mode"] = "w"  # as `open` does
    return stream


class MemorySwitch(trio.abc.Instrument):
    """Puts the memory of a process in place before each step of its tasks."""

    def __init__(self, libraries: Collection[str] = ()) -> None:
        with running_on(REAL):  # Each process imports these libraries anew.
            self.libraries = {*libraries, *filter(places_of, KEEPING_TABLES)}
        self._in_use: Memory | None = None
        self.used: set[Memory] = set()
        self.undo = ExitStack()  # what the modules of processes have left in shared ones

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        process = task.context.run(this_machine).devices
        if process is None or getattr(process, "needs_modules", False):  # Members need none.
            self.use(getattr(process, "memory", None))

    def use(self, memory: Memory | None) -> None:
        """Put this memory in place, or the shared modules for None."""
        if memory is not self._in_use:
            for each in filter(None, (self._in_use, memory)):
                each.swap()
                self.used.add(each)
            self._in_use = memory

    def owns(self, variables: dict[str, Any]) -> bool:
        """Return whether these are the globals of a process's own module or command."""
        return OWN_MAIN in variables or any(each.owns(variables) for each in self.used)

    def has_imported(self, file: str) -> bool:
        """Return whether another process, an earlier run or the test has imported this module."""
        return file in _imported_files or any(file in each.files() for each in self.used)

    def _restore_click(self) -> None:
        """Each copy of Celery wraps an inherited method of click, and so keeps the copy before."""
        error: Any = getattr(sys.modules.get("click.exceptions"), "NoSuchOption", None)
        members: dict[str, object] = getattr(error, "__dict__", {})
        if self.owns(getattr(members.get("show"), "__globals__", {})):
            del error.show

    def close(self) -> None:
        """Put the shared modules back after the run, and let those of the processes be freed."""
        self.use(None)
        self.undo.close()
        self._restore_click()
        if not self.used:
            return
        for memory in self.used:
            memory.clear()
        for clear in getattr(typing, "_cleanups", ()):  # the caches of generic types
            clear()
        for name, module in sys.modules.copy().items():
            if name not in _large_caches:
                _large_caches[name] = _large_caches_in(name, module)
            for each in _large_caches[name]:
                each.cache_clear()


def _large_caches_in(name: str, module: object) -> list[Any]:
    """Return the caches of a library that could keep the functions and classes of many dead
    processes alive. A cache with a limit may forget its entries at any time."""
    if name.partition(".")[0] in sys.stdlib_module_names or type(module) is not ModuleType:
        return []
    caches = (each for each in [*vars(module).values()] if type(each) is type(_imports_any))
    return [each for each in caches if (each.cache_info().maxsize or 0) >= LARGE_CACHE]
