"""The command line, which parses arguments, calls `quorker.admin` and prints the result.

`program` lists the commands, and turns errors into one line and an exit code. `options` and
`values` parse, `output` prints, and `resources` has what all groups of commands share. Results go
to stdout and notes to stderr, so that JSON output stays valid.

This module works without the `cli` extra, so that it can say how to install the extra.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Sequence

from quorker_core.errors import EXIT_USAGE


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit code."""
    if importlib.util.find_spec("cyclopts") is None:
        print('quorker: the command line needs an extra: pip install "quorker[cli]"', file=sys.stderr)
        return EXIT_USAGE
    from quorker.cli.program import run  # late: it needs the extra

    return run(sys.argv[1:] if arguments is None else arguments)
