"""Finds out which packages the code around a function imports, without importing anything.

The answer comes from the `import` statements in the source files, including those inside
functions. So it does not depend on what a process happens to have loaded, and is the same in a web
server, a worker and a test.

The search follows the modules of the project. It does not enter the standard library, quorker or
installed libraries, because many of them import both trio and asyncio to support both. It does
enter a library that declares trio or quorker as a requirement, such as trio-websocket.

Not every import says that the code needs the package. Imports under `if TYPE_CHECKING:` never run,
so they are ignored. All others have a `Need`, and a chain of imports has that of its weakest link.
"""

from __future__ import annotations

import ast
import dis
import inspect
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Final, NamedTuple, cast

from quorker.values.aliases import UserFunction
from quorker_core.packing import UserValue
from quorker_transport.assumptions import assumption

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
_IMPORT_ERRORS: Final = frozenset({"ImportError", "ModuleNotFoundError"})


class Need(IntEnum):
    """Says how certain it is that a function needs a package."""

    OPTIONAL = 1
    """Another module imports the package, and works without it if the import fails."""
    LIKELY = 2
    """The function's own module imports the package but works without it, or another package
    imports it inside a function."""
    CERTAIN = 3


class LibraryUse(NamedTuple):
    need: Need
    importer: str


class _Import(NamedTuple):
    module: str
    is_optional: bool = False
    is_in_function: bool = False


class ImportGraph:
    """Reads each module once, and remembers what it imports."""

    def __init__(self) -> None:
        self._files: dict[tuple[str | None, str | None], list[_Import] | None] = {}
        self._imports: dict[str, list[_Import]] = {}
        self._is_project: dict[str, bool] = {}

    def packages_of(self, function: UserFunction) -> dict[str, LibraryUse]:
        """Return the top-level packages that the function's module imports, directly or through
        other modules of the project."""
        inner = inspect.unwrap(function)
        own_module = str(getattr(inner, "__globals__", {}).get("__name__"))
        own_package = _package_of(own_module)
        waiting = [(name, LibraryUse(need, own_module)) for name, need in self._own_imports(inner)]
        seen: dict[str, Need] = {}
        packages: dict[str, LibraryUse] = {}
        # New modules are appended during the loop, so the search is breadth-first and finds the
        # nearest importer first.
        for name, use in waiting:
            if seen.get(name, 0) >= use.need:
                continue
            seen[name] = use.need
            package = _package_of(name)
            if package not in packages or packages[package].need < use.need:
                packages[package] = use
            if self._is_entered(package, own_package):
                needs = [
                    (each.module, _need_of(each, package == own_package)) for each in self._imports_of(name)
                ]
                waiting += [(module, LibraryUse(min(need, use.need), name)) for module, need in needs]
        return packages

    def _own_imports(self, function: UserFunction) -> list[tuple[str, Need]]:
        namespace: Mapping[str, UserValue] = getattr(function, "__globals__", {})
        written = self._imports_in_file(namespace.get("__file__"), namespace.get("__package__"))
        if written is None:  # The function was typed at a prompt or in a notebook.
            return [(name, Need.CERTAIN) for name in (*_used_in(namespace), *packages_named_by(function))]
        return [
            *[(each.module, Need.LIKELY if each.is_optional else Need.CERTAIN) for each in written],
            *[(name, Need.LIKELY) for name in _used_in(namespace)],
        ]

    def _is_entered(self, package: str, own_package: str) -> bool:
        if package in _NEVER_ENTERED:
            return False
        if package not in self._is_project:
            self._is_project[package] = not _is_library(package) or _requires_trio(package)
        return package == own_package or self._is_project[package]

    def _imports_of(self, name: str) -> list[_Import]:
        if name not in self._imports:
            spec = _find(name)
            found = None if spec is None else self._imports_in_file(spec.origin, spec.parent)
            if found is None:
                found = [_Import(each) for each in _used_in(getattr(sys.modules.get(name), "__dict__", {}))]
            self._imports[name] = [_Import(name.rpartition(".")[0] or name), *found]
        return self._imports[name]

    def _imports_in_file(self, path: str | None, package: str | None) -> list[_Import] | None:
        if (path, package) not in self._files:
            self._files[path, package] = _read_imports(path, package or "")
        return self._files[path, package]


def packages_named_by(function: UserFunction) -> set[str]:
    """Return the top-level packages that the function's own code imports or refers to."""
    _bytecode_shows_packages()
    return _packages_in_bytecode(inspect.unwrap(function))


@assumption(
    "the bytecode for imports", otherwise="an async task without runs_in= may get the wrong event loop"
)
def _bytecode_shows_packages() -> bool:
    def example() -> object:
        import errno

        return errno, re

    return _packages_in_bytecode(example) == {"errno", "re"}


