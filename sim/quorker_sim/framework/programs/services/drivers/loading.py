"""Patches the drivers and a few other libraries for one run. A library that nobody has imported yet
is patched at the end of its import, so a simulation does not pay for those that it never uses."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

from quorker_sim.framework.programs.services.drivers.for_c_clients import patch_pycurl, patch_zmq
from quorker_sim.framework.programs.services.drivers.for_green_threads import forbid_monkey_patches
from quorker_sim.framework.programs.services.drivers.for_prometheus import patch_registry
from quorker_sim.framework.programs.services.drivers.for_psycopg import patch_pool, patch_pq, patch_psycopg
from quorker_sim.framework.programs.services.drivers.for_psycopg2 import patch_psycopg2
from quorker_sim.framework.programs.services.drivers.for_sockets import patch_asyncpg, patch_pg8000
from quorker_sim.framework.programs.services.drivers.for_sqlalchemy import patch_engine, patch_events
from quorker_sim.framework.programs.services.drivers.patches import Patches
from quorker_sim.framework.programs.services.drivers.relay import Relays

PATCHES: Final[dict[str, Callable[[Any, Patches, Relays], None]]] = {
    **dict.fromkeys(("psycopg_binary.pq", "psycopg_c.pq", "psycopg.pq.pq_ctypes"), patch_pq),
    "psycopg": patch_psycopg,
    "psycopg_pool.pool": patch_pool,
    "psycopg2": patch_psycopg2,
    "asyncpg.connection": patch_asyncpg,
    "pg8000.core": patch_pg8000,
    "sqlalchemy.engine.base": patch_engine,
    "sqlalchemy.event": patch_events,
    "pycurl": patch_pycurl,
    "zmq.backend": patch_zmq,
    "prometheus_client.registry": patch_registry,
    **dict.fromkeys(("gevent.monkey", "eventlet.patcher", "eventlet"), forbid_monkey_patches),
}


@contextmanager
def simulated_drivers() -> Generator[None]:
    with Patches() as patches:
        finder = _Finder(patches)
        imported = [name for name in PATCHES if sys.modules.get(name)]
        sys.meta_path.insert(0, finder)
        patches.callback(sys.meta_path.remove, finder)
        for name in imported:
            finder.patch(name, import_module(name))  # waits if another thread is still importing it
        yield


class _Finder:
    """Lets the other finders find a driver, and wraps its loader."""

    def __init__(self, patches: Patches) -> None:
        self._patches = patches
        self._relays = Relays(patches)

    def patch(self, name: str, module: object) -> None:
        """Patch a module, unless the run has ended or a test has put a mock in its place."""
        if self in sys.meta_path and isinstance(getattr(module, "__spec__", None), ModuleSpec):
            PATCHES[name](module, self._patches, self._relays)

    def find_spec(self, name: str, path: Any, target: ModuleType | None = None, /) -> ModuleSpec | None:
        if name not in PATCHES:
            return None
        others = (each for each in sys.meta_path if each is not self and hasattr(each, "find_spec"))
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
