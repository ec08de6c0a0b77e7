"""`app.testing()` runs the real job store and worker in memory, on a clock that the test moves.

No thread, process, socket or file is used. `pytest_quorker` has the fixture. `faults` lets the
processes of a test die and freeze.
"""

from typing import TYPE_CHECKING

from quorker.testing.app_under_test import AppUnderTest, JobRow
from quorker.testing.draining import TestingStopped
from quorker_core.errors import ConfigurationError

if TYPE_CHECKING:
    from quorker.testing.faults import (
        Request,
        Tried,
        World,
        at_least_once,
        each_once,
        in_order,
        no_orphans,
        survives,
        try_faults,
    )

__all__ = [
    "AppUnderTest",
    "JobRow",
    "Request",
    "TestingStopped",
    "Tried",
    "World",
    "at_least_once",
    "each_once",
    "in_order",
    "no_orphans",
    "survives",
    "try_faults",
]

if not TYPE_CHECKING:  # Type checkers would accept any name if they saw `__getattr__`.

    def __getattr__(name: str) -> object:
        """Import the names of `faults` on first use, because they need an optional package."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}", name=name)
        try:
            from quorker.testing import faults
        except ModuleNotFoundError as error:
            raise ConfigurationError(
                f"{name} needs the package {error.name}: pip install 'quorker[faults]'"
            ) from error
        return getattr(faults, name)
