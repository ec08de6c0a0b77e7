"""Defines the warning of a simulation, for what changes no verdict."""

import sys
import warnings
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import quorker.isolation

_FOLDERS: Final = (
    quorker.isolation.__file__.removesuffix("__init__.py"),
    __file__.removesuffix(str(Path("world", "warning.py"))),
)


class SimulationWarning(UserWarning):
    """Warns of something that does not change the verdict, such as a run that is not deterministic,
    or a part of a service that the simulator only imitates.

    A replay, a sweep and `Simulation.search` give data instead of raising an error, so they also
    report with this warning what `NotTested` would say.
    """


def warn(text: str) -> None:
    """Issue a `SimulationWarning` at the line that has called the simulator."""
    warnings.warn(text, SimulationWarning, skip_file_prefixes=_FOLDERS)


@contextmanager
def printed_warnings() -> Generator[list[str]]:
    """Print each different `SimulationWarning` of the block as one line on stderr, as suits a
    command. Yield the list of their texts."""
    texts: list[str] = []
    usual = warnings.showwarning

    def show(message: Warning | str, category: type[Warning], *place: Any, **more: Any) -> None:
        if category is not SimulationWarning:
            usual(message, category, *place, **more)
        elif str(message) not in texts:
            texts.append(str(message))
            sys.stderr.write(f"warning: {message}\n")

    with warnings.catch_warnings():
        warnings.simplefilter("always", SimulationWarning)
        warnings.showwarning = show
        yield texts
