"""Lets simulations choose the order in which trio runs the tasks that are ready.

trio shuffles these tasks with its own random generator. It has a private flag for Hypothesis, which
makes the order depend only on that generator.
"""

from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from importlib import import_module
from random import Random
from typing import Any

import trio

from quorker_transport.assumptions import assumption, in_own_thread


def tasks_ordered_by(generator: object) -> AbstractContextManager[None]:
    """Replace trio's random generator in a `with` block. Its method `shuffle` gets the tasks that
    are ready, and trio runs them from last to first. Call this outside of `trio.run`."""
    _trio_asks_the_generator()
    return _replacing(generator)


@contextmanager
def _replacing(generator: object) -> Generator[None]:
    scheduler: Any = import_module("trio._core._run")
    before = scheduler._ALLOW_DETERMINISTIC_SCHEDULING, scheduler._r
    scheduler._ALLOW_DETERMINISTIC_SCHEDULING = True
    scheduler._r = generator
    try:
        yield
    finally:
        scheduler._ALLOW_DETERMINISTIC_SCHEDULING, scheduler._r = before


@assumption(
    "the random generator of trio's scheduler",
    refuses="a simulation",
    otherwise="its tasks would not run in the order that it chooses",
)
def _trio_asks_the_generator() -> bool:
    shuffled: list[object] = []

    class Noting(Random):
        def shuffle(self, x: Any) -> None:
            shuffled.extend(x)

    async def is_shuffled() -> bool:
        return trio.lowlevel.current_task() in shuffled

    with _replacing(Noting(0)):
        return in_own_thread(lambda: trio.run(is_shuffled))
