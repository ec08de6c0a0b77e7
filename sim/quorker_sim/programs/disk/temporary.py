"""Lets `tempfile` use the simulated disk, with names that follow the seed."""

import os
import tempfile
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any, Final

from quorker_sim.programs.disk.finalizers import note_opener
from quorker_sim.programs.processes.process import here
from quorker_sim.world.randomness import key

_unlink: Final = os.unlink


@contextmanager
def simulated_removal() -> Generator[None]:
    """Replace the `os.unlink` that `NamedTemporaryFile` keeps as a default argument."""
    closer: type = vars(tempfile)["_TemporaryFileCloser"]
    methods = vars(closer).values()
    before = {each: each.__defaults__ for each in methods if getattr(each, "__defaults__", None)}
    try:
        for method, defaults in before.items():
            method.__defaults__ = tuple(os.unlink if each is _unlink else each for each in defaults)
        yield
    finally:
        for method, defaults in before.items():
            method.__defaults__ = defaults


def _next_name(*_: object) -> str:
    process = here()
    drawn = key(
        process.world.case.seed, "tempfile", process.name, process.start_number, next(process.numbers)
    )
    return f"{drawn:08x}"[-8:]


def _new_closer(real: Any, closer: object, /, *args: Any, **named: Any) -> None:
    real(closer, *args, **named)
    note_opener(closer)


OF_TEMPFILE: Final[dict[str, Callable[..., Any]]] = {
    "tempfile:_RandomNameSequence.__next__": _next_name,
    "tempfile:_TemporaryFileCloser.__init__": _new_closer,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
