"""`quorker sim` is the command line of the simulator. The app finds it through an entry point.

This module works without the `sim` extra; the others need it.
"""

import importlib.util
from typing import Annotated

from cyclopts import App as Program
from cyclopts import Parameter

from quorker_core.errors import ConfigurationError
lazy from quorker_sim.commands.program import sim_program
lazy from quorker_sim.search.real_process import OWN_PROCESS

HELP = "Run, replay and search simulated clusters."
NEEDS_EXTRA = 'the simulator needs an extra: pip install "quorker[sim]"'


def is_installed() -> bool:
    return importlib.util.find_spec("simpy") is not None


def load_program() -> Program:
    """Return the `sim` commands, or a command that names the missing extra."""
    if not is_installed():
        return Program(
            name="sim",
            help=HELP,
            help_epilogue=NEEDS_EXTRA,
            default_command=missing,
            result_action="return_value",
        )
    return sim_program


def take_process() -> None:
    """Tell the simulator that this process was started for one of its commands."""
    OWN_PROCESS.set()


def missing(*_: Annotated[str, Parameter(allow_leading_hyphen=True)]) -> int:
    raise ConfigurationError(NEEDS_EXTRA)
