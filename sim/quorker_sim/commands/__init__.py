"""`quorker sim` is the command line of the simulator. The app finds it through an entry point.

This module works without the `sim` extra; the others are only loaded for a command of this group.
"""

from __future__ import annotations

import importlib.util
from typing import Annotated

from cyclopts import App as Program
from cyclopts import Parameter

from quorker_core.errors import ConfigurationError

HELP = "Run, replay and search simulated clusters."
MODULE = "quorker_sim.commands.program"


def is_installed() -> bool:
    return importlib.util.find_spec("simpy") is not None


def register(program: Program) -> None:
    """Add the `sim` commands, or a command that names the missing extra."""
    if not is_installed():
        program.command(missing, name="sim")
    else:
        program.command(f"{MODULE}:sim_program", name="sim", help=HELP)


def take_process() -> None:
    """Load the commands, and tell the simulator that this process was started for one of them."""
    if is_installed():
        from quorker_sim.runs.real_process import OWN_PROCESS

        importlib.import_module(MODULE)
        OWN_PROCESS.set()


def missing(*_: Annotated[str, Parameter(allow_leading_hyphen=True)]) -> int:
    """Run, replay and search simulated clusters. Needs `pip install "quorker[sim]"`."""
    raise ConfigurationError('the simulator needs an extra: pip install "quorker[sim]"')
