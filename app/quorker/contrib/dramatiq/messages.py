"""Converts messages of Dramatiq to jobs and back, and decides the outcome of each attempt."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because parts of Dramatiq have no type annotations.

import threading
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Final, TypeAlias

from dramatiq import Message, MessageProxy
from dramatiq.middleware import Interrupt, raise_thread_exception

from quorker.contrib.broker.messages import (
    MESSAGE_HEADER,
    REJECTED,
    discarded,
    failed,
    message_args,
    message_job,
    stored_queue,
)
from quorker.contrib.broker.reader import JobLease
from quorker.values.failure import describe
from quorker.values.payload import decode_call
from quorker_core.errors import OperationError, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import Command, CompleteJob, EditJob, JobGrant, NewJob, ReleaseJob
from quorker_core.jobs.queries.rows import StateRow
from quorker_core.jobs.records.lifecycle import FAILED
from quorker_core.packing import UserValue

AnyMessage: TypeAlias = Message[Any]

LABEL_CHARS: Final = 1000
RUN_AGAIN_MS: Final = 1000
_RETRY_OPTIONS: Final = frozenset({"retries", "traceback", "requeue_timestamp"})
"""The `Retries` middleware sets these options. `retry_options` derives them from the job."""


def job_of(message: AnyMessage, delay_ms: int) -> NewJob:
    """Return the job that stores a message. Raises `InvalidInput` if the message is too large."""
    queue = stored_queue(message.queue_name)
    priority = message.options.get("broker_priority")
    return message_job(
        message.actor_name, _args_of(message), queue, str(message.message_id), priority, delay_ms=delay_ms
    )


def _args_of(message: AnyMessage) -> bytes:
    labels = {"args": repr(message.args)[:LABEL_CHARS], "kwargs": repr(message.kwargs)[:LABEL_CHARS]}
    return message_args(f"actor {message.actor_name}", labels, message.encode())


def message_of(grant: JobGrant, queue_name: str) -> AnyMessage:
    """Return the Dramatiq message for a job. If Dramatiq did not send the job, the message calls
    the actor that has the name of the job's task. Raises `BadPayload` or `DecodeError`."""
    args, kwargs = decode_call(grant.args)
    if MESSAGE_HEADER in grant.headers:
        return Message.decode(kwargs.get("message", b""))
    return Message(
        queue_name=queue_name,
        actor_name=grant.task,
        args=tuple(args),
        kwargs=kwargs,
        options={},
        message_id=grant.job_id,
        message_timestamp=grant.created_wt,
    )


def retry_options(
    grant: JobGrant, sent: Mapping[str, UserValue], states: Iterable[StateRow]
) -> Mapping[str, object]:
    """Return the options that `Retries` would have added to the message. `states` has the newest
    state first."""
    retries = {"retries": sent.get("retries", 0) + grant.attempt - 1}
    last = next((each for each in states if each.name == FAILED), None)
    if last is None:
        return retries
    return retries | {"requeue_timestamp": last.at_wt, "traceback": last.data.get("trace", "")}


class Cancelled(Interrupt):
    """Raised inside an actor whose job was cancelled, in the same way as Dramatiq raises
    `TimeLimitExceeded`."""


class HeldMessage(MessageProxy):
    """Represents a message that a worker has received, and reports its outcome.

    The `Retries` middleware sends a failed message again and then acknowledges it. Here the retry
    stays the same job, so that it cannot be lost and the job's states have every error.
    """

    def __init__(self, message: AnyMessage, lease: JobLease) -> None:
        super().__init__(message)
        self.lease = lease
        self.is_skipped = False
        # This error says why the actor's result or follow-up message was not stored.
        self.follow_up_error: Exception | None = None
        self._actor_error: BaseException | None = None
        self._retry_ms: int | None = None
        self._edit: EditJob | None = None
        self._is_replaced = False
        self._thread_id: int | None = None
        self._interrupting = threading.Lock()
        lease.on_lost = self._interrupt_if_cancelled

    def stuff_exception(self, exception: BaseException) -> None:
        super().stuff_exception(exception)
        self._actor_error = exception

    def clear_exception(self) -> None:
        super().clear_exception()
        self._actor_error = None

    def set_running(self, is_running: bool) -> None:
        """Note that the actor starts or ends in the current thread."""
        with self._interrupting:
            self._thread_id = threading.get_ident() if is_running else None

    def _interrupt_if_cancelled(self) -> None:
        with self._interrupting:
            if self.lease.is_cancelled and self._thread_id is not None:
                raise_thread_exception(self._thread_id, Cancelled)

    def retry(self, message: AnyMessage, delay_ms: int) -> bool:
        """Plan to run this job again as `message`, with the changes that middleware has made.
        Return False if the message needs a job of its own."""
        grant = self.lease.grant
        if self._actor_error is None or self._retry_ms is not None:
            return False
        stored = message_of(grant, message.queue_name)
        options = {name: value for name, value in message.options.items() if name not in _RETRY_OPTIONS}
        options |= {name: value for name, value in stored.options.items() if name in _RETRY_OPTIONS}
        edited = replace(message, options=options)
        is_edited = edited != stored
        if grant.attempt > bounds.RETRIES_MAX or (is_edited and MESSAGE_HEADER not in grant.headers):
            self._is_replaced = True
            return self.lease.is_cancelled
        self._edit = EditJob(grant.job_id, _args_of(edited)) if is_edited else None
        self._retry_ms = delay_ms
        return True

    def report(self, *, is_dead: bool = False) -> None:
        """Report the outcome of this attempt. If `is_dead` is true, Dramatiq has given up on the
        message, which is kept as a failed job."""
        self.lease.report(self._outcome(is_dead), self._edit)

    def _outcome(self, is_dead: bool) -> Command:
        grant = self.lease.grant
        error = self.follow_up_error
        if self.is_skipped and self.lease.lost_reason:
            return ReleaseJob(grant.job_id, grant.token)
        if error is not None:
            return failed(grant, describe(error), RUN_AGAIN_MS if _is_temporary(error) else self._retry_ms)
        if self._actor_error is not None:
            failure = describe(self._actor_error)
            if self._is_replaced:
                return discarded(grant, "retried as a new job", failure)
            return failed(grant, failure, self._retry_ms)
        if is_dead:
            return failed(grant, REJECTED)
        if self.is_skipped:
            return discarded(grant, "skipped by middleware")
        return CompleteJob(grant.job_id, grant.token)


def _is_temporary(error: Exception) -> bool:
    if isinstance(error, Rejected):
        return error.reason in ("store_full", "session_expired")
    return isinstance(error, OperationError)


finishing: Final[ContextVar[HeldMessage | None]] = ContextVar("finishing", default=None)
"""Holds the message whose actor has just ended, while middleware stores the actor's result and
sends its follow-up messages."""


@contextmanager
def noting_failure() -> Generator[None]:
    """If the block raises, record the error on the message whose actor has just ended, so that the
    message's job fails. Dramatiq only logs the errors of middleware, so the job would otherwise
    succeed although the rest of its pipeline never runs."""
    try:
        yield
    except Exception as error:
        if (message := finishing.get()) is not None:
            message.follow_up_error = error
        raise
