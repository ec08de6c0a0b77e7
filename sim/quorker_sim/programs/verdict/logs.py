"""Puts what a program logs into the story, and shows the errors in it to the judge.

Servers catch what their handlers raise, so the log is the only place where such an error appears.
"""

import logging
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorker_sim.harness.log_records import acting_handlers, note_of
from quorker_sim.programs.processes.process import here
from quorker_sim.stack_engine.threads import in_loop
from quorker_sim.stories.events import EventKind, Note, Trait
from quorker_sim.world.violation import error_repr

WORKER: Final = "quorker.worker"  # This logger has a warning for each attempt that is retried.
REDIRECTED: Final = "celery.redirected"  # Celery's worker sends what a task prints to this logger.


def _is_enabled(real: Any, logger: logging.Logger, level: int) -> bool:
    """Let no setting of a logger hide an error."""
    least = logging.WARNING if logger.name == WORKER else logging.ERROR
    return level >= least or bool(real(logger, level))


def _handle(real: Any, logger: logging.Logger, record: logging.LogRecord) -> None:
    real(logger, record)
    if not (record.exc_info and (error := record.exc_info[1]) is not None):
        return
    if record.levelno >= logging.ERROR:
        _judge(error, is_retried=record.name.partition(".")[0] == "quorker")
    elif record.levelno >= logging.WARNING and record.name == WORKER:
        in_loop(partial(here().errors.on_failed_attempt, here(), error))


def _call_handlers(_: Any, logger: logging.Logger, record: logging.LogRecord) -> None:
    for kind in (type(each) for each in acting_handlers(logger, record)):
        here().errors.evidence.skipped_handlers.add(f"{kind.__module__}.{kind.__name__}")
    if record.name == REDIRECTED:
        here().on_print(record.getMessage())
    elif here().world.trace.story is not None:
        _tell(note_of(record), is_grave=record.levelno >= logging.ERROR)


def _print_error(*_: object) -> None:
    """Replace a method with which a server of the standard library prints the current error."""
    if (error := sys.exception()) is not None:
        _tell(Note(f"prints {error_repr(error)}", Trait.ERROR), is_grave=True)
        _judge(error)


def _tell(what: Note, *, is_grave: bool) -> None:
    process = here()
    if not process.is_dead:
        process.world.tell(process.name, EventKind.NOTE, what, outlined=int(is_grave))


def _judge(error: BaseException, *, is_retried: bool = False) -> None:
    in_loop(partial(here().errors.on_logged, here(), error, is_retried=is_retried))


LOGGING: Final[dict[str, Callable[..., Any]]] = {
    "logging:Logger.isEnabledFor": _is_enabled,
    "logging:Logger.handle": _handle,
    "logging:Logger.callHandlers": _call_handlers,
    "socketserver:BaseServer.handle_error": _print_error,
    "wsgiref.handlers:BaseHandler.log_exception": _print_error,
}
"""Holds the replacements by MODULE:NAME. Each gets the real function first."""
