"""Defines the warning of a simulation that tests less than it was asked to."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Generator
from contextlib import contextmanager
from traceback import walk_stack
from typing import Any


class SimulationWarning(UserWarning):
    """Warns that a simulation does not do what it was told, or that its pass proves little.

    A search warns if one of the following is true of all its runs:

    * No call succeeded outside of `setup` and `check`.
    * A kind of fault that you named or injected had no effect.
    * A call of `inject` came after the duration, or a crash ended a pause and you injected one.
    * No command was sent to the new class of a `cluster.upgrade`.
    * A custom fault or a background function never continued after a line at which it sleeps.
    * A workload, a custom fault or an `on_applied` method never ran.
    * `ExactlyOnce` saw no acknowledged write, or `Linearizable` reached no verdict.

    It also warns if no request succeeded in most runs, or if a run is not deterministic. With
    `Programs`, it warns of these signs of a bug or of a wrong setup:

    * Your code catches and logs an error such as a `KeyError` or an `AssertionError`.
    * A program imports no module of its own.
    * Two hosts with different programs open the same SQLite path outside of `data_dir`.
    """


def warn(text: str) -> None:
    """Issue a `SimulationWarning` at the line that has called the simulator."""
    frames = walk_stack(sys._getframe())  # pyright: ignore[reportPrivateUsage]
    packages = (frame.f_globals.get("__name__", "").partition(".")[0] for frame, _ in frames)
    level = next((level for level, package in enumerate(packages, 1) if package != "quorker_sim"), 1)
    warnings.warn(text, SimulationWarning, stacklevel=level)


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
