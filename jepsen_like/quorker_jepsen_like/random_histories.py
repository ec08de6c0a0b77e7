"""Generates linearizable histories of many busy clients, and broken histories, to test and measure
the search."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final, Protocol

from quorker_sim.oracles.linearizability.histories import LineKind, Operation
from quorker_sim.oracles.linearizability.search import FencedLock, Model, Register, TextMap

ORDERS: Final[dict[str, Callable[[Random], float]]] = {
    "at the call": lambda random: random.random() / 100,
    "at the return": lambda random: 1 - random.random() / 100,
    "at either": lambda random: (random.choice((0, 99)) + random.random()) / 100,
    "at random": lambda random: random.random(),
}
"""Each function draws the moment at which an operation takes effect, as a fraction of its
duration."""


class Thing(Protocol):
    """Describes a shared object, together with a client that chooses operations on it."""

    def act(self, random: Random, number: int) -> tuple[str, object, object]:
        """Perform a random operation, and return its function, argument and result."""
        ...


class LiveRegister:
    """Simulates a register to which `values` different values are written. With 0, every value is
    new."""

    def __init__(self, values: int = 0) -> None:
        self._values = values
        self._past: list[int | None] = [None]

    def act(self, random: Random, number: int) -> tuple[str, object, object]:
        function = random.choice(("read", "write", "cas"))
        now = self._past[-1]
        new = random.randrange(self._values) if self._values else number
        if function == "read":
            return function, None, now
        old = random.choice(self._past[-3:])
        if function == "cas" and old != now:
            return function, (old, new), LineKind.FAIL
        self._past.append(new)
        return (function, new, None) if function == "write" else (function, (old, new), LineKind.OK)


class LiveText:
    def __init__(self) -> None:
        self._text = ""

    def act(self, random: Random, number: int) -> tuple[str, object, object]:
        if random.random() < 0.5:
            return "get", None, self._text
        self._text = str(number)
        return "put", self._text, None


class LiveLock:
    def __init__(self) -> None:
        self._token = 0

    def act(self, random: Random, number: int) -> tuple[str, object, object]:
        if not self._token:
            self._token = number + 1
            return "acquire", None, self._token
        if random.random() < 0.8:
            return "acquire", None, None
        token, self._token = self._token, 0
        return "release", token, True


THINGS: Final[dict[str, tuple[Callable[[], Thing], Model]]] = {
    "register": (LiveRegister, Register()),
    "text": (LiveText, TextMap()),
    "lock": (LiveLock, FencedLock()),
}


def busy_history(thing: Thing, seed: int, order: str, clients: int = 50, size: int = 1000) -> list[Operation]:
    """Return a linearizable history in which each client calls again as soon as it has its
    answer."""
    random = Random(seed)
    free = [0] * clients
    spans: list[tuple[float, int, int, int]] = []
    for number in range(size):
        client = number % clients
        called = free[client] + 1
        returned = free[client] = called + random.randint(1, 1_000_000)
        spans.append((called + (returned - called) * ORDERS[order](random), client, called, returned))
    return [
        Operation(client, *thing.act(random, number), called, returned)
        for number, (_, client, called, returned) in enumerate(sorted(spans))
    ]


def with_old_answer(history: Sequence[Operation]) -> list[Operation]:
    """Return a copy of the history that is not linearizable: a late read or lock acquisition gets
    the answer of an early one."""
    positions = [
        position
        for position, each in enumerate(history)
        if each.function in ("read", "get", "acquire") and each.result
    ]
    spoiled = list(history)
    late = positions[len(positions) * 8 // 10]
    spoiled[late] = replace(history[late], result=history[positions[len(positions) // 10]].result)
    return spoiled
