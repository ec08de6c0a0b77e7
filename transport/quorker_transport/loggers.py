"""Provides loggers that never raise the error of a program's filter, handler or record factory.

Python passes such an error to the code that logs. A filter that reads the current request works in
a program's views, but would end the thread of a connection. Only quorker's own loggers are changed.

The code that has failed may be what hides secrets. So such a record loses its values and its
traceback, and only the template of its message remains.
"""

import logging
import os
import sys
from contextlib import suppress
from functools import partial
from traceback import walk_tb
from typing import Any, Final

FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class Cause(str):
    """Marks a message that says why a connection has ended. It is kept even if logging fails, just
    as Python prints the error that ends a thread."""


def get_logger(name: str) -> logging.Logger:
    logger = logging.getLogger(name)
    vars(logger).update(handle=partial(handle_or_print, logger), makeRecord=partial(_make_record, logger))
    return logger


def _make_record(logger: logging.Logger, *fields: Any, **named: Any) -> logging.LogRecord:
    """Make a record, without the program's factory if that fails."""
    try:
        return type(logger).makeRecord(logger, *fields, **named)
    except Exception:  # noqa: BLE001  # The factory may raise anything.
        record = _without_values(logging.LogRecord(*fields[:7]))
        record.msg += " (without values, because the log record factory has failed)"
        return record


def _without_values(record: logging.LogRecord) -> logging.LogRecord:
    is_kept = bool(record.args) or isinstance(record.msg, Cause)
    text = str(record.msg) if is_kept else f"a message from {record.pathname}:{record.lineno}"
    return logging.LogRecord(record.name, record.levelno, record.pathname, record.lineno, text, (), None)


def handle_or_print(target: logging.Logger | logging.Handler, record: logging.LogRecord) -> None:
    """Give a record to a logger or a handler. If that fails, print the record and the reason."""
    kind: Any = type(target)  # Other libraries patch the class at any time.
    try:
        kind.handle(target, record)
    except Exception as error:  # noqa: BLE001  # A filter or handler may raise anything.
        with suppress(Exception):  # The record itself may be what fails.
            print_unlogged(logging.Formatter(FORMAT).format(_without_values(record)), error)


# A handler such as loguru's takes the first frame outside `logging` for the origin of a record.
handle_or_print.__code__ = handle_or_print.__code__.replace(co_filename=logging.__file__)


def print_unlogged(text: str, error: BaseException) -> None:
    """Print a text that could not be logged because of `error`. This avoids `sys.stderr`, which
    Celery redirects to a logger."""
    places = [(frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__)]
    file, line = next(
        (each for each in places[1:] if each[0] not in (logging.__file__, __file__)), places[-1]
    )
    text += (
        f"\n(printed here, because a log filter or handler raised {type(error).__name__} at {file}:{line})"
    )
    lines = [each if each.isprintable() else repr(each)[1:-1] for each in text.split("\n")]
    if sys.__stderr__ is not None:
        with suppress(OSError, ValueError):
            os.write(sys.__stderr__.fileno(), "\n  ".join(lines).encode() + b"\n")
