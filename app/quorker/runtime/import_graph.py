"""Finds out which packages the code around a function imports, without importing anything.

The answer comes from the `import` statements in the source files, including those inside
functions. So it does not depend on what a process happens to have loaded, and is the same in a web
server, a worker and a test.

The search follows the modules of the project. It does not enter the standard library, quorker or
installed libraries, because many of them import both trio and asyncio to support both. It does
enter a library that declares trio or quorker as a requirement, such as trio-websocket.
"""

from __future__ import annotations

import dis
import inspect
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, resolve_name
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, cast

_NEVER_ENTERED: Final = sys.stdlib_module_names | {
    "__main__",
    "trio",
    "quorker",
    "quorker_core",
    "quorker_sim",
    "quorker_transport",
}
_LIBRARY_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})
_REQUIRES_TRIO: Final = re.compile(r"(trio|quorker)(?![\w.-])(?!.*\bextra\b)", re.IGNORECASE)


class ImportGraph:
    """Reads each module once, and remembers what it imports."""

    def __init__(self) -> None:
        self._imports: dict[str, frozenset[str]] = {}
        self._is_project: dict[str, bool] = {}

    def packages_of(self, function: Callable[..., Any]) -> set[str]:
        """Return the top-level packages that the function's module imports, directly or through
        other modules of the project."""
        inner = inspect.unwrap(function)
        namespace: Mapping[str, Any] = getattr(inner, "__globals__", {})
        own_package = str(namespace.get("__name__")).partition(".")[0]
        waiting = set(_used_in(namespace))
        if (written := _imports_in_file(namespace.get("__file__"), namespace.get("__package__"))) is not None:
            waiting |= written
        elif hasattr(inner, "__code__"):  # It was typed at a prompt or in a notebook.
            waiting |= set(_imports_in_code(inner.__code__, ""))
        seen: set[str] = set()
        while waiting:
            name = waiting.pop()
            seen.add(name)
            if self._is_entered(name.partition(".")[0], own_package):
                waiting |= self._imports_of(name) - seen
        return {name.partition(".")[0] for name in seen}

    def _is_entered(self, package: str, own_package: str) -> bool:
        if package in _NEVER_ENTERED:
            return False
        if package not in self._is_project:
            self._is_project[package] = not _is_library(package) or _requires_trio(package)
        return package == own_package or self._is_project[package]

    def _imports_of(self, name: str) -> frozenset[str]:
        if name not in self._imports:
            spec = _find(name)
            written = None if spec is None else _imports_in_file(spec.origin, spec.parent)
            loaded = _used_in(getattr(sys.modules.get(name), "__dict__", {}))
            parent = name.rpartition(".")[0] or name
            self._imports[name] = frozenset({parent, *(loaded if written is None else written)})
        return self._imports[name]


def _find(name: str) -> ModuleSpec | None:
    """Find a module. Unlike `importlib.util.find_spec`, this does not import its parent package."""
    parent, _, last = name.rpartition(".")
    if not parent or name in sys.modules:
        with suppress(ImportError, ValueError):
            return find_spec(name)
        return None
    package = _find(parent)
    folders = list(package.submodule_search_locations or ()) if package is not None else []
    # With its full name, a namespace package could be found only after its parent was imported.
    found = PathFinder.find_spec(last, folders) if folders else None
    if found is None:
        return None
    spec = ModuleSpec(name, None, origin=found.origin)
    if found.submodule_search_locations is not None:
        spec.submodule_search_locations = [os.path.join(folder, last) for folder in folders]
    return spec


def _is_library(package: str) -> bool:
    spec = _find(package)
    paths = [] if spec is None else [spec.origin or "", *(spec.submodule_search_locations or ())]
    return any(_LIBRARY_FOLDERS.intersection(path.split(os.sep)) for path in paths)


@lru_cache(maxsize=1024)
def _requires_trio(package: str) -> bool:
    from importlib import metadata  # It is slow to import.

    try:
        return any(_REQUIRES_TRIO.match(line) for line in metadata.requires(package) or ())
    except metadata.PackageNotFoundError:
        return False


def _used_in(namespace: Mapping[str, Any]) -> Iterator[str]:
    """Yield the modules whose objects a loaded module holds. This works without its source."""
    for value in list(namespace.values()):
        kind = type(cast(object, value))  # `isinstance` would evaluate Django's lazy objects.
        if kind is ModuleType:
            # A package holds those of its modules that any code in this process has imported.
            if not value.__name__.startswith(f"{namespace.get('__name__')}."):
                yield value.__name__
        elif (kind is FunctionType or issubclass(kind, type)) and isinstance(value.__module__, str):
            yield value.__module__


class _ReadOnlyLoader(SourceFileLoader):
    """Uses the cached bytecode of a file, but writes none."""

    def set_data(self, path: str, data: object, *, _mode: int = 0) -> None:
        pass


def _imports_in_file(path: str | None, package: str | None) -> set[str] | None:
    """Return the modules that a source file imports, or None if the source cannot be read."""
    if path is None or not path.endswith(".py"):
        return None
    try:
        code = _ReadOnlyLoader("", path).get_code("")
    except (OSError, ImportError, EOFError, SyntaxError, ValueError):
        return None
    return None if code is None else {package or "", *_imports_in_code(code, package or "")} - {""}


def _imports_in_code(code: CodeType, package: str) -> Iterator[str]:
    """Yield the modules that the code imports. `from shop import mail` counts as `shop.mail`,
    because `mail` may be a module."""
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _imports_in_code(inner, package)
    if dis.opmap["IMPORT_NAME"] not in code.co_code[::2]:
        return
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for dots, names, step in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname != "IMPORT_NAME":
            continue
        with suppress(ImportError):  # A relative import leads out of the package.
            module = resolve_name("." * dots.argval + step.argval, package)
            yield from [f"{module}.{name}" for name in names.argval or ()] or [module]
