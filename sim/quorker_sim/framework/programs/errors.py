"""Decides what the errors of a program mean for the verdict of a run."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from traceback import walk_tb
from typing import Any, TypeAlias

from quorker_sim.framework.programs.lines import users_line
from quorker_sim.real.devices import Process
from quorker_sim.stories.story import EventKind
from quorker_sim.world.violation import Violation

ExpectedErrors: TypeAlias = type[BaseException] | Sequence[type[BaseException]]


class ErrorJudge:
    """Sees each error that a program does not catch, logs, or leaves in a task."""

    def __init__(self, expected: ExpectedErrors) -> None:
        self._expected = expected

    def on_uncaught(self, process: Process, error: BaseException) -> None:
        """End the process for an error that the program did not catch. Unless the program exits
        normally or a disk fault explains the error, the run fails."""
        is_normal = isinstance(error, SystemExit) and not error.code
        if is_normal or (process.has_disk_error and isinstance(error, OSError)):
            process.kill("ends" if is_normal else f"ends with {error!r}")
        elif not process.is_dead:
            process.site.fail(_violation_of(process, error))

    def on_unhandled(self, process: Process, error: BaseException | None) -> None:
        """Judge the error of a task, callback or thread, which does not end the process."""
        if error is not None and is_bug(error):
            self.on_uncaught(process, error)
        elif error is not None and not process.is_dead:
            process.site.tell(process.name, EventKind.NOTE, f"does not catch {error!r}", outlined=1)

    def on_log(self, process: Process, record: logging.LogRecord) -> None:
        if process.site.trace.story is not None and not process.is_dead:
            cause = f": {record.exc_info[1]!r}" if record.exc_info else ""
            text, is_grave = f"logs: {record.getMessage().strip()}{cause}", record.levelno >= logging.ERROR
            process.site.tell(process.name, EventKind.NOTE, text, outlined=int(is_grave))

    def watch(self, process: Process, task: asyncio.Task[Any]) -> None:
        """Take note of a new task of the process."""


def _violation_of(process: Process, error: BaseException) -> Violation:
    if isinstance(error, Violation):
        return error
    text, line = str(error), users_line(reversed([*walk_tb(error.__traceback__)]))
    if "bad yield" in text or "no running event loop" in text:
        text += ': pass runs_in="trio" or runs_in="asyncio" to the Simulation'
    if isinstance(error, AssertionError):
        violation = Violation(process.name, f"{text or 'an assertion fails'} at {line}")
    else:
        violation = Violation("exception", f"{type(error).__name__} in {process.name} at {line}: {text}")
    violation.__cause__ = error
    return violation


def leaves_of(error: BaseException) -> list[BaseException]:
    """Return the errors in a group, or the error itself."""
    return [leaf for each in getattr(error, "exceptions", ()) for leaf in leaves_of(each)] or [error]


def is_bug(error: BaseException) -> bool:
    """Return whether no fault explains an error. Faults cause I/O errors, which libraries replace
    by their own errors, but they cause no `KeyError`."""
    leaves = (each for each in leaves_of(error) if not isinstance(each, OSError | EOFError))
    return any(type(each).__module__ == "builtins" for each in leaves)
