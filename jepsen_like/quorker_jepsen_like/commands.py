"""Defines how tests run the `quorker` command, in a subprocess or in the test's own process."""

import sys
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

COMMAND_SCRIPT: Final = "from quorker.cli import main; raise SystemExit(main())"
COMMAND: Final = (sys.executable, "-c", COMMAND_SCRIPT)


class Ran(NamedTuple):
    """Holds the exit code of a command, and what it printed."""

    code: int
    out: str
    err: str


Quorker: TypeAlias = Callable[..., Ran]
"""Runs `quorker` with these arguments."""
