"""Keeps the ids of real threads out of Django's SQL.

Django names its savepoints and its server-side cursors after the id of the thread. That id is an
address, so two runs of one seed would send different statements. A process has its own copy of
Django, and there the two modules that make these names see the threads numbered from 1.
"""

import sys
import threading
from itertools import count
from types import ModuleType, SimpleNamespace
from typing import Any, Final

ASKED_MODULES: Final = {
    "django.db.backends.base.base": "_thread",
    "django.db.backends.postgresql.base": "threading",
}


class _Numbering:
    """Stands in for the module `_thread` or `threading`."""

    def __init__(self, real: ModuleType) -> None:
        self._real = real
        self._numbers = count(1)
        self._own = threading.local()

    def get_ident(self) -> int:
        if not hasattr(self._own, "number"):
            self._own.number = next(self._numbers)
        return int(self._own.number)

    def current_thread(self) -> SimpleNamespace:
        return SimpleNamespace(ident=self.get_ident())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)


def number_threads(imported: str) -> None:
    """Adapt the two modules, if the process has just imported a database backend of Django."""
    if not imported.startswith("django.db.backends."):
        return
    for module, name in ASKED_MODULES.items():
        if isinstance(real := getattr(sys.modules.get(module), name, None), ModuleType):
            setattr(sys.modules[module], name, _Numbering(real))
