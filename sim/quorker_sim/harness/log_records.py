"""Turns the log records of simulated code into lines of a story, which replace their printing."""

import logging
from collections.abc import Iterator

from quorker_sim.harness.summary import harmless
from quorker_sim.harness.user_lines import is_users
from quorker_sim.stories.events import Note, Trait
from quorker_sim.world.violation import error_repr


def note_of(record: logging.LogRecord) -> Note:
    """Return the line of a record. Like `logging`, raise nothing for a wrong format, because a run
    with a story must take the same course as one without."""
    try:
        message = record.getMessage().strip()
    except Exception as problem:  # noqa: BLE001  # The arguments may raise anything.
        message = f"{record.msg} (cannot be formatted: {error_repr(problem)})"
    error = record.exc_info[1] if record.exc_info else None
    cause = f": {error_repr(error)}" if error is not None else ""
    return Note(harmless(f"{message}{cause}"), Trait.LOGGED | Trait.ERROR, "logs: ")


def acting_handlers(logger: logging.Logger | None, record: logging.LogRecord) -> Iterator[logging.Handler]:
    """Yield the handlers of a record that do more than the story can replace."""
    while logger is not None:
        handlers = (each for each in logger.handlers if record.levelno >= each.level)
        yield from (each for each in handlers if not _only_prints(type(each)))
        logger = logger.parent if logger.propagate else None


def _only_prints(kind: type[logging.Handler]) -> bool:
    codes = (getattr(getattr(kind, name), "__code__", None) for name in ("handle", "emit"))
    is_plain = issubclass(kind, logging.StreamHandler | logging.NullHandler)
    return is_plain and not any(code and is_users(code.co_filename) for code in codes)
