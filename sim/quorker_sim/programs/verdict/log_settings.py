"""Undoes, after a run, how its programs have configured logging. Servers do that at each start."""

import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from copy import copy
from typing import Any, Final

SETTINGS: Final = ("level", "handlers", "filters", "propagate", "disabled")


def _loggers() -> list[logging.Logger]:
    known = [logging.root, *logging.root.manager.loggerDict.values()]
    return [each for each in known if isinstance(each, logging.Logger)]


@contextmanager
def kept_log_settings() -> Generator[dict[str, Callable[..., Any]]]:
    """Restore all loggers after the block, and yield the replacements that this needs."""
    before: dict[logging.Logger, dict[str, Any]] = {}

    def keep(logger: logging.Logger) -> logging.Logger:
        if logger not in before:
            before[logger] = {name: copy(getattr(logger, name)) for name in SETTINGS}
        return logger

    def keep_all(real: Any, /, *args: Any, **named: Any) -> None:
        for logger in _loggers():  # Libraries that were imported during the run have new ones.
            keep(logger)
        real(*args, **named)

    def get_logger(real: Any, /, *args: Any) -> logging.Logger:
        return keep(real(*args))

    def leave_handlers_open(_: object) -> None: ...

    def configure_basics(real: Any, /, **named: Any) -> None:
        if named.get("force"):
            logging.root.handlers.clear()  # It would close them.
        elif logging.root.handlers and logging.root.handlers == before[logging.root]["handlers"]:
            # A real process would have no handler yet. The story replaces the new one.
            logging.root.addHandler(logging.NullHandler())
            if (level := named.get("level")) is not None:
                logging.root.setLevel(level)
        real(**named)

    for logger in _loggers():
        keep(logger)
    disabled = logging.root.manager.disable
    try:
        yield {
            "logging:Manager.getLogger": get_logger,
            "logging:basicConfig": configure_basics,
            "logging.config:_clearExistingHandlers": leave_handlers_open,
            **dict.fromkeys(("logging.config:dictConfig", "logging.config:fileConfig"), keep_all),
        }
    finally:
        for logger, settings in before.items():
            vars(logger).update(settings)
        logging.disable(disabled)  # also clears the caches of the loggers
