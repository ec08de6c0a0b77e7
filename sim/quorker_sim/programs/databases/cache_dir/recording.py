"""Notes all that a setup reads, each with its value at the first read.

Audit events report files and folders, and the simulated disk reports calls such as `os.stat`.
Python caches the folders in which it looks for modules, so a finder notes each name that is looked
for. A shared module may have been imported long before, so all shared modules count.
"""

import importlib
import os
import sys
import threading
from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from functools import cache, cached_property
from traceback import walk_stack
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from quorker.isolation.effects import STREAMS
from quorker_sim.programs.databases.cache_dir import loaded_code
from quorker_sim.programs.databases.cache_dir.inputs import (
    EVERY_VARIABLE,
    SPECIAL,
    Circumstances,
    Input,
    Survey,
)
from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.disk import reads
from quorker_sim.programs.disk.turns import TURNS
from quorker_sim.programs.processes.process import current
from quorker_transport.machine import REAL, running_on

PROGRAMS: Final = "quorker_sim.programs"
EVENTS: Final = frozenset({"open", "os.listdir", "os.scandir", "sqlite3.connect", "ctypes.dlopen"})
PASSING_ON: Final = (
    *("os.", "pathlib.", "glob.", "genericpath.", "posixpath.", "shutil.", "tempfile."),
    *(f"{PROGRAMS}.{each}." for each in ("standard_library", "disk", "databases.cache_dir")),
)
"""These modules read for their callers."""
OF_SIMULATOR: Final = (
    "quorker_sim.stack_engine.world.",
    "quorker_sim.harness.user_lines.",
    *(f"{PROGRAMS}.{each}." for each in ("processes.memory", "databases.postgres")),
)
FINDING_PACKAGES: Final = ("importlib.metadata.", "importlib_metadata.")
FINDING_CODE: Final = ("importlib._bootstrap_external.", "_frozen_importlib_external.", *FINDING_PACKAGES)
"""These list whole folders, of which only the modules that they look for and the packages count."""
ASKING_FOR_KIND: Final = frozenset(
    {"exists", "lexists", "isfile", "isdir", "islink", "is_file", "is_dir", "is_symlink"}
    | {"realpath", "resolve", "real_kind", "_access"}
)
COUNTERS: Final = ("/proc/stat", "/proc/self/stat", "/proc/self/fd", "/proc/self/limits")
"""psutil and prometheus_client read these at their import."""
WITHOUT_DATA: Final = (*STREAMS, *COUNTERS, "/dev/tty", "/dev/urandom", "/dev/random")
STANDARD_INPUT: Final = "the setup uses the standard input"


