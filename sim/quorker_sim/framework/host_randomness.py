"""Lets `random`, `uuid4` and `secrets` follow the seed while the code of a `Host` runs.

The functions of `random` are methods of one hidden generator, and modules import them by name. So
that generator gets the state of the hosts for their handlers, and its own state for the rest of the
user's code. Exchanging the states for each handler would double the time of a run. So the state of
the hosts stays in place until a workload or an oracle has its turn.

All hosts share one stream for the whole run, so a restart does not repeat ids.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, Final, ParamSpec, TypeVar

from quorker_sim.world.randomness import key

T = TypeVar("T")
P = ParamSpec("P")
_entropy: Final = ContextVar[random.Random | None]("the entropy of the running host", default=None)


class HostRandomness:
    """Holds the random numbers of the hosts of one run. Use it only within `replacing`."""

    def __init__(self, seed: int) -> None:
        self._other_state = random.Random(key(seed, "random of hosts")).getstate()
        self._entropy = random.Random(key(seed, "entropy of hosts"))  # `random.seed` must not repeat uuids.
        self._is_in_place = self._is_within_test = False

    def in_host(self, act: Callable[[], T]) -> T:
        self._put_in_place(of_hosts=True)
        token = _entropy.set(self._entropy)
        try:
            return act()
        finally:
            _entropy.reset(token)
            if self._is_within_test:  # For example, a fault has started the host.
                self._put_in_place(of_hosts=False)

    def of_test(self, function: Callable[P, None]) -> Callable[P, None]:
        """Wrap a function that may run the user's code outside of hosts."""

        def call(*args: P.args, **named: P.kwargs) -> None:
            self._put_in_place(of_hosts=False)
            before, self._is_within_test = self._is_within_test, True
            try:
                function(*args, **named)
            finally:
                self._is_within_test = before

        return call

    def _put_in_place(self, *, of_hosts: bool) -> None:
        if self._is_in_place != of_hosts:
            state, self._other_state = self._other_state, random.getstate()
            random.setstate(state)
            self._is_in_place = of_hosts

    @contextmanager
    def replacing(self) -> Generator[None]:
        """Replace the operating system's randomness for hosts during the block."""
        real_bytes, real_seed = os.urandom, random.Random.seed

        def urandom(size: int, /) -> bytes:
            return real_bytes(size) if (entropy := _entropy.get()) is None else entropy.randbytes(size)

        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            entropy = _entropy.get()
            real_seed(generator, entropy.getrandbits(64) if a is None and entropy else a, version)

        places = ((os, "urandom", urandom), (random, "_urandom", urandom), (random.Random, "seed", seed))
        with ExitStack() as undo:
            undo.callback(self._put_in_place, of_hosts=False)
            for owner, name, replacement in places:
                undo.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, replacement)
            yield
