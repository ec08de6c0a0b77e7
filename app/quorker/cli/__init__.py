"""The command line, which parses arguments, calls `quorker.admin` and prints the result.

`program` lists the commands, and turns errors into one line and an exit code. `options` and
`values` parse, `output` prints, and `resources` has what all groups of commands share. Results go
to stdout and notes to stderr, so that JSON output stays valid.

This module works without the `cli` extra, so that it can say how to install the extra.
"""

import importlib.util
import os
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final

from quorker_core.errors import EXIT_REFUSED, EXIT_USAGE
lazy from quorker.cli.program import run
lazy from quorker.runtime.early_process import early_process
lazy from quorker.runtime.exiting import exit_despite_threads

THREADS_SECONDS: Final = 5.0  # At exit, a member or worker waits this long for the app's threads.
EXIT_SECONDS_MAX: Final = 15.0
_RUNNING_TASKS: Final = ("worker", "node")


def main(arguments: Sequence[str] | None = None, *, is_program: bool = False) -> int:
    """Run one command line and return its exit code. Set `is_program` if the process exits
    afterwards. That is also assumed if `arguments` is None, which stands for `sys.argv`."""
    if importlib.util.find_spec("cyclopts") is None:
        print('quorker: the command line needs an extra: pip install "quorker[cli]"', file=sys.stderr)
        return EXIT_USAGE
    words = sys.argv[1:] if arguments is None else arguments
    is_first = arguments is None and "quorker.application" not in sys.modules
    code = EXIT_REFUSED
    try:
        with early_process() if is_first and "worker" in words[:1] else nullcontext():
            code = run(words, is_first=is_first)
    finally:
        if (is_program or arguments is None) and words and words[0] in _RUNNING_TASKS:
            exit_despite_threads(partial(_exit_now, code), THREADS_SECONDS, EXIT_SECONDS_MAX)
    return code


def _exit_now(code: int) -> None:
    try:
        print("stopped although threads or exit handlers of the app were still running", flush=True)
    finally:
        os._exit(code)
