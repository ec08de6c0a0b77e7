"""Replaces functions of other modules while runs are under way, and puts them back afterwards."""

import sys
import threading
from collections.abc import Callable, Collection, Generator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

from quorker.isolation.immutable_types import set_attribute

_ABSENT: Final = object()


class Replacements:
    """Keeps what `install` replaces in place until the last of the runs of all threads has ended.
    Call it to get the context manager of one run."""

    def __init__(self, install: Callable[[ExitStack], None]) -> None:
        self._install = install
        self._lock = threading.Lock()
        self._runs = 0
        self._undo = ExitStack()

    @contextmanager
    def __call__(self) -> Generator[None]:
        try:
            with self._lock:
                self._runs += 1
                if self._runs == 1:
                    self._install(self._undo)
            yield
        finally:
            with self._lock:
                self._runs -= 1
                if not self._runs:
                    self._undo.close()


def replace(undo: ExitStack, owner: object, name: str, value: object) -> None:
    """Set an attribute of a module or a class until `undo` is closed.

    If other code has wrapped the value by then, as a worker wraps `Thread.start` at its first use,
    both stay. So the value must behave like the original outside a run.
    """
    before = vars(owner).get(name, _ABSENT)

    def put_back() -> None:
        if vars(owner).get(name) is not value:
            return
        if before is _ABSENT:
            delattr(owner, name)
        else:
            set_attribute(owner, name, before)

    undo.callback(put_back)
    set_attribute(owner, name, value)


def patch_modules(undo: ExitStack, names: Collection[str], patch: Callable[[str, Any], None]) -> None:
    """Call `patch` with each of these modules and its name: at once if it is imported, and
    otherwise at the end of its import. So a run does not pay for libraries that it never uses."""
    finder = _Finder(names, patch)
    imported = [name for name in names if sys.modules.get(name)]
    sys.meta_path.insert(0, finder)
    undo.callback(sys.meta_path.remove, finder)
    for name in imported:
        finder.patch(name, import_module(name))  # waits if another thread is still importing it


class _Finder:
    """Lets the other finders find a module, and wraps its loader."""

    def __init__(self, names: Collection[str], patch: Callable[[str, Any], None]) -> None:
        self._names = names
        self._patch = patch

    def patch(self, name: str, module: object) -> None:
        """Patch a module, unless the run has ended or a test has put a mock in its place."""
        if self in sys.meta_path and isinstance(getattr(module, "__spec__", None), ModuleSpec):
            self._patch(name, module)

    def find_spec(self, name: str, path: Any, target: ModuleType | None = None, /) -> ModuleSpec | None:
        if name not in self._names:
            return None
        others = (each for each in sys.meta_path if type(each) is not _Finder and hasattr(each, "find_spec"))
        spec = next(filter(None, (each.find_spec(name, path, target) for each in others)), None)
        if spec is not None and spec.loader is not None:
            loader: Any = _Loader(spec, self)
            spec.loader = loader
        return spec


class _Loader:
    def __init__(self, spec: ModuleSpec, finder: _Finder) -> None:
        self._spec = spec
        self._finder = finder
        self._real: Any = spec.loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._spec.loader = self._real
        self._real.exec_module(module)
        self._finder.patch(self._spec.name, module)
