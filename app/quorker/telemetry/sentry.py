"""Reports failed attempts to Sentry, if the app has called `sentry_sdk.init()`.

Each attempt gets a scope of its own, so that its tags and breadcrumbs do not reach other jobs. Each
failed attempt becomes one event. A worker process sends the event of a sync task itself, because
only that process has the local variables and breadcrumbs. The worker sends all other events, also
for a worker process that has no Sentry client, has died or was killed at its timeout.

This module never imports the SDK, so it costs nothing in an app without Sentry.
"""

import sys
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any, TypeAlias

from quorker.values.failure import Failure, RaisedFailure, exception_of
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER, JobGrant
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")

SentrySdk: TypeAlias = Any
"""The module `sentry_sdk`, which has no types here because it is never imported."""


def active_sdk() -> SentrySdk:
    """Return the module `sentry_sdk` if it is initialised, or else None."""
    sdk: SentrySdk = sys.modules.get("sentry_sdk")
    is_imported = hasattr(sdk, "isolation_scope")  # Another thread may still be importing it.
    return sdk if is_imported and sdk.is_initialized() else None


def job_scope(grant: JobGrant) -> AbstractContextManager[None]:
    """Return a context manager in which Sentry's events are tagged with this job. Tags that are set
    in the block are discarded when the block ends."""
    sdk = active_sdk()
    return nullcontext() if sdk is None else _job_scope(sdk, grant)


@contextmanager
def _job_scope(sdk: SentrySdk, grant: JobGrant) -> Generator[None]:
    with sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_user(None)
        scope.set_new_propagation_context()
        scope.set_tag("quorker.task", grant.task)
        scope.set_tag("quorker.queue", grant.queue)
        scope.set_tag("quorker.job", grant.job_id)
        scope.set_tag("quorker.attempt", str(grant.attempt))
        scope.add_event_processor(partial(_clean_event, HIDDEN_HEADER in dict(grant.headers)))
        sdk.get_current_scope().set_transaction_name(grant.task, source="task")
        yield


def _clean_event(has_hidden_arguments: bool, event: dict[str, Any], hint: object) -> object:
    """Remove sensitive data from a Sentry event. If the task has hidden arguments, no local
    variable is sent, since any of them could hold one."""
    event.pop("request", None)  # The worker may have been started during a web request.
    if not has_hidden_arguments:
        return event
    for part in ("exception", "threads"):
        for value in event.get(part, {}).get("values", ()):
            stack: dict[str, Any] = value.get("stacktrace") or {}
            stack["frames"] = [frame | {"vars": {}} for frame in stack.get("frames", ())]
    return event


def report(failure: Failure) -> bool:
    """Send a failure to Sentry unless it was already sent. Return False if the failure stays
    unreported because Sentry is not active. Call this function inside `job_scope`."""
    if isinstance(failure, RaisedFailure) and failure.is_reported:
        return True
    if (sdk := active_sdk()) is None:
        return False
    try:
        with sdk.new_scope() as scope:
            scope.add_event_processor(_as_unhandled)
            sdk.capture_exception(exception_of(failure))
    except Exception:  # The outcome of the job must be reported in any case.
        logger.warning("the failure of a job could not be sent to Sentry", exc_info=True)
    return True


def _as_unhandled(event: dict[str, Any], hint: object) -> object:
    for error in event.get("exception", {}).get("values", ()):
        mechanism = error["mechanism"]
        mechanism["handled"] = False
        if mechanism["type"] == "generic":
            mechanism["type"] = "quorker"
    return event


@contextmanager
def no_events() -> Generator[None]:
    """Keep Sentry's logging handler from making events of the log records in the block."""
    if (sdk := active_sdk()) is None:
        yield
        return
    with sdk.isolation_scope() as scope:
        scope.add_event_processor(_drop_event)
        yield


def _drop_event(event: object, hint: object) -> None:
    return None
