"""Lets `random`, `uuid4` and `secrets` follow the seed while the code of a `Host` runs.

During a run, their functions are replaced, also in the modules that have imported them by name.
Each replacement calls the real function unless a host calls it. So workloads and other threads keep
the real generator, whose state no run touches.

All hosts share one stream for the whole run, so a restart does not repeat ids.
"""

from __future__ import annotations

import os
import random
import threading
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from quorker_sim.framework.imported_names import ImportedNames
from quorker_sim.world.randomness import key

T = TypeVar("T")


class HostRandomness:
    """Holds the random numbers of the hosts of one run. Use it only within `replacing`."""

    def __init__(self, seed: int) -> None:
        self.generator = random.Random(key(seed, "random of hosts"))
        self.entropy = random.Random(key(seed, "entropy of hosts"))  # `random.seed` must not repeat uuids.
        self.has_drawn = False

    def in_host(self, act: Callable[[], T]) -> T:
        token = _running.set(self)
        try:
            return act()
        finally:
            _running.reset(token)


_running: Final = ContextVar[HostRandomness | None]("the randomness of the running host", default=None)
_real_bytes = os.urandom
_real_seed = random.Random.seed


def _drawing() -> HostRandomness | None:
    """Return the randomness of the running host, if any, and note that it is used."""
    host = _running.get()
    if host is not None:
        host.has_drawn = True
    return host


def _urandom(size: int, /) -> bytes:
    return _real_bytes(size) if (host := _drawing()) is None else host.entropy.randbytes(size)


def _seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
    if a is None and (host := _drawing()):
        a = host.entropy.getrandbits(64)
    _real_seed(generator, a, version)


def _switch(name: str, real: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **named: Any) -> Any:
        host = _drawing()
        return (real if host is None else getattr(host.generator, name))(*args, **named)

    return staticmethod(call)  # Like the real function, it is not bound if a class stores it.


_METHODS: Final = {
    name: each for name in random.__all__ if hasattr(each := getattr(random, name), "__self__")
}
_SWITCHES: Final[dict[int, object]] = {
    id(_real_bytes): staticmethod(_urandom),
    **{id(real): _switch(name, real) for name, real in _METHODS.items()},
}
_IMPORTED: Final = ImportedNames(lambda name, _: name not in (__name__, "posix", "nt"))


class _Replacements:
    """Keeps the replacements in place until the last of the runs of all threads has ended."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._runs = 0
        self._undo = ExitStack()

    @contextmanager
    def __call__(self) -> Generator[None]:
        try:
            with self._lock:
                self._runs += 1
                for owner, name, replacement in [(random.Random, "seed", _seed), *_IMPORTED.find(_SWITCHES)]:
                    self._undo.callback(setattr, owner, name, vars(owner)[name])
                    setattr(owner, name, replacement)
            yield
        finally:
            with self._lock:
                self._runs -= 1
                if not self._runs:
                    self._undo.close()


replacing: Final = _Replacements()
