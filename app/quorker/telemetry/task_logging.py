"""The log of `quorker node` and `quorker worker`, which includes what tasks log.

The commands write to standard error, unless the app configures logging itself. `basicConfig` does
nothing if the root logger has a handler, so quorker removes its handler while the app is loaded,
and puts it back only if the app has installed none.
"""

import json
import logging
import re
import reprlib
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final, Literal, TypeAlias

from quorker.context import JobLogHandler, current_job
from quorker.telemetry import sentry
from quorker.values.failure import Failure, exception_of, one_line
from quorker.values.printable import printable_lines
from quorker.values.remote_errors import formattable
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_transport.loggers import FORMAT, get_logger

LogFormat: TypeAlias = Literal["text", "json"]

TRACEPARENT: Final = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}.*")
DEFAULT_LEVEL: Final = logging.INFO
ABOUT: Final = "quorker_job"
_NOT_EXTRA: Final = frozenset({*vars(logging.makeLogRecord({})), "message", "asctime", ABOUT})
_level = logging.NOTSET
_format: LogFormat = "text"


class JobFormatter(logging.Formatter):
    """Appends the running job's id and task to each log message: `order 7 is paid [job
    17579MQEEE001 charge]`.

    Control characters are escaped, and further lines are indented, so a message cannot fake another
    log record.
    """

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  # `logging` defines this name.
        text = super().formatMessage(record)
        job = current_job.get()
        return text if job is None else f"{text} [job {job.id} {job.task}]"

    def format(self, record: logging.LogRecord) -> str:
        return printable_lines(super().format(record))


class JsonFormatter(logging.Formatter):
    """Formats each log record as one line of JSON.

    A record from a job has its `job` and `task`, and the `trace` of the code that enqueued it. The
    fields of `extra=` follow, with the prefix `extra_` if their name is taken.
    """

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
            **(vars(record) | about_current_job()).get(ABOUT, {}),
        }
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        elif record.exc_text:  # A worker process has forwarded the record.
            line["exception"] = record.exc_text
        if record.stack_info:
            line["stack"] = record.stack_info
        for name, value in vars(record).items():
            if name not in _NOT_EXTRA:
                line[f"extra_{name}" if name in line else str(name)] = _json_value(value)
        return json.dumps(line)


def _json_value(value: object) -> object:
    """Return the value as JSON can hold it. Dates, NaN and other objects become text."""
    try:
        return json.loads(json.dumps(value, default=str, allow_nan=False))
    except Exception:  # noqa: BLE001  # User code runs in `__str__`, and the line must not be lost.
        return reprlib.repr(value)


def log_failure(grant: JobGrant, failure: Failure, level: int, what: str) -> None:
    """Write the one log record of a failed attempt, with its exception as `exc_info`."""
    logger = get_logger("quorker.worker")
    logger.disabled = False  # The app may have configured logging again; see `enable_own_loggers`.
    with sentry.no_events():  # `sentry.report` has sent the event.
        logger.log(
            level,
            "job %s (%s) failed in attempt %d %s: %s",
            *(grant.job_id, grant.task, grant.attempt, what, one_line(failure)),
            exc_info=formattable(exception_of(failure)) if failure.trace else None,
            extra=about(grant),
        )


def about(grant: JobGrant) -> dict[str, dict[str, str]]:
    """Return the `extra` argument for a log record about a job that is logged outside of the
    job."""
    return {ABOUT: _about(grant.job_id, grant.task, dict(grant.headers))}


def about_current_job() -> dict[str, dict[str, str]]:
    """Return the `extra` fields that name the running job, or an empty dict outside of a job."""
    job = current_job.get()
    return {} if job is None else {ABOUT: _about(job.id, job.task, job.headers)}


def _about(job_id: str, task: str, headers: Mapping[str, str]) -> dict[str, str]:
    found = TRACEPARENT.fullmatch(headers.get("traceparent", ""))
    return {"job": job_id, "task": task} | ({"trace": found[1]} if found else {})