def _packages_in_bytecode(inner: UserFunction) -> set[str]:
    namespace: Mapping[str, UserValue] = getattr(inner, "__globals__", {})
    steps = list(_instructions(inner.__code__)) if hasattr(inner, "__code__") else []
    used = {step.argval: namespace.get(step.argval) for step in steps if step.opname == "LOAD_GLOBAL"}
    imported = [step.argval for step in steps if step.opname == "IMPORT_NAME"]
    return {_package_of(name) for name in (*_used_in(used), *imported) if name}


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _instructions(inner)


def _package_of(module: str) -> str:
    return module.partition(".")[0]


def _need_of(found: _Import, is_in_own_package: bool) -> Need:
    if found.is_optional:
        return Need.OPTIONAL
    return Need.LIKELY if found.is_in_function and not is_in_own_package else Need.CERTAIN


def _find(name: str) -> ModuleSpec | None:
    """Find a module. Unlike `importlib.util.find_spec`, this does not import its parent package."""
    parent, _, last = name.rpartition(".")
    if not parent or name in sys.modules:
        with suppress(ImportError, ValueError):
            return find_spec(name)
        return None
    package = _find(parent)
    folders = list(package.submodule_search_locations or ()) if package is not None else []
    # Search for the last part of the name only. A search for the full name finds a namespace
    # package only after its parent was imported.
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
    from importlib import metadata  # Imported here, because importing it is slow.

    try:
        return any(_REQUIRES_TRIO.match(line) for line in metadata.requires(package) or ())
    except metadata.PackageNotFoundError:
        return False


def _used_in(namespace: Mapping[str, UserValue]) -> Iterator[str]:
    """Yield the names of the modules that a loaded module's globals refer to, directly or through a
    function or class. This works without the module's source."""
    for value in list(namespace.values()):
        kind = type(cast(object, value))  # `isinstance` would evaluate Django's lazy objects.
        if issubclass(kind, ModuleType):  # Some modules have a class of their own, as trio 0.29 has.
            name = inspect.getattr_static(value, "__name__", "")  # A lazy module stays unloaded.
            # Skip a package's own submodules: they become its attributes when any code imports
            # them.
            if not name.startswith(f"{namespace.get('__name__')}."):
                yield name
        elif (kind is FunctionType or issubclass(kind, type)) and isinstance(value.__module__, str):
            yield value.__module__


def _read_imports(path: str | None, package: str) -> list[_Import] | None:
    """Return the imports of a source file, or None if the source cannot be read."""
    if path is None or not path.endswith(".py"):
        return None
    try:
        tree = ast.parse(Path(path).read_bytes(), path)
    except (OSError, SyntaxError, ValueError):
        return None
    found = list(_imports_in(tree.body, package, _Import("")))
    return [_Import(package), *found] if package else found


def _imports_in(nodes: Iterable[ast.AST], package: str, place: _Import) -> Iterator[_Import]:
    """Yield the imports in these statements. `place` says whether the statements are optional, and
    whether they are inside a function."""
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            yield from [place._replace(module=name) for name in _modules_of(node, package)]
        elif isinstance(node, ast.If) and _names_in(node.test) == {"TYPE_CHECKING"}:
            yield from _imports_in(node.orelse, package, place)
        elif isinstance(node, ast.stmt | ast.ExceptHandler | ast.match_case):
            is_optional = place.is_optional or _survives_import_error(node)
            is_in_function = place.is_in_function or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
            yield from _imports_in(
                ast.iter_child_nodes(node), package, _Import("", is_optional, is_in_function)
            )


def _modules_of(node: ast.Import | ast.ImportFrom, package: str) -> list[str]:
    """Return the modules of an import. `from shop import mail` counts as `shop.mail`, because
    `mail` may be a module."""
    if isinstance(node, ast.Import):
        return [each.name for each in node.names]
    try:
        module = resolve_name("." * node.level + (node.module or ""), package)
    except ImportError:  # A relative import leads out of the package.
        return []
    return [f"{module}.{each.name}" for each in node.names]


def _survives_import_error(node: ast.AST) -> bool:
    """Return whether this `try` or `with suppress(...)` goes on after a failed import."""
    caught: list[ast.expr | None] = []
    if isinstance(node, ast.Try):
        caught = [each.type for each in node.handlers if not isinstance(each.body[-1], ast.Raise)]
    elif isinstance(node, ast.With):
        calls = [each.context_expr for each in node.items if isinstance(each.context_expr, ast.Call)]
        caught = [each for call in calls for each in call.args]
    return any(_IMPORT_ERRORS & _names_in(each) for each in caught)


def _names_in(node: ast.expr | None) -> set[str]:
    """Return the last part of each name: {"a"} for `a`, {"b"} for `a.b`, and both for a tuple of
    the two."""
    if isinstance(node, ast.Tuple):
        return {name for each in node.elts for name in _names_in(each)}
    if isinstance(node, ast.Attribute):
        return {node.attr}
    return {node.id} if isinstance(node, ast.Name) else set()
