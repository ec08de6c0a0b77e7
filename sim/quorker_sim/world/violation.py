"""Defines the error with which any part of the simulator reports a broken guarantee."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from traceback import walk_tb
from typing import Final

_CODE: Final = re.compile(r" \[[A-Z]\d+\]$")


def plain_name(oracle: str) -> str:
    """Return the name that people read. Programs know some oracles by a name with a code, such as
    "fenced [T4]"."""
    return _CODE.sub("", oracle)


def error_repr(error: BaseException) -> str:
    """Return the `repr` of an error, or the usual form if its class leaves the message out, as
    those of redis-py do."""
    shown, message = repr(error), error.args[0] if error.args else ""
    if not isinstance(message, str) or message in shown or repr(message) in shown:
        return shown
    return f"{type(error).__name__}({message!r})"


def error_words(error: BaseException) -> str:
    """Return the type and the message of an error, and the last place in its traceback outside the
    standard library, whose lines differ between Pythons."""
    words = f"{type(error).__name__}: {error}".removesuffix(": ")
    places = [
        f"{Path(frame.f_code.co_filename).name}:{line}"
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in sys.stdlib_module_names
    ]
    return f"{words} (raised at {places[-1]})" if places else words


class Violation(Exception):
    """Raised when a run breaks a guarantee. `oracle` identifies the guarantee, and `detail` says
    what was observed.

    A story blames the member or client with whose name `detail` begins, or the lane `blames`.
    """

    def __init__(self, oracle: str, detail: str, *, blames: str = "") -> None:
        super().__init__(oracle, detail)
        self.oracle = oracle
        self.detail = detail
        self.blames = blames

    def __str__(self) -> str:
        return f"{plain_name(self.oracle)}: {self.detail}"


def violation_of(error: BaseException) -> Violation:
    """Return the violation that an error, or the first one of a group, stands for."""
    while causes := getattr(error, "exceptions", ()):
        error = causes[0]
    if isinstance(error, Violation):
        return error
    violation = Violation("exception", error_words(error))
    violation.__cause__ = error
    return violation


def budget_spent(events: str) -> Violation:
    """Return the violation of a run that has used up `events_max` with these events."""
    return Violation("event budget", f"{events}; if the run is only long or busy, raise `events_max`")