class DefaultHandler(logging.StreamHandler):  # type: ignore[type-arg]  # `StreamHandler` is generic only in the type stubs
    """Writes to standard error, except for records that a handler of the app has written there."""

    def filter(self, record: logging.LogRecord) -> bool:
        logger = logging.getLogger(record.name)
        while logger.parent is not None:
            if any(
                is_console(each) and record.levelno >= each.level and each.filter(record)
                for each in logger.handlers
            ):
                return False
            logger = logger.parent
        return bool(super().filter(record))


def is_console(handler: logging.Handler) -> bool:
    return getattr(handler, "stream", False) in (sys.stderr, sys.stdout, sys.__stderr__, sys.__stdout__)


def _is_default(handler: logging.Handler) -> bool:
    """Return whether quorker or a bare `basicConfig()` made the handler. `logging.info(...)` calls
    `basicConfig()` too."""
    is_own = isinstance(handler, DefaultHandler)
    is_stderr = getattr(handler, "stream", False) in (sys.stderr, sys.__stderr__)
    is_plain = type(handler) is logging.StreamHandler and not handler.filters and not handler.level
    return is_own or (is_plain and is_stderr and _is_default_format(handler.formatter))


def _is_default_format(formatter: logging.Formatter | None) -> bool:
    fields = {name: f"<{name}>" for name in _NOT_EXTRA}
    try:
        text = formatter and logging.Formatter.formatMessage(formatter, logging.makeLogRecord(fields))
    except AttributeError, TypeError, ValueError:  # The format needs a number, or a field of the app.
        return False
    return text in (FORMAT % fields, logging.BASIC_FORMAT % fields)


def only_collects(handler: logging.Handler) -> bool:
    """Return whether the handler only copies records to a service such as Sentry. With only such
    handlers, the app still needs quorker's default log output."""
    package = type(handler).__module__.partition(".")[0]
    return isinstance(handler, logging.NullHandler | JobLogHandler) or package in (
        "sentry_sdk",
        "opentelemetry",
    )


def _new_handler() -> logging.Handler:
    handler = DefaultHandler()
    handler.setFormatter(JsonFormatter() if _format == "json" else JobFormatter(FORMAT))
    return handler


def _remove_default_handlers() -> None:
    for handler in list(filter(_is_default, logging.root.handlers)):
        logging.root.removeHandler(handler)


def all_loggers() -> list[logging.Logger]:
    return [
        each for each in list(logging.root.manager.loggerDict.values()) if isinstance(each, logging.Logger)
    ]


def log_tasks(level: int, log_format: LogFormat = "text") -> None:
    """Apply `--log-level` and `--log-format`. Where an option has its default value, the app's own
    logging configuration takes precedence."""
    global _level, _format
    _level = level
    _format = log_format
    _remove_default_handlers()
    if logging.root.level == logging.WARNING and all(map(only_collects, logging.root.handlers)):
        logging.root.setLevel(level)
    _complete_configuration()


def _complete_configuration() -> None:
    _remove_default_handlers()
    if all(map(only_collects, logging.root.handlers)):
        logging.root.addHandler(_new_handler())
    if _level != DEFAULT_LEVEL:
        logging.root.setLevel(_level)
    if _format == "json":
        for logger in (logging.root, *all_loggers()):
            for handler in filter(is_console, logger.handlers):
                handler.setFormatter(JsonFormatter())


@contextmanager
def app_may_configure_logging() -> Generator[None]:
    """Let the app configure logging in this block, for example in its imports or start hooks.
    Afterwards, add the parts of quorker's logging setup that are missing."""
    last_resort = logging.lastResort
    if _level:
        _remove_default_handlers()
        logging.lastResort = _new_handler()
    try:
        yield
    finally:
        if _level:
            logging.lastResort = last_resort
            _complete_configuration()
        enable_own_loggers()


def enable_own_loggers() -> None:
    """Enable quorker's loggers again. By default, `dictConfig` and `fileConfig` disable all
    existing loggers, which would hide failed jobs and lost members."""
    for logger in all_loggers():
        if logger.name.partition(".")[0] == "quorker":
            logger.disabled = False


def task_log_options() -> tuple[int, LogFormat]:
    """Return the log level and format that worker processes pass to `log_tasks`. If the level is 0,
    they do not call `log_tasks`."""
    return _level, _format
