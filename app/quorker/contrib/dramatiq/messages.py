"""Messages of Dramatiq as jobs of quorker, and back."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# Half of Dramatiq has types.

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeAlias

from dramatiq import Message, MessageProxy

from quorker.contrib.broker.queue_names import stored_queue
from quorker.values.failure import describe
from quorker.values.payload import decode_call, encode_call
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import Command, CompleteJob, FailJob, JobGrant, NewJob, ReleaseJob
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER, RetryPolicy
from quorker_core.jobs.tables.lifecycle import FAILED

AnyMessage: TypeAlias = Message[Any]

ACKNOWLEDGED_MS: Final = 10 * 60 * 1000  # the store keeps it for people; memory limits how long
SHOWN_CHARS: Final = 1000
_NOT_IN_TASK: Final = re.compile(r"[^A-Za-z0-9_.:-]")
_SENT: Final = (HIDDEN_HEADER, "message")
_OF_RETRIES: Final = frozenset({"retries", "traceback", "requeue_timestamp"})
"""See `retry_options`."""


def job_of(message: AnyMessage, delay_ms: int) -> NewJob:
    """People see the arguments as text. The worker gets the message as Dramatiq encoded it."""
    shown = {"args": repr(message.args)[:SHOWN_CHARS], "kwargs": repr(message.kwargs)[:SHOWN_CHARS]}
    args = encode_call((), {**shown, "message": message.encode()}, bytes_max=bounds.INT64_MAX)
    if len(args) > bounds.WIDE_VALUE_MAX:
        raise InvalidInput(
            f"the message of actor {message.actor_name} has {len(args)} bytes, at most {bounds.WIDE_VALUE_MAX}: "
            "store large data elsewhere and pass its key"
        )
    return NewJob(
        _NOT_IN_TASK.sub("-", message.actor_name)[: bounds.TASK_CHARS_MAX],
        args,
        stored_queue(message.queue_name),
        priority=min(int(message.options.get("broker_priority") or 0), bounds.PRIORITY_MAX),
        retry=RetryPolicy(bounds.RETRIES_MAX),  # the middleware of Dramatiq decides
        delay_ms=delay_ms,
        headers=(_SENT,),
        tags=(message.message_id,) if 0 < len(message.message_id) <= 64 else (),
        retention_ms=ACKNOWLEDGED_MS,
    )


def message_of(grant: JobGrant, queue_name: str) -> AnyMessage:
    """Any other job calls the actor with the name of its task. Raises `BadPayload` or
    `DecodeError`."""
    args, kwargs = decode_call(grant.args)
    if _SENT in grant.headers:
        return Message.decode(kwargs.get("message", b""))
    return Message(queue_name, grant.task, tuple(args), kwargs, {}, grant.job_id, grant.created_wt)


def retry_options(
    grant: JobGrant, sent: Mapping[str, Any], history: Iterable[dict[str, Any]]
) -> dict[str, Any]:
    """What `Retries` adds to a message when it sends it again. `history`: newest first."""
    retries = {"retries": sent.get("retries", 0) + grant.attempt - 1}
    last = next((each for each in history if each["name"] == FAILED), None)
    if last is None:
        return retries
    return retries | {"requeue_timestamp": last["at_wt"], "traceback": last["data"].get("trace", "")}


class HeldMessage(MessageProxy):
    """A message that a worker has received.

    If it fails, `Retries` sends it again and acknowledges it. Here it stays the same job, so that
    no retry is lost, and people see each error.
    """

    def __init__(self, message: AnyMessage, grant: JobGrant) -> None:
        super().__init__(message)
        self.grant = grant
        self.must_return = False
        self._sent_options = _lasting(message.options)
        self._retry_ms: int | None = None

    def retry(self, message: AnyMessage, delay_ms: int) -> bool:
        """Whether sending `message` means to run this one again. It does once this is
        acknowledged."""
        is_retry = (
            self._exception is not None
            and self._retry_ms is None
            and self.grant.attempt <= bounds.RETRIES_MAX
            and _lasting(message.options) == self._sent_options
        )
        if is_retry:
            self._retry_ms = delay_ms
        return is_retry

    def report(self, *, is_dead: bool = False) -> Command:
        """The command that ends this attempt."""
        job_id, token, *_ = self.grant
        if self.must_return:
            return ReleaseJob(job_id, token)
        if not is_dead and self._retry_ms is None:
            return CompleteJob(job_id, token)
        if self._exception is None:
            return FailJob(job_id, token, "Rejected", "the worker rejected this message", "", final=True)
        why, is_final = describe(self._exception), self._retry_ms is None
        return FailJob(job_id, token, why.kind, why.message, why.trace, is_final, self._retry_ms)


def _lasting(options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name not in _OF_RETRIES}
