"""Finds the modules that have imported a function by name, so that it can be replaced there too."""

import sys
import types
from collections.abc import Callable, Iterator, Mapping
from types import ModuleType


class ImportedNames:
    """Searches each module once, because searching all modules in each run is slow. `is_searched`
    gets the name of a module and the module."""

    def __init__(self, is_searched: Callable[[str, ModuleType], bool]) -> None:
        self._is_searched = is_searched
        self._names: dict[str, list[str]] = {}  # by module

    def find(self, replacements: Mapping[int, object]) -> Iterator[tuple[ModuleType, str, object]]:
        """Yield each module and name that has a function whose id is in `replacements`, with its
        replacement."""
        for key, module in sys.modules.copy().items():
            if type(module) is not ModuleType:
                continue
            variables = vars(module)
            if key not in self._names or key == "__main__":  # which grows in a notebook
                searched = variables.copy() if self._is_searched(key, module) else {}
                self._names[key] = [
                    name for name, value in searched.items() if id(value) in replacements or _is_lazy(value)
                ]
            for name in self._names[key]:
                if (function := id(variables.get(name))) in replacements:
                    yield module, name, replacements[function]


def _is_lazy(value: object) -> bool:
    """Return whether this is a lazy import, which may become a function before a later run."""
    return type(value) is types.LazyImportType
