"""Lets `random`, `uuid4` and `secrets` follow the seed while the code of a `Host` runs.

The functions of `random` are methods of one hidden generator, and modules import them by name. So
that generator gets the host's state for each handler, and its own state back afterwards. Each host
has its own stream, so that shrinking can remove one host's events and keep the draws of the others.
A restart continues the stream, because a new process must not repeat the ids of the old one.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from quorker_sim.world.randomness import key

T = TypeVar("T")
_entropy: Final = ContextVar[random.Random | None]("the entropy of the running host", default=None)


class HostRandomness:
    """Holds the random numbers of one host for a whole run."""

    def __init__(self, seed: int, host: int) -> None:
        self._state = random.Random(key(seed, "random", host)).getstate()
        self._entropy = random.Random(key(seed, "entropy", host))  # `random.seed` must not repeat uuids.

    def call(self, act: Callable[[], T]) -> T:
        outside, token = random.getstate(), _entropy.set(self._entropy)
        random.setstate(self._state)
        try:
            return act()
        finally:
            self._state = random.getstate()
            random.setstate(outside)
            _entropy.reset(token)


@contextmanager
def entropy_of_hosts() -> Generator[None]:
    """Replace the operating system's randomness in `HostRandomness.call` during the block. All
    other callers get the real one."""
    real_bytes, real_seed = os.urandom, random.Random.seed

    def urandom(size: int, /) -> bytes:
        return real_bytes(size) if (entropy := _entropy.get()) is None else entropy.randbytes(size)

    def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
        entropy = _entropy.get()
        real_seed(generator, entropy.getrandbits(64) if a is None and entropy else a, version)

    replacements = ((os, "urandom", urandom), (random, "_urandom", urandom), (random.Random, "seed", seed))
    with ExitStack() as undo:
        for owner, name, replacement in replacements:
            undo.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, replacement)
        yield
