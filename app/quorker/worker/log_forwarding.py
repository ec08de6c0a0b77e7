"""Passes the log records of a worker process to handlers that only its worker has.

A program may configure logging where no import repeats it: under `if __name__ == "__main__":`, or
through the options of its web server. Handlers cannot be copied into another process. So if a
logger has handlers in the worker and none in the loaded worker process, the process sends the
records of that logger through its pipe. Loggers that the app's imports have configured are left
alone.
"""

import json
import logging
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

from quorker.telemetry.task_logging import DefaultHandler, about_current_job, all_loggers, only_collects
from quorker_core.packing import Decoded
from quorker_transport.loggers import handle_or_print


class LoggerSetup(NamedTuple):
    """One logger of the worker. The name of the root logger is ""."""

    name: str
    level: int
    has_handlers: bool
    propagates: bool


def describe_loggers() -> list[LoggerSetup]:
    """In the worker: return the loggers that have a level or handlers."""
    return [
        LoggerSetup(
            "" if each is logging.root else each.name, each.level, bool(_writers(each)), each.propagate
        )
        for each in (logging.root, *all_loggers())
        if each.level or _writers(each)
    ]


def follow_loggers(loggers: Sequence[Sequence[Decoded]], send: Callable[[str, str], bool]) -> None:
    """In a worker process, apply the worker's logging setup to loggers that are not configured
    here.

    `send` takes the name of a logger and a record, and returns whether the worker is listening.
    """
    for name, level, has_handlers, propagates in loggers:
        logger = logging.getLogger(name)
        is_forwarded = has_handlers and not _writers(logger)
        if is_forwarded:
            logger.addHandler(_Forwarder(name, send))
            logger.propagate = propagates
        if is_forwarded or not logger.level:
            logger.setLevel(level or logger.level)


def write_forwarded(name: str, fields: str) -> None:
    """In the worker: give a record to the handlers of one logger. The worker process has already
    applied the levels of loggers, and it forwards the record separately for each ancestor
    logger."""
    record = logging.makeLogRecord(json.loads(fields))
    for handler in _writers(logging.getLogger(name)):
        if record.levelno >= handler.level:
            handle_or_print(handler, record)


def _writers(logger: logging.Logger) -> list[logging.Handler]:
    """Return the handlers that write the log. Each process has a default handler of its own."""
    return [
        each for each in logger.handlers if not only_collects(each) and not isinstance(each, DefaultHandler)
    ]


class _Forwarder(logging.Handler):
    """Sends log records to the worker. While the worker does not read the pipe, as between jobs,
    the records go to standard error."""

    def __init__(self, name: str, send: Callable[[str, str], bool]) -> None:
        super().__init__()
        self._logger_name = name
        self._send = send

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record)  # this also sets `message` and `exc_text`
            fields = {
                **vars(record),
                **about_current_job(),
                "msg": record.message,
                "args": None,
                "exc_info": None,
            }
            if not self._send(self._logger_name, json.dumps(fields, default=str, skipkeys=True)):
                print(text, file=sys.stderr)
        except Exception:  # noqa: BLE001  # a log handler must not fail the code that logs
            self.handleError(record)
