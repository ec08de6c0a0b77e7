"""Writes the audit trail, which `quorker.admin.audit` reads.

An entry is written after its change, so a change that was refused leaves none. The entry is less
important than the change: if the cluster cannot store it, the change still succeeds, and the entry
goes to the log of the process that made the change.
"""

import json
from collections.abc import Callable
from typing import Final

from quorker.body_scope import current_body
from quorker.client.gateway import SubmitOne
from quorker.client.operations import Operation
from quorker.values.checks import author_or_default, shortened
from quorker_core.errors import QuorkerError, Unknown
from quorker_core.jobs.commands.catalogue import AppendAudit
from quorker_transport.clock import wall_ms
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.audit")

CHARS_MAX: Final = 300
WRITE_SECONDS: Final = 5.0
PROGRESS_JOBS: Final = 10_000


class ProgressLog:
    """Logs how far a long change has got, after every `PROGRESS_JOBS` jobs."""

    def __init__(self, done: str) -> None:
        self._done = done
        self._logged = 0

    def __call__(self, count: int) -> None:
        if count - self._logged >= PROGRESS_JOBS:
            self._logged = count
            logger.info("%s jobs %s so far", count, self._done)


def write(actor: str, what: str, path: str = "", *, routine: bool = False) -> Operation[None]:
    """Add an entry to the audit trail, or log a warning if the cluster does not store it."""
    user = shortened(actor, CHARS_MAX)
    what = shortened(what, CHARS_MAX)
    text = json.dumps((wall_ms(), user, what, path if len(path) <= 2 * CHARS_MAX else ""))
    try:
        # The store accepts this command even when the store is full.
        yield SubmitOne(AppendAudit(text, routine), WRITE_SECONDS)
    except QuorkerError as error:
        logger.warning("the audit trail may lack the change %r by %r: %s", what, user, error)


def audited[T](
    change: Operation[T],
    actor: str,
    what: str,
    path: str = "",
    is_change: Callable[[T], bool] = lambda _: True,
    *,
    routine: bool = False,
) -> Operation[T]:
    """Run a change and add it to the audit trail, unless `is_change(result)` is false."""
    try:
        result = yield from change
    except Unknown:
        yield from write(actor, f"{what} (outcome unknown)", path, routine=routine)
        raise
    if is_change(result):
        yield from write(actor, what, path, routine=routine)
    return result


def audited_by_app[T](change: Operation[T], what: str, path: str = "") -> Operation[T]:
    """Run a change that the code of an app requests, and add a routine entry to the audit trail if
    the change returns a true value. An error reaches the caller at once, and adds no entry."""
    result = yield from change
    # A durable job needs no audit entry, because it records the change as one of its steps.
    if result and current_body.get() is None:
        yield from write(author_or_default(None), what, path, routine=True)
    return result
