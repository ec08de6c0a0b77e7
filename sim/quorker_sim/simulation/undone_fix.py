"""Supports `with_bug` of `check_regression`, which undoes a fix for some runs.

A saved failure that passes may have lost its bug, because the code now takes other steps or other
times. Only a run with the bug shows that the file still finds it.
"""

from contextlib import AbstractContextManager
from pathlib import Path
from typing import TypeAlias

from quorker_core.errors import InvalidInput

UndoneFix: TypeAlias = AbstractContextManager[object]


def check_with_bug(with_bug: object) -> None:
    if with_bug is not None and not isinstance(with_bug, AbstractContextManager):
        raise InvalidInput(
            f"with_bug is {with_bug!r:.80}: give a context manager that undoes your fix, such as "
            f"`unittest.mock.patch.object(...)`. If a function returns one, call that function"
        )


def lost_bug(file: str | Path, outcome: str) -> AssertionError:
    """Return the error of a file that does not find its bug. `outcome` says how its runs ended."""
    return AssertionError(
        f"{file} does not find its bug: with `with_bug`, {outcome}. Check that `with_bug` undoes the fix "
        f"in the code that runs: a program that is named by its file or module imports its own copy, "
        f"which `patch` does not reach, so replace that file instead. If the fix is undone, search again with the bug, and replace the file"
    )
