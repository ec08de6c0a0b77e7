"""Lets `random`, `uuid4` and `secrets` follow the seed while the code of a `Host` runs.

During a run, their functions are replaced, also in the modules that have imported them by name.
Each replacement calls the real function unless a host calls it. So workloads and other threads keep
the real generator, whose state no run touches.

All hosts share one stream for the whole run, so a restart does not repeat ids.
"""

import os
import random
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from typing import Any, Final

from quorker.isolation.imported_names import ImportedNames
from quorker.isolation.replacements import Replacements, replace
from quorker_sim.world.randomness import key


class HostRandomness:
    """Holds the random numbers of the hosts of one run. Use it only within `replacing`."""

    def __init__(self, seed: int) -> None:
        self.generator = random.Random(key(seed, "random of hosts"))
        self.entropy = random.Random(key(seed, "entropy of hosts"))  # `random.seed` must not repeat uuids.
        self.has_drawn = False

    def in_host[T](self, act: Callable[[], T]) -> T:
        with _running.set(self):
            return act()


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


_PUBLIC: Final[list[str]] = vars(random)["__all__"]
_METHODS: Final = {name: each for name in _PUBLIC if hasattr(each := getattr(random, name), "__self__")}
_SWITCHES: Final[dict[int, object]] = {
    id(_real_bytes): staticmethod(_urandom),
    **{id(real): _switch(name, real) for name, real in _METHODS.items()},
}
_IMPORTED: Final = ImportedNames(lambda name, _: name not in (__name__, "posix", "nt"))


def _install(undo: ExitStack) -> None:
    for owner, name, replacement in [(random.Random, "seed", _seed), *_IMPORTED.find(_SWITCHES)]:
        replace(undo, owner, name, replacement)


replacing: Final = Replacements(_install)
