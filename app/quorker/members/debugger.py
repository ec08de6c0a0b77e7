"""Lets `breakpoint()` use the terminal of `quorker dev`.

Tasks run in members and worker processes, whose input is empty and whose output goes to a log. So
`quorker dev` tells them the path of its terminal, which it does not read itself.
"""

import inspect
import os
import pdb  # noqa: T100
import sys
from collections.abc import Mapping
from functools import cache
from typing import Any, Final, TextIO

from quorker_transport.file_locks import lock_file

_TERMINAL: Final = "_QUORKER_TERMINAL"


def debugging_environment() -> Mapping[str, str]:
    """Return the variables for the members of `quorker dev`. A debugger that the user has chosen
    stays."""
    if os.environ.get("PYTHONBREAKPOINT"):
        return {}
    return {"PYTHONBREAKPOINT": f"{__name__}.stop_here", _TERMINAL: os.ttyname(0) if os.isatty(0) else ""}


class TerminalDebugger(pdb.Pdb):
    """Shares the terminal with the debuggers of other jobs, by prompting for one at a time."""

    def __init__(self, path: str) -> None:
        super().__init__(stdin=_opened(path, "r"), stdout=_opened(path, "w"), nosigint=True)
        self._path = path

    def interaction(self, *args: Any, **kwargs: Any) -> None:
        with _open(self._path, "r") as lock:
            lock_file(lock.fileno(), wait=True)
            super().interaction(*args, **kwargs)


def stop_here(*, header: str | None = None) -> None:
    """Start pdb in the function that has called `breakpoint()`."""
    if not (path := os.environ.get(_TERMINAL)):
        print("breakpoint() is skipped, because the input of `quorker dev` is no terminal", file=sys.stderr)
        return
    debugger = TerminalDebugger(path)
    own = inspect.currentframe()
    if header is not None:
        debugger.message(header)
    debugger.set_trace(own and own.f_back)


def _open(path: str, mode: str) -> TextIO:
    """Open a terminal without making it the controlling terminal of this process."""
    return open(os.open(path, os.O_RDWR | os.O_NOCTTY), "w" if mode == "w" else "r", buffering=1)


_opened: Final = cache(_open)
