"""Puts what a `Host` logs into the story, so that a search does not print the records of all its
runs. Handlers that do more than write a text still get them."""

import logging
from contextlib import ExitStack
from typing import Final

from quorker.isolation.replacements import Replacements, replace
from quorker_sim.harness.log_records import acting_handlers
from quorker_sim.hosts.host import calling_machine


def _install(undo: ExitStack) -> None:
    real = logging.Logger.callHandlers

    def call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
        if (machine := calling_machine()) is None:
            real(logger, record)
            return
        machine.tell_logged(record)
        for handler in acting_handlers(logger, record):
            handler.handle(record)

    replace(undo, logging.Logger, "callHandlers", call_handlers)


logging_to_story: Final = Replacements(_install)
