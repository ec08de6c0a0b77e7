"""Defines the error of the third verdict, for runs that break nothing and prove nothing."""

import sys
from collections.abc import Iterable
from typing import Final

from quorker_core.errors import QuorkerError

SKIPS_ASSERTIONS: Final = "Python skips all `assert` statements: run it without -O, and unset PYTHONOPTIMIZE"


class NotTested(QuorkerError):
    """Raised when no guarantee broke, but the runs have not tested what you asked for. It fails a
    test, and a command exits with code 1."""

    missing: tuple[str, ...]
    """One sentence for each thing that was missing, with its remedy."""

    def __init__(self, *missing: str) -> None:
        super().__init__(*missing)
        self.missing = missing

    def __str__(self) -> str:
        return "\n".join(f"not tested: {each}" for each in self.missing)


def require_tested(missing: Iterable[str]) -> None:
    """Raise `NotTested` if anything is missing."""
    __tracebackhide__ = True
    if missing := tuple(missing):
        raise NotTested(*missing)


def require_assertions() -> None:
    """Raise `NotTested` if Python skips `assert` statements, of which most checks consist."""
    __tracebackhide__ = True
    if sys.flags.optimize:
        raise NotTested(SKIPS_ASSERTIONS)