class Recording:
    """Holds the inputs of one setup."""

    def __init__(self, circumstances: Circumstances) -> None:
        self.values: dict[Input, str] = {}
        self.variables: set[str] = set()
        self._circumstances = circumstances
        self._survey = Survey(circumstances)
        self._usual_path = Counter(sys.path)
        self._obstacles: list[str] = []
        self._busy: set[int] = set()  # the threads whose reads are our own

    def note(self, kind: str, name: str) -> None:
        self._busy.add(threading.get_ident())
        try:
            with running_on(REAL):
                self.values[Input(kind, name)] = self._survey.value_of(Input(kind, name))
        finally:
            self._busy.discard(threading.get_ident())

    @contextmanager
    def watching(self) -> Generator[None]:
        _install_hook()
        importlib.invalidate_caches()
        for file in filter(loaded_code.is_newer_than_process, self._note_shared_modules()):
            self._obstacles.append(f"{Input('file', file)} has changed since this process began")
        with Patches() as patches:
            patches.wrap(type(os.environ), "__getitem__ __iter__ __len__", self._read_variable)
            if sys.stdin is not None:
                patches.set(sys, "stdin", _WatchedInput(sys.stdin, self._obstacles))
            sys.meta_path.insert(0, self)
            patches.callback(sys.meta_path.remove, self)
            reads.observers.append(self._on_event)
            patches.callback(reads.observers.remove, self._on_event)
            yield
        self._note_shared_modules()
        for package in self._circumstances.packages():  # This list has the hashes of its data files.
            self.note("file", f"{package}/RECORD")

    def obstacles(self) -> Iterator[str]:
        """Yield the reasons why the values may not be what the setup has seen."""
        yield from self._obstacles
        now = Survey(self._circumstances)
        shared = {file for _, file in loaded_code.shared_modules()}
        for each, value in self.values.items():
            if value == SPECIAL:
                yield f"the setup reads {each.name}, which is {SPECIAL}"
            elif now.value_of(each) != value:
                yield f"{each} has changed during the setup"
            elif each.kind == "file" and (bytecode := loaded_code.outdated_bytecode(each.name, shared)):
                yield f"Python runs outdated bytecode for {each}: delete {bytecode}"

    def find_spec(self, name: str, path: Iterable[str] | None = None, target: object = None, /) -> None:
        if path is None:
            self.note("module", name)
            path = Counter(sys.path) - self._usual_path
        for folder in path:
            self.note("module", os.path.join(os.getcwd(), folder, name.rpartition(".")[2]))
            self.note("file", os.path.join(os.getcwd(), folder))  # It may be an archive.

    def _note_shared_modules(self) -> list[str]:
        modules = dict(loaded_code.shared_modules())
        for name, file in modules.items():
            self.note("module", name.partition(".")[0])
            self.note("file", file)
        return [*modules.values()]

    def _read_variable(self, real: Any, environment: object, /, *name: Any) -> Any:
        if current() or TURNS.process_of_thread():  # The import of `wsgiref` copies all variables.
            self.variables.add(os.fsdecode(name[0]) if name else EVERY_VARIABLE)
        return real(environment, *name)

    def _on_event(self, event: str, args: tuple[Any, ...]) -> None:
        if threading.get_ident() in self._busy:
            return
        if isinstance(args[0], int):
            if args[0] == 0:
                self._obstacles.append(STANDARD_INPUT)
            return
        reader, functions = _reader()
        path = _path_of(event, os.fsdecode(args[0] or ""))
        is_scratch = (process := TURNS.process) is not None and path.startswith(f"{process.world.scratch}/")
        if is_scratch or path in WITHOUT_DATA or reader.startswith(OF_SIMULATOR):
            return
        if event == "open":
            if not args[2] & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL):
                self.note("file", loaded_code.source_of(path))
        elif event in ("sqlite3.connect", "ctypes.dlopen"):
            self.note("file", path)
            self.note("file", f"{path}-wal")
        elif reader.startswith(FINDING_CODE):
            if reader.startswith(FINDING_PACKAGES) and event in ("os.listdir", "os.stat"):
                self.note("packages in", path)
        elif os.path.basename(path) != "__pycache__":  # The setup's own imports fill that folder.
            self.note("folder" if event in ("os.listdir", "os.scandir") else "path", path)
            if event in ("os.stat", "os.lstat") and functions.isdisjoint(ASKING_FOR_KIND):
                self.note("status of", path)


def _path_of(event: str, name: str) -> str:
    if event == "sqlite3.connect" and name.startswith("file:"):
        name = unquote(urlsplit(name).path)
    return os.path.join(os.getcwd(), name)  # `abspath` would resolve ".." wrongly after a link.


def _reader() -> tuple[str, set[str]]:
    """Return the module that reads, with a final dot, and the functions through which it does."""
    functions: set[str] = set()
    for frame, _ in walk_stack(sys._getframe()):  # pyright: ignore[reportPrivateUsage]
        if not (module := f"{frame.f_globals.get('__name__')}.").startswith(PASSING_ON):
            return module, functions
        functions.add(frame.f_code.co_name)
    return "", functions


@cache
def _install_hook() -> None:
    observers = reads.observers  # The hook outlives this module.
    events = EVENTS

    def hook(event: str, args: tuple[Any, ...]) -> None:
        if observers and event in events:
            reads.report(event, args)
        elif observers and event == "builtins.input":
            reads.report("os.read", (0,))
        elif observers and event == "import" and args[1]:  # a compiled module
            reads.report("open", (args[1], "r", os.O_RDONLY))

    sys.addaudithook(hook)


class _WatchedInput:
    """Stands for `sys.stdin`, whose data no later command could compare."""

    def __init__(self, real: Any, obstacles: list[str]) -> None:
        self._real = real
        self._obstacles = obstacles

    @cached_property
    def buffer(self) -> _WatchedInput:
        return _WatchedInput(self._real.buffer, self._obstacles)

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("read", "peek", "raw", "detach")):
            self._obstacles.append(STANDARD_INPUT)
        return getattr(self._real, name)

    def __enter__(self) -> Any:
        self._obstacles.append(STANDARD_INPUT)
        return self._real

    def __exit__(self, *_: object) -> None:
        self._real.close()

    def __iter__(self) -> Iterator[str]:
        return self

    def __next__(self) -> Any:
        self._obstacles.append(STANDARD_INPUT)
        return next(self._real)
