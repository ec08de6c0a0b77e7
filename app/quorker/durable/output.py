"""Keeps a replay from repeating the log lines and the spans of its body."""

from __future__ import annotations

import logging
import sys
from contextlib import AbstractContextManager, nullcontext
from functools import cache
from typing import Any

from quorker.context import current_job


def muted_replay() -> AbstractContextManager[object]:
    """Return a block in which a body writes no log lines and spans while it is replaying."""
    _drop_replayed_lines()
    if "opentelemetry.trace" not in sys.modules:
        return nullcontext()
    from quorker.telemetry.tracing import without_replayed_spans

    return without_replayed_spans()


@cache
def _drop_replayed_lines() -> None:
    """Give replayed log records a level that no handler accepts. A filter would apply to only one
    logger or handler, and those belong to the app."""
    make = logging.getLogRecordFactory()

    def make_record(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = make(*args, **kwargs)
        if current_job.is_replaying and str(record.name).partition(".")[0] != "quorker":
            record.levelno = logging.NOTSET - 1
        return record

    logging.setLogRecordFactory(make_record)
